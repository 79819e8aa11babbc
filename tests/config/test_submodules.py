"""A stored function finds the submodules that its file imported, in a process that has not imported them."""

import importlib
import sys

import pytest

from workbench.config.custom_code.capture import capture_function
from workbench.config.custom_code.loading import execute, from_file

RULES = """
import functools
import toolbox.deep.factors


def scaled(v, factor=toolbox.deep.factors.FACTOR):
    if v is None:
        return toolbox.optional.fallback
    return v * factor + toolbox.deep.factors.FACTOR


bound = functools.partial(scaled, factor=2)
"""


def forget_toolbox():
    for name in [name for name in sys.modules if name.partition(".")[0] == "toolbox"]:
        del sys.modules[name]


@pytest.fixture
def rules(tmp_path):
    """The file of `RULES`, beside a package that imports none of its submodules."""
    (tmp_path / "toolbox" / "deep").mkdir(parents=True)
    files = {"__init__": "", "deep/__init__": "", "deep/factors": "FACTOR = 3", "optional": "import not_installed_"}
    for name, text in (files | {"unused": ""}).items():
        (tmp_path / "toolbox" / f"{name}.py").write_text(text)
    (tmp_path / "rules.py").write_text(RULES)
    importlib.invalidate_caches()
    yield tmp_path / "rules.py"
    forget_toolbox()


@pytest.mark.parametrize(("name", "expected"), [("scaled", 33), ("bound", 23)])
def test_a_submodule_is_imported_although_the_text_names_only_its_package(name, expected, rules):
    source = capture_function(from_file(f"{rules}:{name}"))
    forget_toolbox()

    assert execute("scaled", source)(10) == expected
    assert "toolbox.unused" not in sys.modules
    assert "import toolbox.deep" not in source  # as in stored runs, which are trusted by the digest of this text
