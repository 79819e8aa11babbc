"""Start of every child interpreter: ``python -P _child.py MODULE [WORD ...]``; see `workbench.utils.interpreter`.

It runs the module as ``python -m`` would, with the workbench that this file belongs to. ``PYTHONPATH`` would also find
that, but it would let every other file of a checkout hide a module of Python's own.
"""

import os
import runpy
import sys
from importlib.machinery import ModuleSpec, PathFinder

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
PACKAGES = ("workbench", "workbench_loop")


class ParentPackageFinder:
    """Finds the parent's `PACKAGES`, even if they are not installed, or another version is."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return PathFinder.find_spec(name, [ROOT]) if name in PACKAGES else None


def main() -> None:
    sys.meta_path.insert(0, ParentPackageFinder())
    if ROOT not in sys.path:
        sys.path.append(ROOT)  # last, as after an editable install
    from workbench.utils.call_scope import own_process

    own_process()
    runpy.run_module(sys.argv.pop(1), run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
