"""Versions as compressed differences: a learner's bits, the remainder, and payloads that cannot be used."""

import tracemalloc

import numpy as np
import pytest

from workbench.algorithms import piecewise_coding
from workbench.algorithms.codecs import decode, encode
from workbench.algorithms.custom_parts import RuleFailed
from workbench.algorithms.digest import digest
from workbench.algorithms.fragment_slots import RuleMemory
from workbench.algorithms.fragments import STATISTIC, Fragmentation, TensorSpec
from workbench.algorithms.merging import MergeRow, MergeSettings
from workbench.algorithms.norms import norm
from workbench.algorithms.recent_differences import DIFFERENCES_MAX, RecentDifferences, count_worth_keeping
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.algorithms.update_coding import apply_differences
from workbench.config.registry import complete, members

TENSORS = (TensorSpec("a", (16, 24), "float32", "matrix"), TensorSpec("b", (16,), "float32", "vector"))
VARIANCE = TensorSpec("c", (7,), "float32", STATISTIC)
SIZE = 400
AVERAGE = MergeSettings("mean", "sgd", 1.0)
CODECS = [name for name in members("codecs") if name != "f32"]


def syncer_of(codec, tensors=TENSORS, memory=None):
    fragmentation = Fragmentation(tensors, (0,) * len(tensors), 1)
    initial = np.random.default_rng(0).standard_normal(fragmentation.sizes[0], np.float32)
    syncer = SyncerArithmetic(
        fragmentation, [initial], memory=memory, update_codec=complete("codecs", "update_codec", codec)
    )
    return syncer, fragmentation.layout(0)


def outer_gradient(version, size=SIZE):
    return 0.01 * np.random.default_rng(version).standard_normal(size, np.float32)


def merge_next(syncer, settings=AVERAGE, values=None):
    version = syncer.version(0) + 1
    theta = syncer.theta(0)
    values = theta - outer_gradient(version, theta.size) if values is None else values
    info = syncer.merge(0, version, [MergeRow(0, values, 1.0, version - 1)], settings)
    syncer.commit(0, version)
    return info


@pytest.mark.parametrize("codec", CODECS)
def test_a_learner_gets_the_syncers_bits_from_any_base_within_the_differences(codec):
    syncer, layout = syncer_of(codec)
    versions = [syncer.theta(0).copy()]
    differences = []
    for _ in range(3):
        info = merge_next(syncer, MergeSettings())
        versions.append(syncer.theta(0).copy())
        differences.append(syncer.difference(0))
        assert (info.digest, info.measures["update_bytes"]) == (digest(versions[-1]), differences[-1].nbytes)
    for number, base in enumerate(versions):
        theta, reached = apply_differences(0, layout, base, number, np.concatenate(differences), syncer.update_codec)
        assert (reached, theta.tobytes()) == (3, versions[3].tobytes())


@pytest.mark.parametrize("codec", ["int4", "one_bit", "topk"])
def test_versions_follow_the_formula_with_one_error_feedback(codec):
    syncer, _ = syncer_of(codec)
    theta = syncer.theta(0).copy()
    remainder = np.zeros(SIZE, np.float32)
    for version in range(1, 6):
        values = theta - outer_gradient(version)
        target = (theta - (theta - values)) + remainder
        before = theta
        theta = decode(0, encode(0, target, theta, syncer.update_codec), theta, syncer.update_codec)
        remainder = target - theta
        info = merge_next(syncer)
        np.testing.assert_array_equal(syncer.theta(0), theta)
        error = np.linalg.norm(remainder) / np.linalg.norm(before - target)
        assert info.measures["update_error"] == pytest.approx(error, rel=1e-5)


def test_the_error_against_whole_updates_does_not_grow_with_the_merges():
    compressed, _ = syncer_of("int4")
    whole, _ = syncer_of("f32")
    for _ in range(100):
        merge_next(compressed)
        merge_next(whole)
    step_of_int4 = np.abs(outer_gradient(100)).max() / 7
    assert 0 < np.abs(compressed.theta(0) - whole.theta(0)).max() < step_of_int4


def test_the_remainder_outlasts_a_checkpoint_a_repeated_merge_and_another_outer_optimiser():
    adam = MergeSettings("mean", complete("outer", "outer", "optax"), shaped=True)
    (syncer, _), (restored, _), (forgetful, _) = (syncer_of("int4") for _ in range(3))
    merge_next(syncer, adam)
    outer = syncer.outer_state(0)
    assert outer.rule == "optax"
    restored.install(0, 1, syncer.theta(0), outer)
    forgetful.install(0, 1, syncer.theta(0))
    restored.merge(0, 2, [MergeRow(0, np.zeros(SIZE, np.float32), 1.0, 1)], AVERAGE)  # as a guard would refuse it
    assert merge_next(syncer) == merge_next(restored)
    assert merge_next(forgetful).digest != digest(syncer.theta(0))


def test_batch_statistics_travel_exactly():
    syncer, layout = syncer_of("one_bit", (*TENSORS, VARIANCE))
    for version in range(2):
        base = syncer.theta(0).copy()
        values = base - 1
        values[SIZE:] = np.arange(7) * 1e-6 + version
        merge_next(syncer, values=values)
        theta, _ = apply_differences(0, layout, base, version, syncer.difference(0), syncer.update_codec)
        np.testing.assert_array_equal(theta, syncer.theta(0))
        np.testing.assert_array_equal(theta[SIZE:], values[SIZE:])


def test_a_payload_that_does_not_give_the_syncers_bits_is_refused():
    syncer, layout = syncer_of("int4")
    first = syncer.theta(0).copy()
    merge_next(syncer)
    base = syncer.theta(0).copy()
    merge_next(syncer)
    payload = syncer.difference(0)
    flipped = payload.copy()
    flipped[100] ^= 1
    cases = [(first, 0, payload), (first, 1, payload), (base, 2, payload), (base, 3, payload)]
    cases += [(base, 1, damaged) for damaged in (flipped, payload[:-1], payload[:5], payload[:0])]
    for case in cases:
        with pytest.raises(ValueError, match=r"version|head"):
            apply_differences(0, layout, *case, syncer.update_codec)


def overflowing():
    return lambda v, state: b"", lambda data, size: np.full(size, np.inf)


def test_a_codec_that_would_spoil_the_version_fails_the_merge():
    syncer, _ = syncer_of(overflowing)
    before = syncer.theta(0).copy()
    with pytest.raises(RuleFailed, match="update_codec"):
        merge_next(syncer)
    assert syncer.version(0) == 0
    np.testing.assert_array_equal(syncer.theta(0), before)


def test_differences_are_kept_while_they_are_smaller_than_the_fragment_and_not_rolled_back():
    recent = RecentDifferences()
    for version in range(1, 6):
        recent.add(0, version, np.full(3, version, np.uint8), whole_bytes=10)
    assert recent.payload(0, 2, 5, 9).tolist() == [3, 3, 3, 4, 4, 4, 5, 5, 5]
    assert recent.payload(0, 1, 5, 12) is recent.payload(0, 2, 5, 8) is recent.payload(1, 4, 5, 3) is None
    recent.add(0, 4, np.zeros(3, np.uint8), whole_bytes=10)
    assert recent.payload(0, 2, 4, 6).tolist() == [3, 3, 3, 0, 0, 0]
    assert recent.payload(0, 4, 5, 3) is None
    assert count_worth_keeping([1] * 100, 1000) == DIFFERENCES_MAX


@pytest.mark.parametrize("codec", ["bf16", "int4", "int4(block=6)", "int8", "one_bit", "two_bit"])
def test_pieces_give_the_bytes_of_the_whole(codec, monkeypatch):
    monkeypatch.setattr(piecewise_coding, "PIECE", 100)
    codec = complete("codecs", "update_codec", codec)
    base, values, decoded = np.random.default_rng(0).standard_normal((3, 1003), np.float32)
    payload = np.empty(piecewise_coding.payload_bytes(codec, base.size), np.uint8)
    assert piecewise_coding.round_trip(codec, values, base, payload, decoded)
    assert payload.tobytes() == encode(0, values, base, codec).tobytes()
    assert decoded.tobytes() == decode(0, payload, base, codec).tobytes()


def test_the_kernels_of_int4_have_the_bits_of_numpy():
    rows = np.random.default_rng(0).standard_normal((50, 64), np.float32)
    rows[0] = 0
    rows[1] = np.resize(np.arange(-7, 7, 0.5), 64)  # ties
    scales = np.abs(rows).max(axis=1, keepdims=True) / np.float32(7)
    expected = np.rint(rows / np.where(scales > 0, scales, 1)) * scales
    zeros = np.zeros(rows.size, np.float32)
    np.testing.assert_array_equal(decode(0, encode(0, rows.ravel(), zeros, "int4"), zeros, "int4"), expected.ravel())


@pytest.mark.parametrize("size", [0, 7, 32_769, 100_003, 300_011])
def test_a_norm_has_the_bits_of_one_sum(size):
    for values, other in np.random.default_rng(size).standard_normal((4, 2, size), np.float32):
        assert norm(values, minus=other) == np.sqrt(np.square(values - other, dtype=np.float64).sum())


@pytest.mark.parametrize("codec", ["bf16", "int4"])
def test_a_further_merge_allocates_nothing_of_the_fragments_size(codec, tmp_path):
    values = outer_gradient(1, 1 << 20)
    syncer, _ = syncer_of(codec, (TensorSpec("a", values.shape, "float32", "vector"),), RuleMemory(tmp_path))
    merge_next(syncer)
    tracemalloc.start()
    try:
        merge_next(syncer, values=values)
        left_bytes, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < values.nbytes / 2
    assert left_bytes < values.nbytes / 10
