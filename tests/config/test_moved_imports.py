"""A stored part loads although what it imports has moved, and no other code sees the old paths."""

import importlib
import pkgutil

import pytest

import workbench as wb
from workbench import Model, merge_rule
from workbench.algorithms import custom_parts, fragments
from workbench.config.custom_code.as_written import source_of
from workbench.config.custom_code.loading import execute
from workbench.config.custom_code.moved_imports import MOVED_MODULES, MOVED_NAMES
from workbench.errors import ConfigError


@pytest.mark.parametrize(
    ("statement", "expected"),
    [
        ("from workbench.algorithms.own_parts import merge_rule as value", merge_rule),
        ("import workbench.algorithms.own_parts as value", custom_parts),
        ("from workbench.algorithms import own_parts as value, rng", custom_parts),
        ("from workbench.algorithms.own_parts import *; value = merge_rule", merge_rule),
        ("from workbench.algorithms.fragments import fragment; value = fragment", fragments.fragment_model),
        ("from workbench.cluster.hardware import Cluster as value", wb.Cluster),
    ],
)
def test_every_form_of_import_finds_what_has_moved(statement, expected):
    assert execute("part", f"{statement}\ndef part():\n    return value\n")() is expected


def test_an_import_inside_the_function_is_updated_and_keeps_its_line():
    source = "def part():\n    from workbench.algorithms.own_parts import merge_rule\n    raise KeyError(merge_rule)\n"
    with pytest.raises(KeyError) as raised:
        execute("part", source)()
    assert raised.value.args == (merge_rule,)
    assert raised.traceback[-1].lineno + 1 == 3


def test_every_target_exists():
    for path in (*MOVED_MODULES.values(), *MOVED_NAMES.values()):
        assert pkgutil.resolve_name(f"workbench.{path}") is not None


def test_an_old_path_is_gone_for_programs_and_an_unknown_one_for_parts():
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("workbench.algorithms.own_parts")
    with pytest.raises(ConfigError, match=r"workbench\.missing"):
        execute("part", "from workbench.missing import part\n")


def test_stored_code_imports_public_paths():
    @merge_rule
    def rule(v, w, state):
        return Model

    imports = [line for line in source_of(rule).splitlines() if line.startswith("from workbench")]
    assert imports == ["from workbench import Model as Model", "from workbench import merge_rule as merge_rule"]
