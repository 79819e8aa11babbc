"""Learners with their own meshes and batch sizes in real processes."""

from contextlib import closing

import pytest

from tests.engine.real_runs import GUARD_S, Journal, of_kind, records_of, tiny, until
from tests.engine.remote.conftest import port  # noqa: F401
from workbench import launch, open_tape, replay
from workbench.protocol.records import Kind, learner_of
from workbench.replay.exact import open_with_programs
from workbench.replay.execution import Replay
from workbench.replay.learners import ReplayedLearner
from workbench.replay.program import read_programs
from workbench.tape.recorded_meshes import RecordedMeshes
from workbench.training.programs import open_program
from workbench.utils.call_scope import call_scope

pytestmark = pytest.mark.usefixtures("real_processes")

UNEQUAL = {"inner.meshes": "data=1 data=2 data=4", "inner.batch_size": 4}
ROUNDING = 1e-5
"""Largest difference between losses of about 5 nats, which is some twenty units in the last place."""


def list_meshes(run):
    """Return the meshes of each learner's incarnations, in order."""
    meshes = {}
    for row in RecordedMeshes.read(open_tape(run)).rows:
        if row.incarnation >= 0:
            meshes.setdefault(row.learner, []).append(row.mesh)
    return meshes


def read_losses(run):
    return {(learner_of(r.process), r.step): r.value for r in of_kind(records_of(run), Kind.STEP_ENDED)}


@call_scope()
def recompute_on_one_device(run):
    """Return the losses that equal learners of one device each have under the schedule of a run."""
    tape, config, corpus, _ = open_with_programs(run, trust=False, data=None)
    config = config.set({"inner.meshes": ""})
    losses = {}

    class NotingLearner(ReplayedLearner):
        def make_step(self, step):
            result = super().make_step(step)
            losses[self.learner, step.record.step] = result.loss
            return result

    programs = read_programs(tape.wb.records())
    with closing(Replay(config, open_program(config, corpus), programs, learner=NotingLearner)) as execution:
        execution.run()
    return losses


def measure_largest_difference(losses, others):
    return max(abs(loss - others[step]) for step, loss in losses.items())


def test_one_two_and_four_devices_train_together_recover_and_replay(tmp_path):
    with launch(tiny(lead=12, **UNEQUAL), tmp_path / "run") as run:
        journal = Journal(run.path)
        run.wait(rounds=6, timeout_s=GUARD_S)
        run.kill(2, down_s=0.01)
        until(lambda: is_back(journal, 2), "L2 is merged again")

    assert list_meshes(run.path) == {0: [""], 1: ["data=2"], 2: ["data=4", "data=4"]}
    (adoption,) = [r for r in of_kind(records_of(run.path), Kind.STATE_ADOPTED) if r.reason == "peer"]
    assert learner_of(adoption.process) == 2
    assert learner_of(adoption.peer) in (0, 1)
    assert replay(run.path).bit_exact

    difference = measure_largest_difference(read_losses(run.path), recompute_on_one_device(run.path))
    print(f"{len(read_losses(run.path))} steps differ by up to {difference:.2g}")
    assert 0 < difference < ROUNDING  # without any difference, no mesh would have been used


def is_back(journal, learner, starts=2):
    """Return whether a learner is in a merge after so many of its processes have joined."""
    records = journal.records()
    joins = [at for at, r in enumerate(records) if r.kind == Kind.LEARNER_JOINED and learner_of(r.peer) == learner]
    return len(joins) >= starts and journal.is_merged(learner, joins[starts - 1])
