"""Changes that a what-if accepts and refuses."""

import re
from pathlib import Path
from typing import Any

import pytest

import workbench as wb
from tests.replay.what_if.conftest import ParentRun
from workbench.config import ConfigError, RunConfig
from workbench.faults.kinds import Fault
from workbench.replay.what_if.changes import resolve_changes

REFUSED: dict[str, Any] = {
    "model.width": 32,
    "data.holdout_every": 10,
    "seed": 1,
    "inner.batch_size": 4,
    "inner.optimizer": "sgd",
    "fragments": 2,
    "fragmentation": "layer",
    "sync_interval": 8,
    "overlap": 1,
    "virtual.step_s": 0.2,
    "eval_every": 3,
    "learners": 8,
    "no_such_key": 1,
    "quorum": 9,
    "merge": "median",
}


@pytest.mark.parametrize("key", REFUSED)
def test_settings_that_a_what_if_cannot_change_are_refused_in_one_line(
    key: str, quiet: ParentRun, tmp_path: Path
) -> None:
    with pytest.raises(ConfigError) as refused:
        wb.what_if(quiet.tape, {key: REFUSED[key]}, out=tmp_path / "child")
    assert "\n" not in str(refused.value)
    assert key in str(refused.value)
    assert not (tmp_path / "child").exists()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"without": ["stall"]}, "no such fault"),
        ({"without": [7]}, r"without = .?7.*none$"),
        ({"seeds": 0}, "seeds = 0"),
        ({"from_round": 3, "anchor": "base"}, r"anchor.*round"),
        ({"from_round": 0, "quorum": 1}, "from_round = 0; allowed: 1 to"),
        ({"from_round": 10**6, "quorum": 1}, r"allowed: 1 to .*last round"),
        ({"from_round": 3}, "without a setting"),
        ({"from_round": 3, "quorum": 2}, "without a setting"),
        ({"from_round": 3, "quorum": 1, "resimulate": True}, r"from_round .*resimulate"),
        ({"from_round": 3, "quorum": 1, "added": [Fault("kill", 0)]}, "own times"),
        ({"moved": {1: 1.0}}, r"no fault 1;.*none"),
    ],
)
def test_invalid_what_if_arguments_are_refused(
    arguments: dict[str, Any], message: str, quiet: ParentRun, tmp_path: Path
) -> None:
    with pytest.raises(ConfigError, match=message):
        wb.what_if(quiet.tape, out=tmp_path / "child", **arguments)


@pytest.mark.parametrize("seconds", [float("nan"), float("inf"), -1.0, 1e30, 1e4])
def test_a_fault_cannot_be_moved_to_a_time_outside_the_run(seconds: float, killed: ParentRun, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=re.escape(f"fault 1 to {seconds:g} s; allowed: 0 to")) as refused:
        wb.what_if(killed.tape, moved={1: seconds}, out=tmp_path / "child")
    assert "\n" not in str(refused.value)


def test_a_fault_is_not_removed_and_moved(killed: ParentRun, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"fault 1 .*removed.*moved"):
        wb.what_if(killed.tape, without=["kill"], moved={1: 1.0}, out=tmp_path / "child")


def test_a_folder_that_holds_something_is_refused_before_anything_is_computed(quiet: ParentRun) -> None:
    with pytest.raises(ConfigError, match="holds a run;"):
        wb.what_if(quiet.path, merge="mean", out=quiet.path)


def test_changes_are_classed_as_arithmetic_or_schedule() -> None:
    config = RunConfig()
    kinds = {
        key: resolve_changes(config, {key: value})
        for key, value in (
            ("merge", "mean"),
            ("outer_learning_rate", 0.1),
            ("quorum", 2),
            ("lead", 3),
            ("codec", "bf16"),
            ("rounds", 100),
        )
    }
    assert {key: made.kind for key, made in kinds.items()} == {
        "merge": "arithmetic",
        "outer_learning_rate": "arithmetic",
        "quorum": "schedule",
        "lead": "schedule",
        "codec": "schedule",
        "rounds": "schedule",
    }
    assert [key for key, made in kinds.items() if made.from_start] == ["lead"]
    recorded_share, new_share = kinds["codec"].contribution_shares
    assert new_share / recorded_share == 0.5
    assert resolve_changes(config, {"merge": "mean", "quorum": 2}).kind == "schedule"
    assert resolve_changes(config, {"merge": config.merge}).values == {}
    assert kinds["rounds"].config.inner.decay_steps == 200, "the learning rates of the tape"
