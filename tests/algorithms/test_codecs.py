from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.extra import numpy as hnp

from tests.algorithms import oracle
from workbench.algorithms.codecs import CODECS, decode, encode, encode_contribution, load_codec
from workbench.algorithms.custom_parts import RuleFailed
from workbench.algorithms.packed_states import unpack
from workbench.config import ConfigError
from workbench.config.keys import CHOICES
from workbench.config.registry import custom_part

PLAIN = {"int8": 0.01, "int4": 0.16, "two_bit": 0.4, "one_bit": 0.65, "topk": 0.9}
"""Codecs that are plain functions, with the largest relative error on normal noise."""
VALUES = hnp.arrays(np.float32, 30, elements=st.floats(width=32))
SMALL = hnp.arrays(
    np.float32,
    30,
    elements=st.one_of(st.just(0.0), st.floats(2**-20, 10, width=32), st.floats(-10, -(2**-20), width=32)),
)


def test_codec_table_matches_the_config_choices() -> None:
    by_chunks = {"chunk_topk", "scaled_topk", "dct_topk"}  # checked in test_chunked_topk.py
    assert {*CODECS, *PLAIN, *by_chunks} == set(CHOICES["codec"])


@given(VALUES)
def test_f32_keeps_every_bit(values: Any) -> None:
    payload = encode(0, values, None, "f32")
    assert payload.tobytes() == values.tobytes()
    assert decode(0, payload.tobytes(), None, "f32").tobytes() == values.tobytes()


@given(SMALL)
def test_bf16_rounds_the_difference_to_nearest_even(difference: np.ndarray) -> None:
    payload = encode(0, -difference, np.zeros(30, np.float32), "bf16")
    coded = (payload.astype(np.uint32) << 16).view(np.float32)
    assert np.array_equal(coded, oracle.bf16(difference).astype(np.float32))
    assert np.all(np.abs(coded - difference) <= np.abs(difference) * 2.0**-8)


def test_bf16_keeps_parameters_exact_where_nothing_moved() -> None:
    base = np.random.default_rng(0).standard_normal(10_000).astype(np.float32)
    payload = encode(0, base, base, "bf16")
    assert not payload.any()
    assert decode(0, payload, base, "bf16").tobytes() == base.tobytes()


@pytest.mark.parametrize("drift", [1e-4, 1e-3, 1e-2])
def test_bf16_outer_gradients_are_right_to_a_fifth_of_a_percent(drift: float) -> None:
    """Parameters in bfloat16, which no codec may send, lose a hundred times more."""
    generator = np.random.default_rng(1)
    base = generator.uniform(0.5, 1.0, 100_000).astype(np.float32)
    theta = base - (drift * generator.standard_normal(100_000)).astype(np.float32)
    difference = base.astype(np.float64) - theta

    def error(values: Any) -> float:
        return np.linalg.norm(base.astype(np.float64) - values - difference) / np.linalg.norm(difference)

    sent = decode(0, encode(0, theta, base, "bf16"), base, "bf16")
    assert error(sent) < 0.0022
    assert error(oracle.bf16(theta)) > 20 * error(sent)


@pytest.mark.parametrize("special", [np.nan, np.inf, -np.inf])
def test_values_that_are_not_finite_stay_so(special: float) -> None:
    values = np.zeros(20, np.float32)
    base = np.ones(20, np.float32)
    values[3] = special
    for codec in CODECS:
        sent = decode(0, encode(0, values, base, codec), base, codec)
        assert list(np.flatnonzero(~np.isfinite(sent))) == [3]
    for codec in PLAIN:
        assert np.isnan(decode(0, encode(0, values, base, codec), base, codec)).any()


@pytest.mark.parametrize("codec", sorted(CODECS))
@pytest.mark.parametrize("size", [1, 31, 1000])
def test_payloads_are_copies_of_the_stated_size_and_repeat(codec: str, size: int) -> None:
    values, base = np.random.default_rng(2).standard_normal((2, size)).astype(np.float32)
    values.flags.writeable = base.flags.writeable = False
    payload = encode(0, values, base, codec)
    assert payload.nbytes == CODECS[codec].nbytes(size)
    assert not np.shares_memory(payload, values)
    assert payload.tobytes() == encode(0, values, base, codec).tobytes()
    first = decode(0, payload, base, codec)
    for form in (payload.tobytes(), memoryview(payload.tobytes()), bytearray(payload.tobytes())):
        assert decode(0, form, base, codec).tobytes() == first.tobytes()


@pytest.mark.parametrize("codec", sorted(CODECS))
@pytest.mark.parametrize("nbytes", [0, 3, 79, 81, 161])
def test_payloads_of_another_size_are_refused(codec: str, nbytes: int) -> None:
    with pytest.raises(ValueError, match=f"{nbytes} bytes came; expected {CODECS[codec].nbytes(40)}"):
        decode(0, bytes(nbytes), np.zeros(40, np.float32), codec)


def test_a_missing_base_and_an_unknown_codec_are_refused() -> None:
    values = np.zeros(4, np.float32)
    with pytest.raises(ValueError, match=r"bf16 .*base.*None"):
        encode(0, values, None, "bf16")
    with pytest.raises(ValueError, match="'int3' of fragment 5 is unknown; allowed: f32, bf16"):
        encode(5, values, None, "int3")


@pytest.mark.parametrize("codec", PLAIN)
@pytest.mark.parametrize("size", [1, 63, 1000])
def test_plain_codecs_are_short_and_say_what_they_lose(codec: str, size: int) -> None:
    values, base = np.random.default_rng(4).standard_normal((2, size)).astype(np.float32)
    made = encode_contribution(0, values, base, codec)
    assert made.payload.tobytes() == encode(0, values, base, codec).tobytes()
    sent = decode(0, made.payload.tobytes(), base, codec)
    lost = np.linalg.norm(sent.astype(float) - values) / np.linalg.norm(values.astype(float) - base)
    assert made.error == pytest.approx(lost, abs=1e-5)
    assert lost < PLAIN[codec]
    assert size < 1000 or made.payload.nbytes < (1.1 if codec == "int8" else 0.6) * size
    assert not np.any(decode(0, encode(0, base, base, codec), base, codec) - base)


@pytest.mark.parametrize("codec", ["topk(share=0.1)", "int8", "int4(feedback=True)", "two_bit", "one_bit"])
def test_error_feedback_loses_nothing_when_payloads_are_dropped(codec: str) -> None:
    """The sum of what has arrived and what the codec still holds is all that was trained and taken."""
    drawn = np.random.default_rng(5)
    base = np.zeros(400, np.float32)
    memory = b""
    arrived = np.zeros(400)
    trained = np.zeros(400)
    for turn in range(12):
        v = drawn.standard_normal(400).astype(np.float32)
        made = encode_contribution(0, -v, base, codec, memory)
        if turn % 3:  # every third one is dropped, with what its learner had trained
            memory = made.memory
            arrived -= decode(0, made.payload, base, codec)
            trained += v
    left = unpack(memory)[1]
    assert np.allclose(arrived + left, trained, atol=1e-4)
    assert np.linalg.norm(left) < 12 * np.linalg.norm(trained), "what is left does not grow without end"
    plain = f"{codec.partition('(')[0]}(feedback=False)"
    assert codec.startswith("topk") or not encode_contribution(0, -v, base, plain).memory


@pytest.mark.parametrize(("codec", "steps"), [("int8", 127), ("int4", 7)])
@given(v=SMALL, scale=st.sampled_from([1e-25, 1.0, 1e25]))
def test_whole_steps_are_off_by_half_a_step_at_most(codec: str, steps: int, v: Any, scale: float) -> None:
    v = v * np.float32(scale)
    sent = -decode(0, encode(0, -v, np.zeros(30, np.float32), codec), np.zeros(30, np.float32), codec)
    assert np.abs(sent.astype(np.float64) - v).max() <= np.abs(v).max() / steps * 0.5001


@given(v=SMALL)
def test_signs_have_a_shorter_error_than_nothing_and_two_bits_than_one(v: Any) -> None:
    zero = np.zeros(30, np.float32)
    one_bit, two = (
        np.linalg.norm(v + decode(0, encode(0, -v, zero, codec), zero, codec)) for codec in ("one_bit", "two_bit")
    )
    norm = np.linalg.norm(v.astype(np.float64))
    assert two <= one_bit + 1e-6 * norm and one_bit <= norm * (1 - 1 / 30) ** 0.5 + 1e-6 * norm


def whole(*, times: int = 2) -> Any:
    """Codec for whole numbers."""
    return (lambda v, state: np.left_shift(v, times).tobytes()), (lambda data, size: data.view(np.float32))


def test_a_codec_for_whole_numbers_is_refused_by_name_before_a_run() -> None:
    with pytest.raises(ConfigError, match=r"whole, line .*float32.*round"):
        load_codec(str(custom_part(whole)))
    load_codec(str(custom_part(too_long)))  # this one may do with other sizes


def to_half(v: Any, state: Any) -> Any:
    return v.astype(np.float16)


def from_half(data: Any, size: int) -> Any:
    return data.view(np.float16)


def test_a_pair_of_functions_is_a_codec() -> None:
    codec = str(custom_part((to_half, from_half)))
    values = np.linspace(-1, 1, 9, dtype=np.float32)
    sent = encode(0, values, np.zeros(9, np.float32), codec)
    assert sent.nbytes == 2 * 9 + 1 and np.allclose(decode(0, sent, np.zeros(9, np.float32), codec), values, atol=1e-3)


def too_long(*, times: int = 5) -> Any:
    return (lambda v, state: bytes(times * v.nbytes)), (lambda data, size: np.zeros(size))


def too_short(*, less: int = 1) -> Any:
    return (lambda v, state: v.tobytes()), (lambda data, size: np.frombuffer(data, np.float32)[less:])


def raising(*, at: int = 9) -> Any:
    return (lambda v, state: v[at : at + 1] / v.size + v[len(v)]), (lambda data, size: data)


@pytest.mark.parametrize(
    ("own", "message"),
    [(too_long, "returned 800 bytes for 40 parameters; its bound is 224"), (too_short, "shape"), (raising, "line")],
)
def test_a_codec_that_fails_is_named(own: Any, message: str) -> None:
    with pytest.raises(RuleFailed, match=f"{own.__name__}.*{message}"):
        encode(0, np.ones(40, np.float32), np.zeros(40, np.float32), str(custom_part(own)))


@pytest.mark.parametrize("payload", [b"", b"\x07", b"abc\x00"])
def test_a_damaged_payload_of_a_plain_codec_is_refused(payload: bytes) -> None:
    with pytest.raises(RuleFailed):
        decode(0, payload, np.zeros(40, np.float32), "int4")
