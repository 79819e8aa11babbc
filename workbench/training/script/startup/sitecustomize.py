"""Python imports this at its start: it installs a copy's view of the files, then runs the module that it shadows."""

import os
import sys


def _run_shadowed_module() -> None:
    from importlib.machinery import PathFinder
    from importlib.util import module_from_spec

    folder = os.path.dirname(__file__)
    spec = PathFinder.find_spec(__name__, [path for path in sys.path if path != folder])
    if spec is not None and spec.loader is not None:
        sys.modules[__name__] = module_from_spec(spec)
        spec.loader.exec_module(sys.modules[__name__])


if __name__ == "sitecustomize":
    from workbench_files.install import install  # type: ignore[import-not-found]
    from workbench_files.seeding import seed_at_import  # type: ignore[import-not-found]

    install()
    seed_at_import()
    _run_shadowed_module()
