"""Steps run on the device while the host merges, and nothing that a run records or computes shows it."""

from types import SimpleNamespace

import jax
import numpy as np
import pytest

from tests.replay.runs import FAULTS, SECOND, config_of, live
from workbench.datasets import open_text
from workbench.faults.kinds import Fault
from workbench.protocol.actions import StartStep
from workbench.training.devices import concurrency
from workbench.training.learner_arithmetic import LearnerArithmetic
from workbench.training.program import TrainingProgram
from workbench.virtual.jax_backend import JaxBackend
from workbench.virtual.world import World

OWN_FAULTS = (
    Fault("scale", int(0.7 * SECOND), learner=0, factor=1.5, part="weights"),
    Fault("scale", int(0.9 * SECOND), learner=2, factor=1.5, part="moments"),
    Fault("nan", int(1.9 * SECOND), learner=1, part="weights"),
)


@pytest.fixture(scope="module")
def config(tmp_path_factory):
    path = tmp_path_factory.mktemp("text") / "counting.bin"
    path.write_bytes(np.arange(20_000).astype(np.uint8).tobytes())
    return config_of(path)


@pytest.fixture
def program(config):
    return TrainingProgram(config, open_text(config.data))


def new_learner(program):
    learner = LearnerArithmetic(program.config, 0, program, program.fragmentation)
    learner.state.load(program.initial_weights(program.config))
    return learner


def test_a_run_with_faults_equals_one_whose_steps_take_turns_with_the_host(config, monkeypatch, tmp_path):
    config = config.set({"inner.donate": "never", "rounds": 40, "checkpoint_every": 7, "fold": "delay_corrected"})
    story = {
        "faults": (*FAULTS, *OWN_FAULTS),
        "changes": [(1.1, {"inner.learning_rate": 0.005})],
        "losses": [(4.5, 1.0, True)],
    }
    concurrent = live(config, checkpoints=tmp_path / "concurrent" / "snapshots", **story)
    monkeypatch.setattr(TrainingProgram, "concurrent_steps", 0)
    in_turns = live(config, checkpoints=tmp_path / "in_turns" / "snapshots", **story)
    assert (repr(concurrent.log), concurrent.digest) == (repr(in_turns.log), in_turns.digest)  # NaN equals itself


@pytest.mark.parametrize(("room", "expected"), [(3, 3), (2, 0)])
def test_each_learner_has_a_step_on_the_device_during_a_merge_if_all_have_room(program, room, expected, monkeypatch):
    dispatched = []
    under_way = []
    step = program.packed_step.jitted
    monkeypatch.setattr(program.packed_step, "jitted", lambda *arguments: dispatched.append(1) or step(*arguments))
    program.concurrent_steps = room

    class Watched(JaxBackend):
        def merge(self, order):
            under_way.append(len(dispatched) - sum(process.machine.state.n for process in world.learners.values()))
            return super().merge(order)

    world = World(program.config, Watched(program.config, program))
    world.run()
    assert under_way == [expected] * program.config.rounds


def test_a_begun_step_is_made_again_after_a_change_of_its_inputs(program):
    begun = new_learner(program)
    plain = new_learner(program)
    before = begun.params.digest()
    begun.dispatch_step(StartStep(step=1, global_step=1, batch=2, accumulation=1, rate_scale=1.0))
    assert begun.params.digest() == before
    for learner in (begun, plain):
        learner.folds.fold(0, np.full(program.fragmentation.sizes[0], 0.5, np.float32), 1, "overwrite", 0.0, None)
    assert (begun.step(1, 1), begun.params.digest()) == (plain.step(1, 1), plain.params.digest())
    begun.dispatch_step(StartStep(step=2, global_step=2, batch=2, accumulation=1, rate_scale=1.0))
    assert (begun.step(2, 3), begun.params.digest()) == (plain.step(2, 3), plain.params.digest())


def test_the_error_of_a_begun_step_comes_at_its_end(program):
    learner = new_learner(program)
    program.batch = lambda *_: [][0]
    learner.dispatch_step(StartStep(step=1, global_step=1, batch=2, accumulation=1, rate_scale=1.0))
    with pytest.raises(IndexError):
        learner.step(1, 1)


@pytest.mark.parametrize(
    ("donates", "limit", "expected"),
    [(True, 12_500, 4), (True, 12_499, 3), (False, 12_500, 3), (True, 6_500, 1), (True, 6_499, 0), (True, None, 0)],
)
def test_room_on_an_accelerator(donates, limit, expected, monkeypatch):
    """A step needs 5,200 bytes of four fifths of the limit; a further learner 1,600, or 2,400 without donation."""
    device = SimpleNamespace(memory_stats=lambda: limit and {"bytes_limit": limit})
    monkeypatch.setattr(jax, "default_backend", lambda: "gpu")
    monkeypatch.setattr(jax, "local_devices", lambda: [device])
    tensor = jax.ShapeDtypeStruct((100,), np.float32)
    step = SimpleNamespace(
        shapes=(tensor, [tensor] * 2), shardings=(None, None), donates=donates, measure_memory=lambda _: 5200
    )
    assert concurrency.concurrent_steps(step, lambda: None) == expected
