"""Conformance of the merge rules: one table of what each promises, one battery over all."""

from collections.abc import Callable
from typing import Any, NamedTuple

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.extra import numpy as hnp
from scipy import optimize

from tests.algorithms import oracle
from tests.algorithms.merge_helpers import combine, delta_of, random_differences
from workbench.algorithms.aggregators import AGGREGATORS
from workbench.config.keys import CHOICES


def none(learners: int) -> int:
    return 0


def below_half(learners: int) -> int:
    return (learners - 1) // 2


def quarter(learners: int) -> int:
    return max(1, learners // 4)


class Promise(NamedTuple):
    translation: bool
    rotation: bool
    norm: float
    """Largest norm of the result, over the largest of a contribution; 0: exactly the weighted mean of the norms."""
    bears: Callable[[int], int]
    """Number of learners that may send anything, of so many."""


PROMISES = {
    "mean": Promise(translation=True, rotation=True, norm=1, bears=none),
    "rda": Promise(translation=False, rotation=True, norm=0, bears=none),
    "median": Promise(translation=True, rotation=False, norm=2**0.5, bears=below_half),
    "trimmed_mean": Promise(translation=True, rotation=False, norm=2, bears=quarter),
    "geometric_median": Promise(translation=True, rotation=True, norm=1, bears=below_half),
}
RULES = sorted(PROMISES)
COMPILED = ["mean", "rda"]
SAME = {"rda_all": "rda", "rda_embedding": "mean", "rda_rows": "rda"}
"""Rules that merge a single row of a matrix as another one does."""
BY_FORMULA = [rule for rule in RULES if rule != "geometric_median"]
SIZES = (1, 2, 63, 511, 512, 513, 1500)

NUMBERS = st.one_of(st.just(0.0), st.floats(2**-10, 1e3, width=32), st.floats(-1e3, -(2**-10), width=32))
DIFFERENCES = hnp.arrays(np.float32, st.tuples(st.integers(1, 6), st.integers(1, 12)), elements=NUMBERS)
WEIGHTS = st.lists(st.floats(0.01, 1e9), min_size=6, max_size=6)


def test_every_merge_rule_of_the_config_has_declared_properties() -> None:
    by_chunks = {"sender_mean", "nonzero_mean", "layerwise"}  # checked against numpy in tests/virtual
    assert set(PROMISES) == set(oracle.AGGREGATORS) == set(CHOICES["merge"]) - set(SAME) - by_chunks
    assert set(AGGREGATORS) == {*COMPILED, *SAME}


@pytest.mark.parametrize("rule", SAME)
def test_a_rule_for_other_tensors_is_the_same_on_a_row(rule: str) -> None:
    v = random_differences(2, 4, 700)
    w = np.arange(1.0, 5.0)
    assert np.array_equal(delta_of(rule, v, w), delta_of(SAME[rule], v, w))


def size_of_terms(v: np.ndarray, w: Any) -> np.ndarray:
    """Return sum w |v| / sum w for each element, (n,): the scale of its rounding errors."""
    w = np.asarray(w, np.float64) / np.sum(w)
    return (w[:, None] * np.abs(np.asarray(v, np.float64))).sum(0)


@pytest.mark.parametrize("rule", RULES)
@pytest.mark.parametrize("size", SIZES)
def test_one_input_gives_identity(rule: str, size: int) -> None:
    v = random_differences(size, 1, size)
    assert np.array_equal(delta_of(rule, v, [3.7]), v[0])


@pytest.mark.parametrize("rule", RULES)
@given(v=DIFFERENCES, w=WEIGHTS)
def test_mean_of_equals_is_that_value(rule: str, v: np.ndarray, w: Any) -> None:
    same = np.repeat(v[:1], len(v), axis=0)
    assert oracle.ulps(delta_of(rule, same, w[: len(v)]), v[0], np.abs(v[0]).max()) <= 8


@pytest.mark.parametrize("rule", BY_FORMULA)
@pytest.mark.parametrize("learners", range(1, 10))
@pytest.mark.parametrize("size", SIZES)
def test_oracle_against_compiled_form(rule: str, learners: int, size: int) -> None:
    v = random_differences(100 * learners + size, learners, size)
    w = np.random.default_rng(size).uniform(0.1, 10, learners)
    expected = oracle.AGGREGATORS[rule](v, w)
    scale = np.maximum(size_of_terms(v, w), np.abs(expected).max() if rule == "rda" else 0)
    assert oracle.ulps(delta_of(rule, v, w), expected, scale) <= 4


@pytest.mark.parametrize("seed", range(4))
def test_no_point_is_nearer_to_all_than_the_geometric_median(seed: int) -> None:
    v = random_differences(seed, 3 + 2 * seed, 6)
    median = delta_of("geometric_median", v, np.ones(len(v)))
    best = optimize.minimize(lambda z: oracle.distances(v, z), v.mean(0), method="Powell", tol=1e-9)
    assert oracle.distances(v, median) <= best.fun * (1 + 1e-6)


@pytest.mark.parametrize("rule", COMPILED)
@given(v=DIFFERENCES, w=WEIGHTS)
def test_oracle_against_compiled_form_on_any_input(rule: str, v: np.ndarray, w: Any) -> None:
    w = np.array(w[: len(v)])
    if rule == "rda" and cancelled(v, w):
        return
    expected = oracle.AGGREGATORS[rule](v, w)
    delta, geometry = combine(rule, v, w)
    assert oracle.ulps(delta, expected, np.maximum(size_of_terms(v, w).max(), np.abs(expected).max())) <= 4 * (
        1 / direction_length(v, w) if rule == "rda" else 1
    )
    assert geometry.squares == pytest.approx((v.astype(np.float64) ** 2).sum(1), rel=1e-5)
    assert np.sqrt(geometry.merged) == pytest.approx(
        np.linalg.norm(expected), rel=1e-4, abs=1e-5 * float(np.abs(v).max())
    )


def direction_length(v: np.ndarray, w: Any) -> float:
    """Length of the mean direction, by which RDA's rounding errors are divided."""
    v = v.astype(np.float64)
    norms = np.linalg.norm(v, axis=1)
    phi = np.divide(v, norms[:, None], out=np.zeros_like(v), where=norms[:, None] > 0)
    return np.linalg.norm((w[:, None] * phi).sum(0)) / w.sum()


def cancelled(v: np.ndarray, w: Any) -> bool:
    """Directions cancel, or so nearly that rounding decides whether RDA takes the direct average."""
    return direction_length(v, w) < 1e-4


@pytest.mark.parametrize("rule", RULES)
def test_order_of_learners_matters_in_rounding_only(rule: str) -> None:
    v = random_differences(5, 7, 700)
    w = np.arange(1.0, 8.0)
    order = np.random.default_rng(1).permutation(7)
    delta = delta_of(rule, v, w)
    other = delta_of(rule, v[order], w[order])
    assert oracle.ulps(delta, other, np.abs(delta).max()) <= 4


@pytest.mark.parametrize("rule", RULES)
@given(power=st.integers(-30, 30), factor=st.floats(0.01, 100))
@settings(max_examples=30)
def test_merge_ignores_weight_scale_and_follows_input_scale(rule: str, power: int, factor: float) -> None:
    v = random_differences(6, 4, 600)
    w = np.array([1.0, 2.0, 3.0, 4.5])
    plain = delta_of(rule, v, w)
    assert np.array_equal(delta_of(rule, v, w * 2.0**power), plain)
    assert oracle.ulps(delta_of(rule, v, w * factor), plain, np.abs(plain).max()) <= 4
    assert (
        oracle.ulps(delta_of(rule, v * np.float32(2.0**power), w), plain * 2.0**power, np.abs(plain).max() * 2.0**power)
        <= 4
    )


@pytest.mark.parametrize("rule", RULES)
def test_translation_equivariance_is_as_declared(rule: str) -> None:
    v = random_differences(7, 5, 600)
    w = np.arange(1.0, 6.0)
    shift = random_differences(8, 1, 600)[0]
    moved = delta_of(rule, v + shift, w)
    plain = delta_of(rule, v, w)
    follows = oracle.ulps(moved, plain + shift, np.abs(v).max()) <= 16
    assert follows == PROMISES[rule].translation


@pytest.mark.parametrize("rule", RULES)
def test_rotation_equivariance_is_as_declared(rule: str) -> None:
    v = random_differences(9, 5, 40)
    w = np.arange(1.0, 6.0)
    rotation = np.linalg.qr(np.random.default_rng(10).standard_normal((40, 40)))[0]
    turned = delta_of(rule, v @ rotation, w)
    plain = delta_of(rule, v, w)
    follows = oracle.ulps(turned, plain @ rotation, np.abs(v).max()) <= 16
    assert follows == PROMISES[rule].rotation


@pytest.mark.parametrize("rule", RULES)
@given(v=DIFFERENCES, w=WEIGHTS)
def test_norm_of_the_result(rule: str, v: np.ndarray, w: Any) -> None:
    w = np.array(w[: len(v)])
    if rule == "rda" and cancelled(v, w):
        return
    norm = np.linalg.norm(delta_of(rule, v, w).astype(np.float64))
    norms = np.linalg.norm(v.astype(np.float64), axis=1)
    if not PROMISES[rule].norm:
        assert norm == pytest.approx((w * norms).sum() / w.sum(), rel=2e-6)
    else:
        assert norm <= PROMISES[rule].norm * norms.max() * (1 + 1e-6)


@pytest.mark.parametrize("rule", RULES)
@pytest.mark.parametrize("learners", [3, 8])
@pytest.mark.parametrize("size", [1e3, 1e6, 1e9])
def test_breakdown_point(rule: str, learners: int, size: int) -> None:
    """As many outliers as it bears leave the result bounded; one more moves it as far as the outliers like."""
    borne = PROMISES[rule].bears(learners)
    v = random_differences(11, learners, 200)
    w = np.ones(learners)
    honest = np.linalg.norm(v, axis=1).max()
    v[:borne] = np.float32(size / np.sqrt(200))
    assert np.linalg.norm(delta_of(rule, v, w)) <= 2 * honest
    v[borne] = np.float32(size / np.sqrt(200))
    assert np.linalg.norm(delta_of(rule, v, w)) > size / learners / 2


@pytest.mark.parametrize("rule", RULES)
@pytest.mark.parametrize("learners", [1, 2, 5])
def test_zero_gives_zero(rule: str, learners: int) -> None:
    assert not delta_of(rule, np.zeros((learners, 700)), np.ones(learners)).any()
    if rule in COMPILED:
        geometry = combine(rule, np.zeros((learners, 700)), np.ones(learners))[1]
        assert geometry.merged == geometry.average == 0.0


@pytest.mark.parametrize("rule", RULES)
def test_one_zero_difference_counts(rule: str) -> None:
    v = np.array([[3.0, 4.0], [0.0, 0.0]], np.float32)
    assert delta_of(rule, v, [1.0, 1.0]) == pytest.approx([1.5, 2.0])


@pytest.mark.parametrize("rule", RULES)
@pytest.mark.parametrize("size", SIZES)
def test_type_and_shape_are_kept_and_repetition_gives_the_same_bits(rule: str, size: int) -> None:
    v = random_differences(12, 6, size)
    w = np.arange(1.0, 7.0)
    first = delta_of(rule, v, w)
    again = delta_of(rule, v, w)
    assert first.dtype == np.float32 and first.shape == (size,)
    assert first.tobytes() == again.tobytes()


@pytest.mark.parametrize("rule", RULES)
@pytest.mark.parametrize("power", [-100, -75, 0, 60, 75, 100, 120, 124])
def test_any_range_of_lengths(rule: str, power: int) -> None:
    """Squares of these leave float32 on both sides, and the directions' coefficients on the upper one."""
    v = random_differences(13, 5, 700)
    w = np.arange(1.0, 6.0)
    scaled = delta_of(rule, v * np.float32(2.0**power), w)
    plain = delta_of(rule, v, w)
    assert oracle.ulps(scaled * 2.0**-power, plain, np.abs(plain).max()) <= 4


@pytest.mark.parametrize("rule", COMPILED)
@pytest.mark.parametrize("power", [-100, -75, 0, 60, 75, 100, 120, 124])
def test_norms_and_cosines_of_any_range_of_lengths(rule: str, power: int) -> None:
    v = random_differences(13, 5, 700)
    w = np.arange(1.0, 6.0)
    scaled = combine(rule, v * np.float32(2.0**power), w)
    plain = combine(rule, v, w)
    assert scaled[1].squares == pytest.approx(plain[1].squares * 4.0**power, rel=1e-6)
    assert scaled[1].dots == pytest.approx(plain[1].dots * 4.0**power, rel=1e-3)


@pytest.mark.parametrize(
    ("v", "w", "rda", "mean"),
    [
        ([[2, 0], [0, 2]], [1, 1], [1.41421, 1.41421], [1, 1]),
        ([[2, 0], [0, 2]], [3, 1], [1.89737, 0.63246], [1.5, 0.5]),
        ([[3, 4], [1, 0]], [1, 1], [2.68328, 1.34164], [2, 2]),
        ([[1, 2], [2, 4]], [1, 1], [1.5, 3.0], [1.5, 3.0]),
        ([[1, 2], [-1, -2]], [1, 1], [0, 0], [0, 0]),
    ],
)
def test_mean_and_rda_match_published_vectors(v: np.ndarray, w: Any, rda: list[float], mean: list[float]) -> None:
    assert combine("mean", v, w)[0] == pytest.approx(mean, abs=1e-5)
    assert combine("rda", v, w)[0] == pytest.approx(rda, abs=1e-5)


@pytest.mark.parametrize(("learners", "direct"), [(2, 0.708), (4, 0.497), (8, 0.354), (16, 0.250)])
def test_norms_of_random_unit_vectors(learners: int, direct: float) -> None:
    v = np.random.default_rng(learners).standard_normal((learners, 100_000))
    v /= np.linalg.norm(v, axis=1)[:, None]
    assert np.linalg.norm(combine("mean", v, np.ones(learners))[0]) == pytest.approx(direct, abs=0.004)
    delta, geometry = combine("rda", v, np.ones(learners))
    assert np.linalg.norm(delta) == pytest.approx(1.0, abs=1e-6)
    assert geometry.resultant == pytest.approx(direct, abs=0.004)


def test_noise_between_opposite_directions_is_magnified_and_the_resultant_tells() -> None:
    v = random_differences(3, 1, 5000)[0]
    noise = np.float32(1e-5) * random_differences(4, 1, 5000)[0]
    pair = np.stack([v, -v + noise])
    delta, geometry = combine("rda", pair, [1.0, 1.0])
    norm = np.linalg.norm(v)
    assert np.linalg.norm(delta) == pytest.approx(norm, rel=1e-4)
    assert geometry.resultant == pytest.approx(direction_length(pair, np.ones(2)), rel=0.05)
    assert geometry.resultant < 2e-5
    assert np.linalg.norm(combine("mean", pair, [1.0, 1.0])[0]) < 2e-5 * norm


def test_a_rule_without_directions_has_no_resultant() -> None:
    assert np.isnan(combine("mean", random_differences(1, 3, 10), np.ones(3))[1].resultant)
    assert np.isnan(combine("rda", random_differences(1, 1, 10), np.ones(1))[1].resultant)


def test_opposite_directions_take_the_direct_average() -> None:
    v = np.array([[1.0, 2.0, 0.0], [-3.0, -6.0, 0.0]], np.float32)
    assert combine("rda", v, [2.0, 2.0])[0] == pytest.approx([-1.0, -2.0, 0.0])


@pytest.mark.parametrize("rule", [rule for rule in RULES if not PROMISES[rule].bears(3)])
def test_values_that_are_not_finite_do_not_hide(rule: str) -> None:
    v = random_differences(14, 3, 600)
    v[1, 5] = np.nan
    assert not np.isfinite(delta_of(rule, v, [1.0, 1.0, 1.0])).all()
