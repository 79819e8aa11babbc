"""The contract of a merge rule, for every member: a file in ``aggregators`` is tested by being there."""

from __future__ import annotations

from types import SimpleNamespace

import numpy as np
import pytest

from tests.algorithms.merge_helpers import advance, random_differences, syncer
from workbench.algorithms import custom_parts
from workbench.algorithms.context import TensorContext
from workbench.algorithms.custom_parts import merge_rule
from workbench.algorithms.syncer_arithmetic import MergeSettings
from workbench.config.keys import CHOICES
from workbench.config.registry import PartSpec, function_of, members

RULES = members("aggregators")
V = random_differences(3, 4, 700)
W = np.array([0.1, 0.2, 0.3, 0.4], np.float32)


def apply_rule(part, v, w, memory):
    """Apply a rule to a fragment that is one vector, with bases of zeros."""
    tensors = TensorContext(("vector",), (v.shape[1:],), ("vector",))
    ctx = SimpleNamespace(shapes=tensors.shapes, unflatten=tensors.unflatten, bases=tuple(np.zeros_like(v)))
    vars(ctx).update(kinds=tensors.kinds, layers=(-1,), learners=np.arange(len(v)), progress=np.ones(len(v)))
    return custom_parts.apply_rule(part, v, w, memory, ctx)


def test_each_file_is_a_choice() -> None:
    assert tuple(RULES) == CHOICES["merge"] and {"mean", "rda"} <= set(RULES)


@pytest.mark.parametrize("name", RULES)
def test_merge_rule_meets_the_contract(name: str) -> None:
    part = PartSpec(name, RULES[name])
    merge_rule(function_of("aggregators", part))
    before = V.copy()
    delta, memory = apply_rule(part, V, W, b"")
    assert delta.shape == (700,) and delta.dtype == np.float32 and np.array_equal(V, before)
    assert np.array_equal(apply_rule(part, V, W, b"")[0], delta), "the same bits each time"
    again, _ = apply_rule(part, V, W, memory)
    assert np.isfinite(again).all()
    assert np.allclose(apply_rule(part, V[::-1].copy(), W[::-1].copy(), b"")[0], delta, atol=1e-5)
    assert not apply_rule(part, np.zeros((3, 5), np.float32), np.full(3, 1 / 3, np.float32), b"")[0].any()
    assert np.allclose(apply_rule(part, V[:1], np.ones(1, np.float32), b"")[0], V[0], atol=1e-5)


@pytest.mark.parametrize("name", RULES)
def test_the_function_gives_what_the_engine_merges(name: str) -> None:
    settings = MergeSettings(str(PartSpec(name, RULES[name])), "sgd", 1.0, 0.0)
    arithmetic = syncer([np.zeros(700, np.float32)])
    advance(arithmetic, 0, list(-V), W.tolist(), settings)
    delta, _ = apply_rule(PartSpec(name, RULES[name]), V, W, b"")
    assert np.array_equal(arithmetic.theta(0), -delta)
