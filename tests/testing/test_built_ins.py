"""Every built-in part passes `check_part`: a file in the folder of its kind is tested by being there."""

import pytest

from workbench.config.keys import SETTINGS
from workbench.config.registry import members
from workbench.testing import check_part
from workbench.testing.callers import CALLERS

BUILT_INS = [f"{key}={name}" for key in CALLERS if key != "outer_learning_rate" for name in members(SETTINGS[key].slot)]
WITH_DEADLINES = ("work=deadline", "work=equal_depth", "work=optimal_deadlines")


def test_every_kind_of_part_has_a_caller():
    assert set(CALLERS) == {key for key, setting in SETTINGS.items() if setting.slot and "." not in key}


@pytest.mark.parametrize("built_in", BUILT_INS)
def test_a_built_in_part_passes(built_in):
    key, name = built_in.split("=")
    settings = {"method": "salf"} if built_in in WITH_DEADLINES else {}
    assert "checkpoint" in check_part(key, name, settings)
