"""A packed step has the bits of the plain one, with which earlier releases trained."""

import numpy as np
import pytest

import workbench as wb
from workbench.datasets import open_text
from workbench.training.learner_arithmetic import LearnerArithmetic
from workbench.training.program import TrainingProgram


def program_of(settings):
    config = wb.preset("lab-4").set(settings)
    return TrainingProgram(config, open_text(config.data))


def train(program):
    """Return the results of steps around a fold and a restored opt_state, and the bytes of the last state."""
    learner = LearnerArithmetic(program.config, 0, program, program.fragmentation)
    weights = program.initial_weights(program.config)
    learner.state.load(weights)
    results = [learner.step(n, n) for n in range(1, 6)]
    learner.folds.fold(1, weights[1], 1, "overwrite", 0.0, None)
    learner.state.load_opt_state(learner.state.read_opt_state())
    results += [learner.step(n, n) for n in range(6, 12)]
    return results, learner.state.hold().arrays(program.fragmentation).to_bytes()


def test_packing_changes_no_bit():
    packed = program_of({})
    plain = program_of({})
    plain.packed_step = None
    results, state = train(packed)
    expected_results, expected_state = train(plain)
    assert packed.packed_step.jitted._cache_size() > 0
    assert results == expected_results
    np.testing.assert_array_equal(state, expected_state)


def test_seeds_and_learning_rates_share_one_step():
    assert program_of({"seed": 7, "lr": 0.03, "outer_lr": 0.2}).packed_step is program_of({}).packed_step is not None


@pytest.mark.parametrize(
    "settings", [{"model.width": 256}, {"model.dtype": "bf16"}, {"inner.donate": "always"}, {"inner.optimizer": "muon"}]
)
def test_other_steps_are_not_packed(settings):
    assert program_of(settings).packed_step is None
