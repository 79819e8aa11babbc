"""A learner's arithmetic: publication, capture, folds, moments, state transfer."""

from copy import replace

import numpy as np
import pytest

from workbench.algorithms.corruption import Corruption
from workbench.algorithms.digest import digest
from workbench.config import RunConfig
from workbench.datasets import Corpus
from workbench.faults.active import GRADIENT, OPT_STATE, WEIGHTS
from workbench.training import jax_trainer
from workbench.training.checkpoints.states import from_bytes, learner_arrays, learner_state
from workbench.training.learner.fragment_copies import HostCopy, copy_incoming
from workbench.training.learner_arithmetic import LearnerArithmetic
from workbench.training.program import TrainingProgram
from workbench.training.tensors.initial_weights import initial_weights


def fragment_like(config: RunConfig, p: int, value: float) -> np.ndarray:
    return np.full_like(initial_weights(config)[p], value)


def test_initial_weights_are_one_flat_array_per_fragment(config: RunConfig, program: TrainingProgram) -> None:
    weights = initial_weights(config)
    assert [flat.shape for flat in weights] == [(size,) for size in program.fragmentation.sizes]
    assert all(np.array_equal(a, b) for a, b in zip(weights, initial_weights(config), strict=True))
    other = initial_weights(replace(config, seed=1))
    assert not any(np.array_equal(a, b) for a, b in zip(weights, other, strict=True))


def test_load_and_weights_are_inverse(arithmetic: LearnerArithmetic, config: RunConfig) -> None:
    weights = initial_weights(config)
    assert all(np.array_equal(a, b) for a, b in zip(arithmetic.params.read_fragments(), weights, strict=True))
    assert arithmetic.params.digest() == digest(np.concatenate(weights))


def test_loaded_arrays_may_be_overwritten_afterwards(arithmetic: LearnerArithmetic, config: RunConfig) -> None:
    weights = initial_weights(config)
    arithmetic.state.load(weights)
    before = arithmetic.params.digest()
    for flat in weights:
        flat[:] = 0
    assert arithmetic.params.digest() == before


def test_fragment_of_the_wrong_size_is_refused(arithmetic: LearnerArithmetic) -> None:
    with pytest.raises(ValueError, match=r"shape \(3,\) and type float32 came; expected"):
        arithmetic.folds.fold(0, np.zeros(3, np.float32), 1, "overwrite", 0.0, None)


def test_step_says_what_it_did(arithmetic: LearnerArithmetic) -> None:
    result = arithmetic.step(1, 1)
    assert result.loss == pytest.approx(np.log(256), abs=0.5)
    assert (result.tokens, result.batch, result.accumulation) == (2 * 16, 2, 1)


@pytest.mark.parametrize(("params_beyond_limit", "expected_steps"), [(0, [0, 4, 8]), (-1, [])])
def test_only_a_large_model_trims_the_heap(
    config: RunConfig,
    program: TrainingProgram,
    monkeypatch: pytest.MonkeyPatch,
    params_beyond_limit: int,
    expected_steps: list[int],
) -> None:
    step = 0
    trimmed_steps = []
    monkeypatch.setattr(jax_trainer, "trim_heap", lambda: trimmed_steps.append(step))
    monkeypatch.setattr(jax_trainer, "TRIM_FROM_PARAMS", sum(program.fragmentation.sizes) - params_beyond_limit)
    learner = LearnerArithmetic(config, 0, program, program.fragmentation)
    learner.state.load(initial_weights(config))
    for step in range(1, 10):
        learner.step(step, step)
    assert trimmed_steps == expected_steps


def test_step_of_another_batch_size(arithmetic: LearnerArithmetic) -> None:
    result = arithmetic.step(1, 1, batch=1, accumulation=2)
    assert (result.tokens, result.batch, result.accumulation) == (2 * 1 * 16, 1, 2)


def test_learners_draw_different_batches(config: RunConfig, program: TrainingProgram) -> None:
    digests = set()
    for learner in (0, 1):
        arithmetic = LearnerArithmetic(config, learner, program, program.fragmentation)
        arithmetic.state.load(initial_weights(config))
        arithmetic.step(1, 1)
        digests.add(arithmetic.params.digest())
    assert len(digests) == 2


def test_rate_scale_and_inner_rate_scale_the_step(config: RunConfig, corpus: Corpus) -> None:
    plain = replace(config, inner=replace(config.inner, optimizer="sgd", max_grad_norm=0.0, lr_schedule="constant"))
    program = TrainingProgram(plain, corpus)

    def moved(rate: float, scale: float) -> np.ndarray:
        rated = replace(plain, inner=replace(plain.inner, learning_rate=rate))
        learner = LearnerArithmetic(rated, 0, program, program.fragmentation)
        learner.state.load(initial_weights(plain))
        learner.step(1, 1, scale)
        return np.concatenate(learner.params.read_fragments()) - np.concatenate(initial_weights(plain))

    assert np.array_equal(moved(0.5, 1.0), moved(1.0, 0.5))
    np.testing.assert_allclose(moved(1.0, 1.0), 2 * moved(0.5, 1.0), rtol=1e-3, atol=1e-6)
    assert not moved(1.0, 0.0).any()


def test_schedule_follows_the_global_step(arithmetic: LearnerArithmetic, config: RunConfig) -> None:
    before = arithmetic.params.digest()
    arithmetic.step(1, 0)
    assert arithmetic.params.digest() == before  # the rate at g = 0 is 0
    arithmetic.step(2, config.inner.warmup_steps)
    assert arithmetic.params.digest() != before


def test_capture_sees_the_published_copy_and_not_a_newer_step(arithmetic: LearnerArithmetic) -> None:
    arithmetic.step(1, 1)
    arithmetic.publisher.publish()
    published = arithmetic.params.read_fragments()[2]
    arithmetic.step(2, 2)
    captured = arithmetic.contributions.capture(2, 1, "f32")
    assert captured.digest == digest(published)
    assert captured.nbytes == published.nbytes
    assert captured.sound
    with pytest.raises(LookupError, match="step 1, not 2"):
        arithmetic.contributions.capture(2, 2, "f32")


def test_fold_renews_parameters_and_host_copy_of_its_fragment_only(
    arithmetic: LearnerArithmetic, config: RunConfig
) -> None:
    arithmetic.step(1, 1)
    arithmetic.publisher.publish()
    before = arithmetic.params.read_fragments()
    theta = fragment_like(config, 1, 0.25)
    arithmetic.folds.fold(1, theta, 7, "overwrite", 0.0, None)
    after = arithmetic.params.read_fragments()
    assert np.array_equal(after[1], theta)
    assert all(np.array_equal(after[p], before[p]) for p in (0, 2, 3))
    assert arithmetic.contributions.capture(1, 1, "f32").digest == digest(theta)
    assert arithmetic.bases.versions == [-1, 7, -1, -1]


def test_folded_array_may_be_overwritten_afterwards(arithmetic: LearnerArithmetic, config: RunConfig) -> None:
    theta = fragment_like(config, 0, 0.5)
    arithmetic.folds.fold(0, theta, 1, "overwrite", 0.0, None)
    arithmetic.step(1, 1)
    theta[:] = np.nan
    arithmetic.step(2, 2)
    arithmetic.publisher.publish()
    assert np.isfinite(arithmetic.contributions.capture(0, 2, "bf16").payload.view(np.uint8)).all()
    assert all(np.isfinite(flat).all() for flat in arithmetic.params.read_fragments())


def test_blend_keeps_a_share_of_the_learners_own(arithmetic: LearnerArithmetic, config: RunConfig) -> None:
    own = arithmetic.params.read_fragments()[0]
    theta = fragment_like(config, 0, 1.0)
    arithmetic.folds.fold(0, theta, 1, "blend", 0.25, None)
    np.testing.assert_allclose(arithmetic.params.read_fragments()[0], 0.25 * own + 0.75 * theta, rtol=1e-5, atol=1e-6)


def test_delay_corrected_fold_keeps_the_steps_since_the_captured_copy(
    arithmetic: LearnerArithmetic, config: RunConfig
) -> None:
    arithmetic.step(1, 5)
    arithmetic.publisher.publish()
    reference = arithmetic.params.read_fragments()[3]
    arithmetic.contributions.capture(3, 1, "f32")
    arithmetic.step(2, 5)
    arithmetic.publisher.publish()
    now = arithmetic.params.read_fragments()[3]
    theta = fragment_like(config, 3, 2.0)
    arithmetic.folds.fold(3, theta, 1, "delay_corrected", 0.0, 1)
    np.testing.assert_allclose(arithmetic.params.read_fragments()[3], theta + (now - reference), rtol=1e-5, atol=1e-6)
    assert np.abs(now - reference).max() > 1e-4


def test_delay_corrected_fold_without_contribution_counts_from_the_base(
    arithmetic: LearnerArithmetic, config: RunConfig
) -> None:
    base = fragment_like(config, 0, 0.1)
    theta = fragment_like(config, 0, 0.3)
    arithmetic.folds.fold(0, base, 1, "overwrite", 0.0, None)
    arithmetic.step(1, 5)
    now = arithmetic.params.read_fragments()[0]
    arithmetic.folds.fold(0, theta, 2, "delay_corrected", 0.0, None)
    np.testing.assert_allclose(arithmetic.params.read_fragments()[0], theta + (now - base), rtol=1e-5, atol=1e-6)


def test_delay_corrected_fold_without_base_overwrites(arithmetic: LearnerArithmetic, config: RunConfig) -> None:
    arithmetic.step(1, 5)
    theta = fragment_like(config, 0, 0.3)
    arithmetic.folds.fold(0, theta, 1, "delay_corrected", 0.0, None)
    assert np.array_equal(arithmetic.params.read_fragments()[0], theta)


def test_captured_copies_outlive_folds_until_released(arithmetic: LearnerArithmetic, config: RunConfig) -> None:
    theta = fragment_like(config, 0, 0.3)
    for n in (1, 2):
        arithmetic.step(n, n)
        arithmetic.publisher.publish()
        arithmetic.contributions.capture(0, n, "f32")
        arithmetic.folds.fold(0, theta, n, "overwrite", 0.0, None)
    arithmetic.contributions.forget(0, 1)
    arithmetic.folds.fold(0, theta, 3, "delay_corrected", 0.0, 2)
    with pytest.raises(LookupError, match=r"step 1 is kept.*steps \[2\]"):
        arithmetic.folds.fold(0, theta, 4, "delay_corrected", 0.0, 1)


def test_fault_acts_on_what_is_sent_and_not_on_the_learner(arithmetic: LearnerArithmetic) -> None:
    arithmetic.step(1, 1)
    arithmetic.publisher.publish()
    before = arithmetic.params.read_fragments()[0]
    captured = arithmetic.contributions.capture(0, 1, "f32", poison=Corruption("nan"))
    assert captured.sound and not np.isfinite(captured.payload).all()
    assert np.array_equal(arithmetic.params.read_fragments()[0], before)
    assert arithmetic.contributions.capture(0, 1, "f32").digest == digest(before)


def test_opt_state_is_kept_across_folds_and_forgotten_on_request(
    arithmetic: LearnerArithmetic, config: RunConfig
) -> None:
    arithmetic.step(1, 1)
    before = [leaf.copy() for leaf in arithmetic.state.read_opt_state()]
    arithmetic.folds.fold(0, fragment_like(config, 0, 0.3), 1, "overwrite", 0.0, None)
    assert all(np.array_equal(a, b) for a, b in zip(arithmetic.state.read_opt_state(), before, strict=True))
    assert any(leaf.any() for leaf in before)
    arithmetic.state.reset_opt_state()
    assert not any(leaf.any() for leaf in arithmetic.state.read_opt_state())


def test_state_of_a_peer_continues_like_the_peer(
    arithmetic: LearnerArithmetic, config: RunConfig, program: TrainingProgram
) -> None:
    arithmetic.step(1, 1)
    joiner = LearnerArithmetic(config, 0, program, program.fragmentation)
    joiner.state.load(initial_weights(config))
    for p, flat in enumerate(arithmetic.params.read_fragments()):
        joiner.state.adopt(p, flat)
    joiner.state.load_opt_state(arithmetic.state.read_opt_state())
    assert joiner.step(2, 2) == arithmetic.step(2, 2)
    assert joiner.params.digest() == arithmetic.params.digest()


def test_opt_state_of_another_optimizer_is_refused(arithmetic: LearnerArithmetic) -> None:
    with pytest.raises(ValueError, match=r"opt_state with 1 arrays came; expected .* 'adamw'"):
        arithmetic.state.load_opt_state([np.zeros(3, np.float32)])


def test_memory_of_a_device_is_copied_and_that_of_the_host_is_not(
    config: RunConfig, program: TrainingProgram, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = []
    for backend in ("cpu", "gpu"):
        monkeypatch.setattr("jax.default_backend", lambda backend=backend: backend)
        learner = LearnerArithmetic(config, 0, program, program.fragmentation)
        learner.state.load(initial_weights(config))
        learner.step(1, 1)
        learner.publisher.publish()
        learner.folds.fold(1, fragment_like(config, 1, 0.5), 1, "overwrite", 0.0, None)
        made.append([learner.contributions.capture(p, 1, "f32").digest for p in range(config.fragments)])
    assert made[0] == made[1]


def test_step_calls_what_can_be_done_meanwhile_once(arithmetic: LearnerArithmetic) -> None:
    calls: list[int] = []
    arithmetic.step(1, 1, meanwhile=lambda: calls.append(1))
    assert calls == [1]


def test_update_that_was_prepared_folds_like_one_that_was_not(config: RunConfig, program: TrainingProgram) -> None:
    digests = set()
    for prepare in (False, True):
        learner = LearnerArithmetic(config, 0, program, program.fragmentation)
        learner.state.load(initial_weights(config))
        for p, rule in enumerate(("overwrite", "blend", "delay_corrected")):
            theta = fragment_like(config, p, 0.25)
            learner.folds.fold(p, copy_incoming(theta) if prepare else theta, 1, rule, 0.5, None)
        theta[:] = 0.0
        digests.add(learner.params.digest())
    assert len(digests) == 1


def test_a_renewed_learner_has_what_it_last_folded_and_a_fresh_opt_state(
    arithmetic: LearnerArithmetic, config: RunConfig
) -> None:
    theta = fragment_like(config, 0, 0.3)
    first = initial_weights(config)
    fresh = arithmetic.state.read_opt_state()
    arithmetic.step(1, 1)
    arithmetic.folds.fold(0, theta, 1, "overwrite", 0.0, None)
    arithmetic.faults.poison(1, Corruption("nan"))
    assert not np.isfinite(arithmetic.step(2, 2).loss)
    assert not any(np.isfinite(flat).all() for flat in arithmetic.params.read_fragments()), (
        "one fragment spoils them all"
    )
    arithmetic.state.renew()
    for flat, expected in zip(arithmetic.params.read_fragments(), [theta, *first[1:]], strict=True):
        np.testing.assert_array_equal(flat, expected)
    assert all(map(np.array_equal, arithmetic.state.read_opt_state(), fresh, strict=True))
    assert np.isfinite(arithmetic.step(3, 3).loss)


@pytest.mark.parametrize("part", [WEIGHTS, OPT_STATE, GRADIENT])
def test_a_state_with_a_nonfinite_part_is_unsound(arithmetic: LearnerArithmetic, part: int) -> None:
    def is_sound() -> bool:
        return arithmetic.state.is_sound(arithmetic.state.hold().arrays(arithmetic.fragmentation))

    arithmetic.step(1, 1)
    assert is_sound()
    arithmetic.faults.poison(0, Corruption("inf"), part)
    arithmetic.step(2, 2)
    assert not is_sound()


def test_a_mean_of_squares_below_zero_is_no_state(arithmetic: LearnerArithmetic) -> None:
    arithmetic.step(1, 1)
    state = arithmetic.state.hold().arrays(arithmetic.fragmentation)
    turned = [-leaf if leaf.dtype == np.float32 and leaf.min() >= 0 else leaf for leaf in state.opt_state]
    assert arithmetic.state.is_sound(state) and not arithmetic.state.is_sound(state._replace(opt_state=turned))


def test_a_codec_remembers_what_was_taken(config: RunConfig, program: TrainingProgram) -> None:
    arithmetic = LearnerArithmetic(config, 0, program, program.fragmentation)
    arithmetic.state.load(initial_weights(config))
    arithmetic.folds.fold(0, initial_weights(config)[0], 1, "overwrite", 0.0, None)

    def sent(n: int) -> bytes:
        return bytes(arithmetic.contributions.capture(0, n, "topk(share=0.1)").payload)

    arithmetic.step(1, 1)
    arithmetic.publisher.publish()
    first = sent(1)
    arithmetic.contributions.forget(0, 1)
    assert sent(1) == first, "it was dropped: nothing is owed"
    state = arithmetic.state.hold([(0, 1)]).arrays(program.fragmentation)
    arithmetic.contributions.forget(0, 1, taken=True)
    second = sent(1)
    assert second != first, "what the first left out comes with the second"
    data = state.to_bytes()
    assert from_bytes(data).to_bytes().tobytes() == data.tobytes()
    arithmetic.state.restore(learner_state(learner_arrays(from_bytes(data))), 1, [1, *arithmetic.bases.versions[1:]])
    assert sent(1) == first
    arithmetic.state.restore(from_bytes(data), 1, [1, *arithmetic.bases.versions[1:]])
    arithmetic.contributions.forget(0, 1, taken=True)
    assert sent(1) == second
    arithmetic.state.renew()
    assert arithmetic.state.hold([]).coded == {}


def tensors(value: float) -> list[np.ndarray]:
    return [np.full((2, 3), value, np.float32), np.full(2, value, np.float32)]


def test_fragments_are_read_end_to_end_as_of_the_last_step() -> None:
    host = HostCopy(2)
    for step in (1, 2, 3):
        host.publish(1, tensors(step), step)
    assert np.array_equal(host.read(1, 3), np.full(8, 3.0, np.float32))
    for fragment, step, held in ((1, 2, 3), (0, 3, -1)):
        with pytest.raises(LookupError, match=f"step {held}, not {step}"):
            host.read(fragment, step)


def test_copies_that_rest_on_a_replaced_base_are_gone() -> None:
    host = HostCopy(1)
    host.publish(0, tensors(1.0), 6)
    host.publish(0, tensors(2.0), 7)
    host.publish(0, tensors(9.0), 7)
    assert (host.read(0, 7) == 9.0).all()
    with pytest.raises(LookupError, match="step 7, not 6"):
        host.read(0, 6)


def test_a_read_of_the_host_copy_returns_a_copy() -> None:
    host = HostCopy(1)
    held = tensors(1.0)
    host.publish(0, held, 1)
    values = host.read(0, 1)
    values[:] = np.nan
    assert (host.read(0, 1) == 1.0).all()
