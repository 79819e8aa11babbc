"""Every name that the next release would freeze is either released already or listed in the API reference."""

import inspect
import re

from packaging.version import Version

import workbench as wb
from tests.distribution import PROJECT, ROOT
from tests.released import imports, surface
from tests.released.releases import FROZEN
from tests.tapes import DEMO
from workbench import tape
from workbench.analysis.accessor import TapeAnalyses
from workbench.replay import weights

LAST_WITH_ALL_PATHS = FROZEN["5bbe941"]
REFERENCE = "".join((ROOT / "docs/reference" / page).read_text(encoding="utf-8") for page in ("api.md", "tables.md"))
PREFIXES = {
    "workbench": "wb.",
    "workbench.views": "wb.views.",
    "workbench.testing": "wb.testing.",
    "Run": "run.",
    "RunConfig": "config.",
    "tape.wb": "",
    "workbench_loop": "wl.",
    "Learner": "learner.",
}
"""Prefix of a name in the reference, by its owner."""


def is_listed(owner, name):
    written = PREFIXES.get(owner, f"{owner}.") + name
    return bool(re.search(rf"^(\| `|## ){re.escape(written)}\b", REFERENCE, re.MULTILINE))


def test_the_reference_tells_public_names_from_private_ones():
    assert is_listed("workbench", "launch")
    assert is_listed("tape.wb", "staleness")
    assert not is_listed("workbench.host.priority", "BATCH_NICE")


def test_every_new_name_of_the_package_is_in_the_reference():
    released = LAST_WITH_ALL_PATHS["surface"]["names"]
    names = surface.names(wb.open_tape(DEMO))
    names["RunConfig"] = names["RunConfig"].keys() - vars(wb.RunConfig()).keys()  # settings have a page of their own
    added = [(owner, name) for owner in names for name in names[owner] if name not in released.get(owner, ())]
    assert [pair for pair in added if not is_listed(*pair)] == []


def test_every_public_signature_can_be_read():
    """Editors and decorators evaluate annotations, so a name that only a type checker imports must stand in quotes."""
    members = [getattr(module, name) for module in (wb, wb.views, wb.testing, tape) for name in module.__all__]
    members.append(weights)
    classes = [TapeAnalyses, *filter(inspect.isclass, members)]
    members += [inspect.getattr_static(cls, name) for cls in classes for name in dir(cls) if not name.startswith("_")]
    functions = list(filter(inspect.isfunction, members))
    assert len(functions) > 100
    for function in functions:
        inspect.signature(function)


def test_manual_notebooks_and_apps_import_no_private_name():
    released = LAST_WITH_ALL_PATHS["imports"]["imported"]
    added = [pair for pair in imports.documented_imports(ROOT) if ":".join(pair) not in released]
    assert [pair for pair in added if not is_listed(*pair)] == []


def test_the_version_is_above_that_of_every_frozen_release():
    assert wb.__version__ == PROJECT["version"]
    assert Version(wb.__version__) > max(Version(frozen.get("version", "0.1.0")) for frozen in FROZEN.values())
