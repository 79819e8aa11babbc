"""`wb.report_weights`, and the weights that the built-in robust rules report."""

import inspect

import jax
import jax.numpy as jnp
import numpy as np
import pytest

import workbench as wb
from workbench.algorithms import rank_weights
from workbench.algorithms.aggregators.median import median
from workbench.algorithms.custom_parts import RuleFailed, apply_rule
from workbench.algorithms.fragments import Fragmentation, TensorSpec
from workbench.algorithms.merging import MergeRow, MergeSettings
from workbench.algorithms.rule_weights import WeightCollector
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.config.registry import read_part

W = np.array([0.5, 0.25, 0.25])
V = np.array([[1, 2], [3, 4], [5, 9]], np.float32)


def merge(v=V, w=W, **parts):
    """Merge the outer gradients v (learner, n) as the syncer does."""
    config = wb.RunConfig(quorum=3, **parts)
    size = v.shape[1]
    fragmentation = Fragmentation((TensorSpec("a", (size,), "float32", "vector"),), (0,), fragments=1)
    arithmetic = SyncerArithmetic(fragmentation, initial=[np.zeros(size, np.float32)])
    rows = [MergeRow(learner, -v[learner], float(w[learner]), base_version=0) for learner in range(len(v))]
    return arithmetic.merge(0, 1, rows, MergeSettings(merge=config.merge, outer=config.outer))


def line_of_report(function):
    lines, first = inspect.getsourcelines(function)
    return first + max(index for index, line in enumerate(lines) if "report_weights" in line)


@pytest.mark.parametrize(
    ("reported", "recorded"),
    [
        ([3, 0, 1], [0.75, 0, 0.25]),
        ((0.1, 0.1, 0.0), [0.5, 0.5, 0]),
        (np.array([True, False, True]), [2 / 3, 0, 1 / 3]),
        ([False, True, True], [0, 0.5, 0.5]),
        ([0, 0, 0], [0, 0, 0]),
        ([1e308, 1e308, 0], [0.5, 0.5, 0]),
    ],
)
def test_weights_are_normalised_and_a_mask_keeps_the_shares(reported, recorded):
    with WeightCollector(W) as collector:
        wb.report_weights(reported)
    assert collector.weights.tolist() == pytest.approx(recorded)


@pytest.mark.parametrize(("dtype", "first"), [(jnp.bfloat16, 0.5), (jnp.int32, 0.5), (bool, 2 / 3)])
def test_a_jax_array_is_taken(dtype, first):
    with WeightCollector(W) as collector:
        wb.report_weights(jnp.array([1, 0, 1], dtype))
    assert collector.weights.tolist() == pytest.approx([first, 0, 1 - first])


@pytest.mark.parametrize(
    "weights",
    [
        [1, 1],
        [[1], [1], [1]],
        1.0,
        [1, -0.5, 1],
        [1, float("nan"), 1],
        [1, float("inf"), 1],
        [1, 1j, 1],
        [1, [1, 1], 1],
        {0: 1, 1: 1, 2: 1},
        "abc",
        None,
    ],
    ids=repr,
)
def test_bad_weights_name_the_rule_and_the_line(weights):
    def careless(v, w):
        wb.report_weights(weights)
        return w @ v

    with pytest.raises(RuleFailed, match=f"^careless, line {line_of_report(careless)}: ValueError: wb.report_weights"):
        merge(merge=careless)


def twice(v, w):
    wb.report_weights(w)
    wb.report_weights(w)
    return w @ v


@jax.jit
def jitted(v, w):
    wb.report_weights(np.ones(len(v)))
    return w @ v


@pytest.mark.parametrize("rule", [twice, jitted])
def test_a_report_that_could_mislead_fails_at_every_call(rule):
    for _ in range(2):
        with pytest.raises(RuleFailed, match=f"^{rule.__name__}, line {line_of_report(rule)}: ValueError"):
            merge(merge=rule)


def first_only(v, w):
    wb.report_weights(np.arange(len(v)) == 0)
    return v[0]


def test_a_call_by_hand_works_and_still_checks(caplog):
    assert first_only(V, W).tolist() == [1, 2]
    assert not caplog.records
    for bad in ([1, -1], np.ma.array([1, 1], mask=[0, 1])):
        with pytest.raises(ValueError, match="report_weights"):
            wb.report_weights(bad)


def test_a_row_of_weight_0_never_reaches_the_rule_and_is_recorded_with_0():
    assert merge(w=[0, 1, 1], merge=first_only).measures["rule_weights"] == [0, 1, 0]


def test_another_part_records_nothing_and_warns_once(caplog):
    def reporting_outer(theta, delta):
        wb.report_weights([1, 0, 0])
        return theta - delta

    for _ in range(2):
        assert "rule_weights" not in merge(merge="mean", outer=reporting_outer).measures
    (warning,) = caplog.messages
    assert warning.startswith(f"reporting_outer, line {line_of_report(reporting_outer)}:")


def test_a_built_in_rule_inside_a_custom_one_reports_nothing():
    def median_of_two(v, w):
        return median(v[:2], w[:2], None)

    assert "rule_weights" not in merge(merge=median_of_two).measures


@pytest.mark.parametrize("rule", ["median", "trimmed_mean", "geometric_median"])
@pytest.mark.parametrize("learners", [1, 2, 4, 5])
def test_reporting_changes_no_bit(rule, learners):
    v = np.random.default_rng(learners).normal(size=(learners, 300)).astype(np.float32)
    w = np.full(learners, 1 / learners, np.float32)
    silent, _state = apply_rule(read_part(rule), v, w, b"")
    with WeightCollector(w, is_built_in=True) as collector:
        reporting, _state = apply_rule(read_part(rule), v, w, b"")
    assert silent.tobytes() == reporting.tobytes()
    assert collector.weights.sum() == pytest.approx(1)
    if rule == "geometric_median":
        np.testing.assert_allclose(collector.weights @ v, reporting, atol=1e-6)


@pytest.mark.parametrize(
    ("rule", "learners", "ranks"), [("median", 5, [2]), ("median", 4, [1, 2]), ("trimmed_mean", 5, [1, 2, 3])]
)
def test_a_rule_of_ranks_reports_the_share_of_parameters_that_it_took(rule, learners, ranks):
    size = rank_weights.PIECE + 100
    order = np.random.default_rng(0).random((learners, size)).argsort(axis=0)
    v = order.astype(np.float32)  # each value is its own rank
    expected = np.isin(order, ranks).mean(axis=1) / len(ranks)
    assert merge(v, np.ones(learners), merge=rule).measures["rule_weights"] == pytest.approx(expected, rel=1e-6)


def test_ties_favour_nobody_and_agreement_does_not_hide_an_outlier():
    v = np.array([[1, 0, 2], [1, 0, 2], [1, 0, 2], [1, 0, 2], [50, 0, -50]], np.float32)
    assert merge(v, np.ones(5), merge="median").measures["rule_weights"] == pytest.approx([0.25] * 4 + [0])
    assert merge(0 * v, np.ones(5), merge="median").measures["rule_weights"] == pytest.approx([0.2] * 5)
