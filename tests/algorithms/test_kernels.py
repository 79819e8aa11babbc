import subprocess
import sys
from unittest import mock

import numpy as np
import pytest
from numba import njit
from numba.core import caching

from tests.algorithms.merge_helpers import combine, rows_of, syncer
from workbench.algorithms import kernels
from workbench.algorithms.aggregators import AGGREGATORS
from workbench.algorithms.codecs import CODECS
from workbench.algorithms.folds import FOLDS
from workbench.algorithms.jit import addresses, aligned, flush_to_zero, kernel
from workbench.algorithms.merging import MergeSettings
from workbench.algorithms.warm_up import warm_up


def test_kernels_are_compiled_anew_where_no_cache_can_be_written(monkeypatch: pytest.MonkeyPatch) -> None:
    def double(x: float) -> float:
        return 2 * x

    monkeypatch.setattr(caching.CacheImpl, "_locator_classes", [])
    with pytest.raises(RuntimeError, match="no locator"):
        njit(cache=True)(double)
    assert kernel(double)(2.0) == 4.0


CACHED_KERNELS = """
import sys
import numpy as np
import workbench as wb
from workbench.algorithms.folds import blend
from workbench.algorithms.warm_up import warm_up

warm_up()
blended = blend(np.zeros(2, np.float32), np.ones(2, np.float32), alpha=0.25)
goodput = wb.simulate(chips=16384, days=1, seeds=1)["goodput"].mean()
print(blended[0], float(goodput), "numba.np.arraymath" in sys.modules)
"""


@pytest.mark.usefixtures("real_processes")
def test_cached_kernels_run_without_numbas_compiler(capsys):
    exec(CACHED_KERNELS, {})
    *values, _ = capsys.readouterr().out.split()
    done = subprocess.run([sys.executable, "-c", CACHED_KERNELS], capture_output=True, text=True, check=True)
    assert done.stdout.split() == [*values, "False"]


@pytest.mark.parametrize("dtype", [np.float32, np.uint16, np.int64])
@pytest.mark.parametrize("shape", [(1,), (100,), (3, 17), (2, 3, 33)])
def test_aligned_rows_begin_at_cache_lines(shape: tuple[int, ...], dtype: type) -> None:
    array = aligned(shape, dtype)
    assert array.shape == shape and array.dtype == dtype and not array.any()
    starts = [array[index].ctypes.data for index in np.ndindex(*shape[:-1])]
    assert all(start % 64 == 0 for start in starts)


@pytest.mark.parametrize(
    "bad", [np.zeros(4), np.zeros((2, 2), np.float32), np.zeros(8, np.float32)[::2]], ids=["type", "shape", "stride"]
)
def test_only_contiguous_float32_vectors_have_addresses(bad: np.ndarray) -> None:
    with pytest.raises(ValueError, match="contiguous float32"):
        addresses([np.zeros(4, np.float32), bad])


def test_long_vectors_lie_at_different_places_within_their_pages() -> None:
    vectors = [aligned((5000,)) for _ in range(8)] + list(aligned((4, 5000)))
    assert len({vector.ctypes.data % 4096 for vector in vectors[:8]}) == 8
    assert len({vector.ctypes.data % 4096 for vector in vectors[8:]}) == 4


TINY = np.float32(1e-40)
NORMAL = np.float32(1.5e-38)  # smallest normal: 1.18e-38


def test_mode_is_set_inside_and_put_back_outside() -> None:
    tiny = np.full(8, TINY)
    with flush_to_zero():
        assert not (tiny * np.float32(1)).any()
        assert not (np.full(8, NORMAL) * np.float32(0.5)).any()
    assert (tiny * np.float32(1)).all()


def test_mode_is_put_back_after_an_error_and_when_nested() -> None:
    with pytest.raises(KeyError), flush_to_zero():
        raise KeyError
    assert (np.full(8, TINY) * np.float32(1)).all()
    with flush_to_zero():
        with flush_to_zero():
            pass
        assert not (np.full(8, TINY) * np.float32(1)).any()


@pytest.mark.parametrize("rule", sorted(AGGREGATORS))
@pytest.mark.parametrize("size", [5, 700])
def test_denormal_differences_merge_to_zero(rule: str, size: int) -> None:
    delta, geometry = combine(rule, np.full((3, size), TINY), [1.0, 2.0, 3.0])
    assert not delta.view(np.uint32).any()
    assert not geometry.squares.any()


@pytest.mark.parametrize("outer", ["nesterov", "sgd"])
def test_merge_gives_the_same_bits_whatever_the_caller_set(outer: str) -> None:
    generator = np.random.default_rng(0)
    theta = (generator.standard_normal(600) * 1e-38).astype(np.float32)
    values = [(generator.standard_normal(600) * 2e-38).astype(np.float32) for _ in range(4)]
    infos = []
    for inside in (False, True):
        arithmetic = syncer([theta])
        arguments = (0, 1, rows_of(range(4), values, [1.0] * 4, [0] * 4), MergeSettings("mean", outer))
        if inside:
            with flush_to_zero():
                infos.append(arithmetic.merge(*arguments))
        else:
            infos.append(arithmetic.merge(*arguments))
        arithmetic.commit(0, 1)
        bits = np.abs(arithmetic.theta(0).view(np.int32)) & 0x7FFFFFFF
        assert not ((bits > 0) & (bits < 0x00800000)).any()
    assert infos[0] == infos[1]


def test_folds_flush_subnormals_to_zero() -> None:
    local, update, reference = (np.full(9, x, np.float32) for x in (TINY, 0.0, 0.0))
    assert not FOLDS["delay_corrected"](local, update, reference).any()
    assert not FOLDS["blend"](local, update, alpha=0.5).any()


def test_lossless_codec_keeps_denormals_and_differences_flush() -> None:
    values = np.full(9, TINY)
    base = np.zeros(9, np.float32)
    assert CODECS["f32"].decode(CODECS["f32"].encode(values, None), None).tobytes() == values.tobytes()
    assert not CODECS["bf16"].encode(values, base).any()


def test_warm_up_compiles_the_rare_path_so_that_no_merge_waits_for_it() -> None:
    with mock.patch.object(kernels, "_sum_geometry_float64", wraps=kernels._sum_geometry_float64) as rare_path:
        warm_up()
    assert rare_path.called
