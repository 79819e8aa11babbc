"""Values that ``wb.log`` takes and refuses, eagerly and in traced code."""

import json

import jax
import jax.numpy as jnp
import numpy as np
import pytest

import workbench as wb
from workbench.algorithms.logged.collector import IN_TRANSFORMATION, LogCollector
from workbench.algorithms.logged.entries import NAMES_MAX, NUMBERS_MAX, LogChecker, average_entries, read_values
from workbench.algorithms.logged.traced import TracedCollector, split_outputs


def eager(**values):
    with LogCollector() as collector:
        wb.log(**values)
    return collector.entries


def traced(**values):
    def outputs():
        with TracedCollector([]) as collector:
            wb.log(**values)
        return collector.outputs()

    return split_outputs(jax.jit(outputs)())[1]


@pytest.mark.parametrize("entries_of", [eager, traced])
def test_values_survive_strict_json(entries_of):
    values = {"flag": True, "half": jnp.bfloat16(0.5), "odd": [[np.nan, -np.inf]], "by": {np.int64(3): 1, "a": np.inf}}
    entries = entries_of(**values, empty={})
    assert json.loads(json.dumps(entries, allow_nan=False)) == entries
    np.testing.assert_equal(read_values({"logged": entries}), values | {"half": 0.5})


BAD = ["1", None, 1j, [1, [2]], {1}, {"a": {"b": 1}}, {1.5: 1}, {"a": 1, "b": [1]}, np.ones(NUMBERS_MAX + 1), 10**400]


@pytest.mark.parametrize("entries_of", [eager, traced])
@pytest.mark.parametrize("value", BAD, ids=range(len(BAD)))
def test_a_bad_value_is_refused_alone(entries_of, value):
    entries = entries_of(bad=value, good=1)
    assert [entry["name"] for entry in entries if "refused" in entry] == ["bad"]
    assert read_values({"logged": entries}) == {"good": 1}


@pytest.mark.parametrize("name", ["", "a\nb", "\ud800", "x" * 201], ids=range(4))
def test_a_name_is_printable(name):
    [entry] = eager(**{name: 1})
    assert "refused" in entry and entry["name"].isprintable()


def test_each_trace_refuses_a_call_in_the_parts_own_jit():
    cached_refusals = []
    own = jax.jit(lambda x: wb.log(constant=1) or x)

    def outputs(x):
        with TracedCollector(cached_refusals) as collector:
            own(x)
        return collector.outputs()

    first = jax.eval_shape(outputs, 1.0)
    assert jax.eval_shape(lambda x: outputs(x), 1.0) == first
    with LogCollector() as collector:
        own(np.ones(2))
    assert [entry["refused"] for entry in split_outputs(first)[1] + collector.entries] == [IN_TRANSFORMATION] * 2


def test_a_run_keeps_shapes_and_limits_names():
    checker = LogChecker()
    assert len(checker.accept_entries(eager(x=[1, 2]) + eager(x=[3, 4]))) == 1
    assert not checker.accept_entries(eager(x=[1]) + eager(x={"a": [1, 2]}))
    assert len(checker.accept_entries(eager(by={"a": 1}) + eager(by={"b": 1}) + eager(by={"a": 2}))) == 2
    assert len(checker.accept_entries(eager(**dict.fromkeys(map(str, range(NAMES_MAX)), 1)))) == NAMES_MAX - 2
    assert len(checker.refusals) == 1


def test_a_mean_is_over_the_batches_that_have_a_key():
    entries = average_entries(eager(x=1, by={"a": 1, "b": 5}) + eager(x=2, by={"a": 3}))
    assert read_values({"logged": entries}) == {"x": 1.5, "by": {"a": 2, "b": 5}}
