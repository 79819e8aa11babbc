"""Learners with their own meshes and batch sizes in real processes: local, standalone, and resumed on others."""

import subprocess
import sys
from contextlib import closing

import numpy as np
import pytest

from tests import fake_accelerators
from tests.engine.multihost_helpers import ByHand
from tests.engine.real_runs import GUARD_S, Journal, of_kind, records_of, tiny, until
from tests.engine.remote.conftest import port  # noqa: F401
from tests.messages import assert_mentions
from workbench import launch, open_tape, replay, resume, what_if
from workbench.config import ConfigError, to_toml
from workbench.protocol.records import Kind, learner_of
from workbench.replay.exact import open_with_programs
from workbench.replay.execution import Replay
from workbench.replay.learners import ReplayedLearner
from workbench.replay.machines import rerun_machines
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


@pytest.mark.slow
def test_in_lock_step_the_losses_are_those_of_a_run_of_equal_learners(tmp_path):
    equal = tiny(rounds=10, method="diloco", **{"inner.batch_size": 4})
    for name, config in (("equal", equal), ("unequal", equal.set(UNEQUAL))):
        with launch(config, tmp_path / name) as run:
            run.wait(timeout_s=GUARD_S)
    losses, others = read_losses(tmp_path / "equal"), read_losses(tmp_path / "unequal")
    common = {step: losses[step] for step in losses.keys() & others.keys()}
    difference = measure_largest_difference(common, others)
    print(f"{len(common)} steps differ by up to {difference:.2g}")
    assert len(common) >= 3 * 20  # ten merges of three fragments take twenty steps
    assert 0 < difference < ROUNDING


@pytest.mark.slow
def test_a_resume_gives_the_learners_other_meshes(tmp_path):
    config = tiny(2, lead=12, **{"inner.meshes": "data=1 data=4", "inner.batch_sizes": (2, 4)})
    with launch(config, tmp_path / "run") as run:
        run.wait(rounds=4, timeout_s=GUARD_S)
        number = run.checkpoint()
    with pytest.raises(ConfigError) as refusal:
        resume(run.path, inner_meshes="data=4 data=4")
    assert (refusal.value.code, refusal.value.key) == ("conflict", "inner.meshes")

    journal = Journal(run.path)
    with resume(run.path, checkpoint=number, inner_meshes="data=2 data=1") as run:
        until(lambda: is_back(journal, 0) and is_back(journal, 1), "both are merged again")

    assert list_meshes(run.path) == {0: ["", "data=2"], 1: ["data=4", ""]}
    restored = {learner_of(r.process) for r in of_kind(records_of(run.path), Kind.RESTORED)}
    assert restored >= {0, 1}
    assert replay(run.path).bit_exact
    assert rerun_machines(open_tape(run.path)).first_difference is None


@pytest.mark.slow
def test_a_standalone_learner_returns_with_another_mesh_and_an_unfit_one_is_refused_alone(tmp_path):
    hand = ByHand(tmp_path, lead=12, **{"inner.batch_sizes": (2, 4)})
    try:
        hand.learner(0, "plain")
        first = hand.learner(1, "first", "--mesh", "data=2")
        hand.stepping(0, 1)
        hand.stepping(1, 1)
        hand.merged(4)
        first.kill()
        assert hand.learner(1, "unfit", "--mesh", "data=3").ended() == 2
        hand.merged(2)
        hand.learner(1, "again", "--mesh", "data=4")
        journal = Journal(hand.run_path)
        until(lambda: is_back(journal, 1), "L1 is merged again")
        hand.merged(6)
        hand.syncer.interrupt()
        hand.syncer.ended()
    finally:
        hand.close()

    assert list_meshes(hand.run_path) == {0: [""], 1: ["data=2", "data=4"]}
    steps = open_tape(hand.run_path)["steps"].dataset
    np.testing.assert_array_equal(steps["batch"], 2 + 2 * steps["learner"])
    assert replay(hand.run_path).bit_exact
    assert replay(hand.run_path, workers=2).bit_exact

    # An answer that is simulated from its start lays the meshes of the tape too.
    what_if(hand.run_path, anchors_kept=3, anchor="base", out=tmp_path / "answer")
    assert list_meshes(tmp_path / "answer") == list_meshes(hand.run_path)
    assert replay(tmp_path / "answer").bit_exact


@pytest.mark.slow
def test_a_learner_over_two_hosts_trains_beside_one_with_a_single_device(tmp_path, port):  # noqa: F811
    hand = ByHand(tmp_path, lead=12, quorum=2, **{"inner.batch_sizes": (3, 4)})
    try:
        hand.learner(0, "single")
        for host in ("0/2", "1/2"):
            where = ("--host", host, "--coordinator", f"tcp://127.0.0.1:{port}")
            hand.learner(1, f"host-{host[0]}", "--mesh", "data=2", *where)
        hand.stepping(1, 1)
        hand.merged(6)
        hand.syncer.interrupt()
        hand.syncer.ended()
    finally:
        hand.close()
    assert list_meshes(hand.run_path) == {0: [""], 1: ["data=2"]}
    assert replay(hand.run_path).bit_exact


def run_on_host(folder, gpus, line, **variables):
    """Run a command on a stand-in host with so many GPUs."""
    fake_accelerators.make_host(folder, "cuda", gpus)
    words = [sys.executable, "-m", "workbench", *line.split()]
    environment = fake_accelerators.environment_of(folder) | variables
    return subprocess.run(words, cwd=folder, env=environment, capture_output=True, text=True, timeout=2 * GUARD_S)


@pytest.mark.slow
def test_a_host_refuses_one_learner_and_a_smaller_one_says_what_a_replay_lacks(tmp_path):
    (tmp_path / "run.toml").write_text(to_toml(tiny(rounds=12, quorum=2, start_limit_s=5.0, **UNEQUAL)))
    trained = run_on_host(tmp_path, 3, "train --config run.toml --out run")
    assert trained.returncode == 1
    assert_mentions(trained.stderr, "L2", "data=4")
    merges = of_kind(records_of(tmp_path / "run"), Kind.MERGED)
    assert [merge.detail["learners"] for merge in merges] == [[0, 1]] * 12
    backends = fake_accelerators.backends_of(tmp_path)
    gpus = {entry["process"]: entry.get("CUDA_VISIBLE_DEVICES") for entry in backends}
    assert (gpus["wb-L0"], gpus["wb-L1"]) == ("GPU-2abc", "GPU-0abc,GPU-1abc")

    assert run_on_host(tmp_path, 2, "replay run").returncode == 0
    refused = run_on_host(tmp_path, 1, "replay run")
    assert refused.returncode == 2
    assert_mentions(refused.stderr, "L1", "data=2", "JAX_PLATFORMS=cpu")
    assert run_on_host(tmp_path, 1, "replay run", JAX_PLATFORMS="cpu").returncode == 0
