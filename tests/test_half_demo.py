"""`make demo`'s run at half the length: the same preset, the same two kills, and the bar of so many steps."""

from pathlib import Path
from typing import Any

import pytest

from tests.benchmarks import bar
from tests.engine.real_runs import of_kind, records_of
from tests.test_real_run import workbench
from workbench.protocol.records import Kind, learner_of

pytestmark = [pytest.mark.usefixtures("real_processes"), pytest.mark.timeout(1500)]

ROUNDS = 450
FAULTS = """
fault = [
    { kind = "kill", learner = 1, at_merge = 75, down_s = 2.0 },
    { kind = "kill", learner = 3, at_merge = 200, down_s = 3.0 },
]
"""


@pytest.fixture(scope="module")
def trained(tmp_path_factory, optimized_xla):
    """The summary of the run."""
    folder = tmp_path_factory.mktemp("demo")
    (folder / "faults.toml").write_text(FAULTS)
    sets = ("--set", f"rounds={ROUNDS}", "--set", f"eval_every={ROUNDS}")
    return workbench("train", "--preset", "tiny-4", *sets, "--faults", folder / "faults.toml", "--out", folder / "run")


def test_the_run_beats_the_best_learner_alone(trained):
    result = bar.look(Path(trained["tape"]))
    assert result.returned == {1: True, 3: True}
    assert result.met, result
    assert trained["val_loss_first"] > 5.5


def test_the_others_are_merged_while_a_killed_learner_is_down(trained: dict[str, Any]) -> None:
    records = records_of(Path(trained["tape"]))
    kills = of_kind(records, Kind.FAULT_INJECTED)
    assert len(kills) == 2
    for kill in kills:
        later = records[records.index(kill) :]
        back = next(record for record in of_kind(later, Kind.LEARNER_JOINED) if record.peer == kill.peer)
        merges = of_kind(later[: later.index(back)], Kind.MERGED)
        assert any(learner_of(kill.peer) not in merge.detail["learners"] for merge in merges)


def test_its_first_merges_replay_bit_for_bit(trained):
    report = workbench("replay", trained["tape"], "--upto", "20")
    assert report["bit_exact"] is True, report["first_difference"]
