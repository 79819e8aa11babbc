"""Exact properties of the chunked top-k codecs and of the mean over senders."""

import math

import numpy as np
import pytest

from workbench.algorithms.aggregators.nonzero_mean import nonzero_mean
from workbench.algorithms.codecs.chunk_topk import chunk_topk
from workbench.algorithms.codecs.dct_topk import dct_topk
from workbench.algorithms.codecs.scaled_topk import scaled_topk
from workbench.algorithms.context import TensorContext
from workbench.config import ConfigError, RunConfig

SHAPES = ((128, 64), (2, 6, 10), (67,), (3, 131), ())
CONTEXT = TensorContext(tuple("abcde"), SHAPES, ("matrix",) * 5)
SIZE = sum(map(math.prod, SHAPES))
INPUTS = np.random.default_rng(0).normal(size=(6, SIZE)).astype(np.float32)
CODECS = [dct_topk, lambda **options: chunk_topk(bits=32, **options)]


def sent(codec, v, residual=None, ctx=CONTEXT):
    encode, decode, _ = codec
    data, residual = encode(v.copy(), residual, ctx)
    return decode(np.frombuffer(data, np.uint8), v.size, ctx), residual, len(data)


@pytest.mark.parametrize("codec", CODECS)
def test_with_all_coefficients_nothing_is_left(codec):
    decoded, residual, _ = sent(codec(k=4096), INPUTS[0])
    assert decoded == pytest.approx(INPUTS[0], abs=1e-6) and np.abs(residual).max() < 1e-6


@pytest.mark.parametrize("codec", CODECS)
def test_the_residual_is_orthogonal_and_contracts(codec):
    decoded, residual, _ = sent(codec(k=32), INPUTS[0])
    assert abs(decoded @ residual) < 1e-3
    assert residual @ residual <= (1 - 32 / 4096) * INPUTS[0] @ INPUTS[0]


@pytest.mark.parametrize("codec", [*CODECS, chunk_topk, scaled_topk])
def test_without_decay_the_sum_telescopes(codec):
    total = 0.0
    residual = None
    for v in INPUTS:
        decoded, residual, _ = sent(codec(k=5, decay=1.0), v, residual)
        total += decoded
    assert total + residual == pytest.approx(INPUTS.sum(axis=0), abs=1e-5)


def test_the_top_64_in_2_bits_take_0_22_bits_a_parameter():
    square = TensorContext(("w",), ((256, 256),), ("matrix",))
    nbytes = sent(chunk_topk(), np.random.default_rng(1).normal(size=256**2).astype(np.float32), ctx=square)[2]
    assert nbytes == 16 * 64 * (12 + 2) // 8 + 16
    assert 8 * nbytes / 256**2 == pytest.approx(0.22, abs=0.005)


def test_a_smaller_chunk_sends_its_share_of_k_and_at_least_one_value():
    decoded = CONTEXT.unflatten(sent(scaled_topk(k=128), INPUTS[0])[0])
    # chunks: 2 of 64 x 64; 1 of 12 x 10; 67 of 1 x 1; 131 of 3 x 1; 1 of 1 x 1
    assert [np.count_nonzero(tensor) for tensor in decoded.values()] == [256, 4, 67, 131, 1]


def test_an_element_is_averaged_over_those_that_sent_it_by_their_weights():
    v = np.float32([[4, 0, 1, 0], [0, -2, 5, 0]])
    assert nonzero_mean(v, np.float32([0.75, 0.25]), None).tolist() == [4, -2, 2, 0]


def test_a_cut_payload_is_refused():
    encode, decode, _ = chunk_topk()
    with pytest.raises(ValueError, match="too short"):
        decode(np.frombuffer(encode(INPUTS[0], None, CONTEXT)[0][:-1], np.uint8), SIZE, CONTEXT)


def test_the_merge_rule_must_cut_as_the_codec_does():
    with pytest.raises(ConfigError) as error:
        RunConfig().set(method="demo").set({"codec.chunk": 32})
    assert (error.value.code, error.value.key) == ("conflict", "merge")
