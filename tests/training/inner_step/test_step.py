"""The compiled step: plain descent, accumulation, clipping, sharing, and its bits."""

from contextlib import nullcontext
from copy import replace

import jax
import numpy as np
import pytest

from tests.training.plain_step import take_first_step
from workbench.config import InnerConfig, RunConfig
from workbench.datasets import Corpus
from workbench.engine.learner import process as learner_process
from workbench.faults.kinds import Fault
from workbench.models.building import measured_loss
from workbench.training.inner_step.step import get_train_step
from workbench.training.learner_arithmetic import LearnerArithmetic
from workbench.training.program import TrainingProgram
from workbench.training.tensors.initial_weights import all_tensors, initial_weights


def test_sgd_step_is_parameters_minus_rate_times_gradient(config: RunConfig, program: TrainingProgram) -> None:
    inner = InnerConfig(optimizer="sgd", max_grad_norm=0.0)
    parameters = all_tensors(initial_weights(config), program.fragmentation)
    batch = program.batch(0, 1)
    gradients = jax.jit(jax.grad(measured_loss(config.model), has_aux=True))(parameters, batch)[0]
    moved, _ = take_first_step(config.model, inner, parameters, batch, 0.5)
    for name, value in parameters.items():
        expected = np.asarray(value) - np.float32(0.5) * np.asarray(gradients[name])
        np.testing.assert_allclose(np.asarray(moved[name]), expected, rtol=1e-6, atol=1e-7)


def test_accumulated_step_equals_one_with_the_joint_batch(config: RunConfig, program: TrainingProgram) -> None:
    inner = InnerConfig(optimizer="sgd", max_grad_norm=0.0)
    parameters = all_tensors(initial_weights(config), program.fragmentation)
    micro = np.stack([program.batch(0, n) for n in (1, 2, 3)])
    split, split_loss = take_first_step(config.model, inner, parameters, micro, 1.0)
    joint, joint_loss = take_first_step(config.model, inner, parameters, micro.reshape(6, -1), 1.0)
    assert float(split_loss) == pytest.approx(float(joint_loss), rel=1e-5)
    for name in parameters:
        np.testing.assert_allclose(np.asarray(split[name]), np.asarray(joint[name]), rtol=1e-4, atol=1e-5)


def test_programs_that_differ_in_schedule_and_rate_share_one_compiled_step(config: RunConfig) -> None:
    other = replace(
        config.inner,
        learning_rate=1.0,
        warmup_steps=99,
        lr_schedule="constant",
        decay_steps=5,
        gradient_accumulation_steps=4,
    )
    assert get_train_step(config.model, other) is get_train_step(config.model, config.inner)
    assert get_train_step(config.model, replace(other, beta1=0.5)) is not get_train_step(config.model, other)


def test_the_same_step_gives_the_same_bits_again(arithmetic: LearnerArithmetic, config: RunConfig) -> None:
    def digests() -> list[int]:
        arithmetic.state.load(initial_weights(config))
        result = []
        for n in (1, 2, 3):
            arithmetic.step(n, n)
            result.append(arithmetic.params.digest())
        return result

    first = digests()
    assert len(set(first)) == 3
    assert digests() == first


def test_loss_falls_on_text_whose_next_byte_follows(config: RunConfig, corpus: Corpus) -> None:
    quick = replace(config, inner=replace(config.inner, learning_rate=2e-2, lr_schedule="constant"))
    program = TrainingProgram(quick, corpus)
    learner = LearnerArithmetic(quick, 0, program, program.fragmentation)
    learner.state.load(initial_weights(quick))
    before = program.scores(learner.params.read_fragments()).loss
    losses = [learner.step(n, n).loss for n in range(1, 201)]
    assert before == pytest.approx(np.log(256), abs=0.5)
    assert program.scores(learner.params.read_fragments()).loss < 0.5 * before
    assert np.mean(losses[-10:]) < 0.5 * losses[0]


def test_warm_up_changes_nothing(arithmetic: LearnerArithmetic, program: TrainingProgram) -> None:
    before = arithmetic.params.digest()
    program.warm_up()
    assert arithmetic.params.digest() == before


def test_a_learner_has_compiled_the_batches_of_planned_outages(
    config: RunConfig, corpus: Corpus, program: TrainingProgram, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(learner_process, "compiling", lambda *_: nullcontext())
    monkeypatch.setattr(learner_process, "_rehearse", lambda *_: None)
    outages = [Fault("shrink", 0, 0, share=0.5), Fault("shrink", 0, 1, share=2.0)]
    learner = learner_process.compiled_arithmetic(config, 0, corpus, outages)
    learner.state.load(initial_weights(config))
    compiled = program.packed_step.jitted._cache_size()
    for n, batch in enumerate((2, 1, 2), 1):
        assert learner.step(n, n, batch=batch).batch == batch
    assert program.packed_step.jitted._cache_size() == compiled
