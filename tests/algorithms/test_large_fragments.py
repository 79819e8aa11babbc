"""Fragments of many pieces: checks and merges have the bits of a single pass, in memory and in a mapped file."""

import math
from pathlib import Path

import numpy as np
import pytest
import xxhash

from tests.algorithms.merge_helpers import advance, syncer, vectors
from workbench.algorithms import contribution_norm
from workbench.algorithms.digest import UNLOCKED_BYTES, digest
from workbench.algorithms.fragment_slots import HUGE_FROM, map_slots, outer_digest
from workbench.algorithms.fragments import Fragmentation, TensorSpec
from workbench.algorithms.merging import PIECE, MergeSettings
from workbench.algorithms.pages import POPULATE_BYTES, make_writable
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic

SIZES = {"matrix": HUGE_FROM + 3, "statistic": PIECE + 5, "embedding": 2 * PIECE + 7, "vector": 9}
SIZE = sum(SIZES.values())


def test_a_large_array_has_the_digest_of_its_bytes() -> None:
    (values,) = vectors(0, 1, UNLOCKED_BYTES // 4 + 1)
    assert digest(values) == xxhash.xxh3_64_intdigest(values.tobytes())


def test_a_check_adds_squares_in_512_lanes_and_hashes_every_piece() -> None:
    size = 2 * contribution_norm.PIECE + 700
    theta, values = vectors(0, 2, size)
    squares = np.pad(np.square(theta.astype(np.float64) - values), (0, -size % 512))
    lanes = squares.reshape(-1, 512).cumsum(axis=0)[-1]
    arithmetic = syncer([theta])
    sent = digest(values)
    check = arithmetic.check_payload(0, values, "f32", 0, sent)
    assert check.fits and check.norm == math.sqrt(lanes.cumsum()[-1])
    assert check.arrived is not None and check.arrived.digest == sent
    assert arithmetic.check_payload(0, values, "f32", 7, sent) == (True, True, 0.0, None, "", False), "its base is gone"
    values[-1] += 1
    for base_version in (0, 7):
        assert arithmetic.check_payload(0, values, "f32", base_version, sent) == (True, False, 0.0, None, "", False)


@pytest.mark.parametrize("settings", [MergeSettings(), MergeSettings("mean", "sgd"), MergeSettings(scale=0.5)])
def test_a_merge_into_a_file_is_that_in_memory_and_its_digests_cover_it(
    settings: MergeSettings, tmp_path: Path
) -> None:
    tensors = tuple(TensorSpec(f"t{i}", (size,), "float32", kind) for i, (kind, size) in enumerate(SIZES.items()))
    fragmentation = Fragmentation(tensors, (0,) * len(tensors), 1)
    initial = vectors(9, 1, SIZE)
    in_file = SyncerArithmetic(fragmentation, initial, map_slots(tmp_path / "slots", [SIZE], 2, 1))
    in_memory = SyncerArithmetic(fragmentation, initial)
    statistic = slice(SIZES["matrix"], SIZES["matrix"] + SIZES["statistic"])
    for steps in (1, 2):
        first, second = vectors(steps, 2, SIZE)
        info = advance(in_file, 0, [first, second], settings=settings)
        assert info == advance(in_memory, 0, [first, second], settings=settings)
        assert info.digest == digest(in_file.theta(0))
        assert info.outer_digest == outer_digest(settings.outer, steps, [*map(digest, in_file.outer_state(0).vectors)])
        np.testing.assert_allclose(in_file.theta(0)[statistic], (first + second)[statistic] / 2, atol=1e-6)


def test_pages_that_are_made_writable_keep_their_content() -> None:
    values = np.arange(POPULATE_BYTES, dtype=np.float32)
    make_writable(values[3:-3], values[:0])
    assert np.array_equal(values, np.arange(POPULATE_BYTES))
