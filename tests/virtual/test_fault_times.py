"""A scenario's times count from the start of training in virtual time too."""

from pathlib import Path

import numpy as np
import pytest

import workbench as wb
from tests.messages import assert_mentions
from workbench.virtual.resume import resume_virtual
from workbench.virtual.world import World

SETTINGS = {
    "model": {"layers": 1, "width": 8, "heads": 2, "kv_heads": 1, "mlp": 8, "context": 8},
    "learners": 2,
    "fragments": 2,
    "sync_interval": 4,
    "rounds": 20,
    "eval_every": 0,
}
FAULTS = [
    {"kind": "slow", "learner": 0, "at_s": 0.0, "for_s": 0.3},
    {"kind": "kill", "learner": 1, "at_s": 1.2, "down_s": 0.5},
    {"kind": "stall", "learner": 1, "at_s": 3.5, "for_s": 0.2},
]


def test_faults_are_injected_on_time_and_explain_missed_merges(tmp_path: Path) -> None:
    tape = wb.train_virtual(out=tmp_path / "run", faults=FAULTS, **SETTINGS).tape
    np.testing.assert_allclose(tape.wb.fault_costs()["time_s"], [0.0, 1.2, 3.5], atol=1e-6)
    why = tape.wb.why(tape.wb.at(time_s=1.5).merges)
    assert why.missed[0].learner == 1
    assert_mentions(why.missed[0].cause, "killed", " 1.2 s")
    assert_mentions(str(why), "L1", f"merge {why.merge}:", why.missed[0].cause)
    assert wb.replay(tape).verify().bit_exact
    again = wb.open_tape(wb.what_if(tape, resimulate=True, out=tmp_path / "again").runs[0])
    np.testing.assert_array_equal(again["merges"]["digest"], tape["merges"]["digest"])


def test_a_resume_keeps_the_origin_of_time(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    step = World.step

    def crash_at_three_seconds(world: World) -> None:
        if world.now > 3e9:
            raise MemoryError
        step(world)

    with monkeypatch.context() as patch, pytest.raises(MemoryError):
        patch.setattr(World, "step", crash_at_three_seconds)
        wb.train_virtual(out=tmp_path / "run", faults=FAULTS, **SETTINGS)
    resume_virtual(tmp_path / "run")
    assert wb.open_tape(tmp_path / "run").wb.fault_costs()["time_s"][-1] == pytest.approx(3.5)
