"""No codec or merge takes a statistic beyond the values that learners have computed."""

import numpy as np
import pytest

from workbench.algorithms import codecs
from workbench.algorithms.context import EncodeContext, TensorContext
from workbench.algorithms.custom_parts import RuleFailed
from workbench.algorithms.fragments import Fragmentation, TensorSpec
from workbench.algorithms.merging import MergeRow, MergeSettings
from workbench.algorithms.statistic_tensors import (
    describe_bypassed_parts,
    find_statistic_spans,
    undo_negative_variances,
)
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.config import from_toml, load, to_toml
from workbench.config.registry import complete, members

MEAN = TensorSpec("a_mean", (3,), "float32", "statistic")
KERNEL = TensorSpec("kernel", (8, 8), "float32", "matrix")
VARIANCE = TensorSpec("var", (5,), "float32", "statistic")
TENSORS = (MEAN, KERNEL, VARIANCE)
PARAMS = slice(3, 67)
LOSSY_CODECS = sorted(members("codecs").keys() - codecs.CODECS.keys())
CUSTOM = "clip@0123456789abcdef"


def round_trip(codec, tensors, values, base, memory=b""):
    """Return what a learner encodes, and what the syncer decodes."""
    layout = Fragmentation(tensors, (0,) * len(tensors), 1).layout(0)
    ctx = EncodeContext(layout.names, layout.shapes, layout.kinds, fragment=0, seed=0)
    codec = complete("codecs", "codec", codec)
    encoded = codecs.encode_contribution(0, values, base, codec, memory, ctx, find_statistic_spans(layout))
    return encoded, codecs.decode(0, encoded.payload, base, codec, ctx)


@pytest.mark.parametrize("codec", LOSSY_CODECS)
def test_statistics_arrive_exactly_and_params_as_without_them(codec):
    memory = b""
    for seed in range(2):  # the second payload has the residual of the first
        values, base = np.random.default_rng(seed).standard_normal((2, 72), np.float32)
        encoded, decoded = round_trip(codec, TENSORS, values, base, memory)
        alone, decoded_alone = round_trip(codec, (KERNEL,), values[PARAMS], base[PARAMS], memory)
        memory = encoded.memory

        np.testing.assert_array_equal(decoded, np.concatenate([values[:3], decoded_alone, values[-5:]]))
        assert (encoded.memory, encoded.error) == (alone.memory, alone.error)
        assert encoded.payload.size == alone.payload.size + 4 * 8 + 1


def test_a_fragment_of_statistics_alone_needs_no_codec():
    values = np.array([0.5, np.nan, np.inf, 1e-9, 3], np.float32)
    _, decoded = round_trip("topk", (VARIANCE,), values, np.ones(5, np.float32))
    np.testing.assert_array_equal(decoded, values)


@pytest.mark.parametrize("size", [1, 20, 22])
def test_a_payload_with_another_number_of_statistics_is_damaged(size):
    ctx = TensorContext(("var",), ((5,),), ("statistic",))
    with pytest.raises(RuleFailed):
        codecs.decode(0, np.full(size, 2, np.uint8), np.ones(5, np.float32), "topk(share=0.05)", ctx)


def test_bf16_leaves_a_statistic_between_its_base_and_its_value():
    base = np.full(5, 1.006, np.float32)
    values = np.array([1e-4, 1e-3, 0.5, 7.0, np.nan], np.float32)
    _, decoded = round_trip("bf16", (VARIANCE,), values, base)
    _, as_param = round_trip("bf16", (VARIANCE._replace(kind="vector"),), values, base)

    shares = ((base - decoded) / (base - values))[:-1]
    assert ((shares > 1 - 2**-7) & (shares <= 1)).all()
    assert np.isnan(decoded[-1])
    assert as_param[0] < 0


def descend(theta, gradient, *_):
    return theta - gradient, []


descend.takes_context = False


def merge_variances(rule, variances, is_guarded=True, **options):
    """Return the variance after a merge from 1, to which learners contribute these variances."""
    fragmentation = Fragmentation((KERNEL, VARIANCE), (0, 0), 1)
    arithmetic = SyncerArithmetic(fragmentation, [np.ones(69, np.float32)], **options)
    origin = 1.0 if options.get("inner_step") else 0.0  # with gradients, a learner sends the change
    rows = [MergeRow(m, np.full(69, variance - origin, np.float32), 1.0, 0) for m, variance in enumerate(variances)]
    merge = load(merge=rule, quorum=3).merge if callable(rule) else complete("aggregators", "merge", rule)
    settings = MergeSettings(merge=merge, progress=[(0, 0.0), (1, 0.0)], guards_statistics=is_guarded)
    arithmetic.merge(0, 1, rows, settings)
    arithmetic.commit(0, 1)
    return float(arithmetic.theta(0)[-1])


@pytest.mark.parametrize("inner_step", [None, descend], ids=["params", "gradients"])
@pytest.mark.parametrize("rule", sorted(members("aggregators")))
def test_a_rule_gives_the_mean_and_a_robust_one_the_median(rule, inner_step):
    is_robust = rule in ("median", "trimmed_mean", "geometric_median")
    merged = merge_variances(rule, [0.125, 0.25, 0.375, 0.5, 5.0], inner_step=inner_step)
    assert merged == pytest.approx(0.375 if is_robust else 1.25)


def undeclared(v, w):
    return np.median(v, axis=0)


def averaging(v, w, *, averages_statistics=True):
    return w @ v


@pytest.mark.parametrize("inner_step", [None, descend], ids=["params", "gradients"])
@pytest.mark.parametrize(
    ("rule", "variances", "guarded", "as_stored"),
    [
        (undeclared, [0.25, 0.5, 8.25], 0.5, 3.0),
        (undeclared, [0.5, 8.5], 4.5, 4.5),
        (averaging, [0.25, 0.5, 8.25], 3.0, 3.0),
        ("mean", [0.5, -5.0], 0.75, -2.25),
        ("median", [0.5, -5.0, -4.0], 1.0, -4.0),
        (undeclared, [-5.0], 1.0, -5.0),
    ],
)
def test_a_custom_rule_gives_the_median_and_no_variance_is_negative(rule, variances, guarded, as_stored, inner_step):
    merged = [merge_variances(rule, variances, is_guarded, inner_step=inner_step) for is_guarded in (True, False)]
    assert merged == pytest.approx([guarded, as_stored])


@pytest.mark.parametrize(
    ("name", "value"), [("norm.running_var", 1), ("norm.mean", -1), ("log_var", -1), ("write:norm.var", -1)]
)
def test_only_a_variance_is_kept_from_being_negative(name, value):
    layout = Fragmentation((VARIANCE._replace(name=name),), (0,), 1).layout(0)
    ones = np.ones(5, np.float32)
    assert undo_negative_variances(layout, -ones, ones, is_change=False).tolist() == [value] * 5


def test_an_older_run_keeps_the_mean_under_a_robust_rule():
    assert merge_variances("median", [0.125, 0.25, 0.375, 0.5, -5.0], protects_statistics=False) == pytest.approx(-0.75)


@pytest.mark.parametrize(
    ("values", "warned_numerics"),
    [
        ({"merge": "rda", "correct": "mixing", "codec": "f32"}, []),
        ({"merge": "median"}, [5]),
        ({"codec": "int4"}, [5]),
        ({"merge": CUSTOM}, [5]),
        ({"correct": CUSTOM}, [5, 6]),
        ({"codec": CUSTOM}, [5, 6]),
    ],
)
def test_a_part_that_does_not_protect_statistics_is_named(values, warned_numerics):
    assert [numerics for numerics in (5, 6) if describe_bypassed_parts(values, TENSORS, numerics)] == warned_numerics
    assert describe_bypassed_parts(values, [KERNEL], 5) is None


def test_a_new_script_protects_its_statistics_and_a_stored_one_keeps_its_revision():
    new = load().set(script=["python", "train.py"])
    stored = from_toml(to_toml(new).replace("numerics = 6", "numerics = 2"))
    assert [config.model.numerics for config in (new, stored, stored.set(quorum=2))] == [6, 2, 2]
