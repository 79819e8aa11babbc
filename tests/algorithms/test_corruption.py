import numpy as np
import pytest

from workbench.algorithms.codecs import CODECS
from workbench.algorithms.corruption import AFTER_CODEC, BEFORE_CODEC, Corruption, corrupt_payload, corrupt_values
from workbench.algorithms.digest import digest
from workbench.algorithms.jit import flush_to_zero

SIZE = 1001
RNG = np.random.default_rng(3)
BASE = RNG.standard_normal(SIZE, np.float32)
UPDATE = 0.01 * RNG.standard_normal(SIZE, np.float32)
VALUES = BASE + UPDATE


@pytest.mark.parametrize("kind", [*BEFORE_CODEC, *AFTER_CODEC])
def test_corruption_changes_the_output_and_not_the_input(kind: str) -> None:
    given = VALUES.copy()
    base = BASE.copy()
    poison = Corruption(kind, 3.0, 5)
    values = corrupt_values(given, base, poison)
    payload = CODECS["f32"].encode(values, base)
    sent = corrupt_payload(payload, poison)
    assert np.array_equal(given, VALUES) and np.array_equal(base, BASE)
    assert (values is given) == (kind in AFTER_CODEC)
    assert (sent is payload) == (kind in BEFORE_CODEC)
    assert sent.tobytes() != VALUES.tobytes()
    again = corrupt_payload(CODECS["f32"].encode(corrupt_values(given, base, poison), base), poison)
    assert digest(again) == digest(sent)


@pytest.mark.parametrize(("kind", "is_it"), [("nan", np.isnan), ("inf", np.isinf)])
def test_corruption_makes_one_value_nonfinite(kind: str, is_it: np.ufunc) -> None:
    bad = corrupt_values(VALUES, BASE, Corruption(kind))
    assert is_it(bad).sum() == 1
    assert np.array_equal(bad[~is_it(bad)], VALUES[~is_it(bad)])


@pytest.mark.parametrize(("poison", "factor"), [(Corruption("scale", 10.0), 10.0), (Corruption("flip", 7.0), -1.0)])
def test_the_update_is_scaled_and_not_the_parameters(poison: Corruption, factor: float) -> None:
    sent = corrupt_values(VALUES, BASE, poison) - BASE
    np.testing.assert_allclose(sent, factor * (VALUES - BASE), rtol=1e-4, atol=3e-7)


def test_a_random_update_has_the_norm_and_not_the_direction() -> None:
    sent = corrupt_values(VALUES, BASE, Corruption("random", seed=4)) - BASE
    assert np.linalg.norm(sent) == pytest.approx(np.linalg.norm(UPDATE), rel=1e-3)
    assert abs(sent @ UPDATE) < 0.15 * np.linalg.norm(UPDATE) ** 2
    other = corrupt_values(VALUES, BASE, Corruption("random", seed=5)) - BASE
    assert not np.array_equal(sent, other)


def test_no_update_stays_none() -> None:
    for kind in ("scale", "flip", "random"):
        assert np.array_equal(corrupt_values(BASE, BASE, Corruption(kind, 3.0, 1)), BASE)


def test_without_a_base_the_values_are_the_update() -> None:
    np.testing.assert_array_equal(corrupt_values(VALUES, None, Corruption("flip")), -VALUES)


def test_corrupt_bytes_differ_and_a_wrong_shape_lacks_an_element() -> None:
    for codec in ("f32", "bf16"):
        payload = CODECS[codec].encode(VALUES, BASE)
        bad = corrupt_payload(payload, Corruption("corrupt", seed=9))
        assert bad.shape == payload.shape and bad.dtype == payload.dtype
        assert 1 <= (bad.view(np.uint8) != payload.view(np.uint8)).sum() <= payload.nbytes // 1000 + 1
        short = corrupt_payload(payload, Corruption("shape"))
        assert np.array_equal(short, payload[:-1])


def test_bits_do_not_depend_on_the_mode_of_the_thread() -> None:
    tiny = np.full(SIZE, 3e-39, np.float32)
    for poison in (Corruption("scale", 0.5), Corruption("flip"), Corruption("random", seed=1)):
        plain = corrupt_values(tiny, np.zeros_like(tiny), poison)
        with flush_to_zero():
            flushed = corrupt_values(tiny, np.zeros_like(tiny), poison)
        assert digest(plain) == digest(flushed)


def test_an_unknown_kind_is_refused() -> None:
    with pytest.raises(ValueError, match=r"'venom'.*nan, inf"):
        corrupt_values(VALUES, BASE, Corruption("venom"))
