"""Rules of a merge that are plain functions: memory, and what they may not return."""

import contextlib
import sys
import time
from pathlib import Path
from typing import Any

import numpy as np
import optax
import pytest

from tests.algorithms.merge_helpers import advance, syncer, vectors
from workbench.algorithms import custom_parts, time_limit
from workbench.algorithms.custom_parts import RuleFailed, apply_outer, apply_rule, merge_rule, weight_rule
from workbench.algorithms.fragment_slots import RuleMemory
from workbench.algorithms.merging import MergeSettings
from workbench.algorithms.packed_states import join_states, pack, split_states, unpack
from workbench.config import ConfigError, RunConfig
from workbench.config.registry import custom_part, read_part

V = np.arange(12, dtype=np.float32).reshape(3, 4)
W = np.full(3, 1 / 3, np.float32)


def averaged(v: Any, w: Any, state: Any, *, keep: float = 0.5) -> Any:
    mean = w @ v
    count, before = state or (0, np.zeros_like(mean))
    return keep * before + mean, (count + 1, mean)


def summed(v: Any, w: Any, state: Any) -> Any:
    assert state is None
    return w @ v


def raises(v: Any, w: Any, state: Any) -> Any:
    rows = len(v)
    return v[rows]


def short(v: Any, w: Any, state: Any) -> Any:
    return v[0, :2]


def infinite(v: Any, w: Any, state: Any) -> Any:
    return v[0] + np.inf


def nothing(v: Any, w: Any, state: Any) -> Any:
    v.mean(axis=0)


def complex_(v: Any, w: Any, state: Any) -> Any:
    return v[0] * 1j


def leaves(v: Any, w: Any, state: Any) -> Any:
    sys.exit(3)


def tells_much(v: Any, w: Any, state: Any) -> Any:
    raise ValueError("first\n" + "x" * 10_000)


def odd_state(v: Any, w: Any, state: Any) -> Any:
    return v[0], {"lock": object()}


def test_a_custom_rule_keeps_state_between_merges() -> None:
    part = custom_part(averaged)
    first, memory = apply_rule(part, V, W, b"")
    second, memory = apply_rule(part, V, W, memory)
    assert np.allclose(second, 1.5 * first) and unpack(memory)[1][0] == 2
    other = custom_part(summed)
    assert np.array_equal(apply_rule(other, V, W, memory)[0], first), "of another rule it remembers nothing"


@pytest.mark.parametrize(
    ("rule", "line", "message"),
    [
        (raises, 2, "IndexError"),
        (short, 0, r"shape \(2,\); expected \(4,\)"),
        (infinite, 0, r"4 values.*not finite.*first at 0"),
        (nothing, 0, r"returned nothing.*4 real numbers"),
        (complex_, 0, r"complex numbers.*4 real numbers"),
        (leaves, 1, "SystemExit: 3"),
        (tells_much, 1, "ValueError: first x{280,}…$"),
        (odd_state, 0, r"state .*\bobject; allowed"),
    ],
)
def test_a_failure_names_rule_line_and_reason(rule: Any, line: int, message: str) -> None:
    where = rule.__code__.co_firstlineno + line
    with pytest.raises(RuleFailed, match=f"{rule.__name__}, line {where}: .*{message}"):
        apply_rule(custom_part(rule), V, W, b"")


def never_ends(v: Any, w: Any, state: Any) -> Any:
    while True:
        with contextlib.suppress(Exception):
            time.sleep(0.001)


def test_a_rule_that_never_ends_is_ended_at_its_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time_limit, "POLL_EVERY_S", 0.02)
    for _ in range(2):
        monkeypatch.setattr(time_limit._watchdog, "limit_s", 0.1)
        with pytest.raises(RuleFailed, match=r"never_ends, line \d+: .*machine.call_limit_s"):
            apply_rule(custom_part(never_ends), V, W, b"")
        monkeypatch.setattr(time_limit._watchdog, "limit_s", 60.0)  # one garbage collection can take 0.1 s
        assert len(apply_rule(custom_part(summed), V, W, b"")[0]) == 4


def test_a_rule_with_another_signature_is_refused() -> None:
    with pytest.raises(ConfigError, match=r"write def bad\(v, w, state, \*, option"):

        @merge_rule
        def bad(v: Any) -> Any:
            return v[0]


def test_states_come_back_as_they_were() -> None:
    state = {"a": (1, 2.5, None, True), "b": [np.float32(3), np.arange(4).reshape(2, 2)], 3: "x"}
    again = unpack(pack(state))
    assert again["a"] == state["a"] and type(again["a"]) is tuple and again[3] == "x"
    assert again["b"][0] == 3 and np.array_equal(again["b"][1], np.arange(4).reshape(2, 2))


def test_rule_state_outlives_its_process(tmp_path: Path) -> None:
    settings = MergeSettings(str(custom_part(averaged)), "sgd", 1.0, 0.0)
    zero = [np.zeros(40, np.float32)]
    folder = tmp_path / "memory"
    alone = syncer(zero)
    here = syncer(zero, memory=RuleMemory(folder))
    for seed in range(6):
        advance(alone, 0, vectors(seed, 2, 40), settings=settings)
        info = advance(here, 0, vectors(seed, 2, 40), settings=settings)
        theta = here.theta(0).copy()
        outer = here.outer_state(0)
        version = here.version(0)
        assert RuleMemory(folder).get(0, version) == outer.memory == info.memory
        here = syncer(zero, memory=RuleMemory(folder))
        here.install(0, version, theta, outer)
    assert np.array_equal(alone.theta(0), here.theta(0))
    assert alone.outer_state(0).memory == here.outer_state(0).memory


def momentum(theta: Any, delta: Any, state: Any, *, rate: float = 0.5) -> Any:
    speed = delta if state is None else 0.5 * state + delta
    return theta - rate * (delta + 0.5 * speed), speed


def by_optax(*, rate: float = 0.5) -> Any:
    return optax.sgd(rate, momentum=0.5, nesterov=True)


def adam(*, rate: float = 0.5) -> Any:
    return optax.adam(rate)


def stops(theta: Any, delta: Any, state: Any) -> Any:
    return theta * np.nan


@pytest.mark.parametrize("own", [momentum, by_optax])
def test_a_custom_outer_optimizer_steps_as_the_engines(own: Any) -> None:
    zero = [np.zeros(40, np.float32)]
    here = syncer(zero)
    there = syncer(zero)
    value = str(custom_part(own))
    for seed in range(4):
        sent = vectors(seed, 2, 40)
        info = advance(here, 0, sent, settings=MergeSettings("mean", value, 0.5, 0.5))
        other = advance(there, 0, sent, settings=MergeSettings("mean", "nesterov", 0.5, 0.5))
        assert info.norm == pytest.approx(other.norm) and info.cosines == other.cosines
        state = here.outer_state(0)
        assert state.rule == value.replace("(rate=0.5)", "") and state.steps == seed + 1
        version = here.version(0)
        theta = here.theta(0).copy()
        here = syncer(zero)
        here.install(0, version, theta, state)
    assert np.allclose(here.theta(0), there.theta(0), atol=1e-6)


def test_an_optimizer_with_a_state_of_several_arrays_repeats() -> None:
    part = custom_part(adam)
    theta = V[0]
    results = []
    for _ in range(2):
        first, memory = apply_outer(part, theta, V[1], b"")
        results.append(apply_outer(part, first, V[2], memory))
    assert results[0][1] == results[1][1] and np.array_equal(results[0][0], results[1][0])
    assert np.allclose(first, theta - 0.5 * np.sign(V[1]), atol=1e-5)


def test_joined_rule_states_split_back_into_their_parts() -> None:
    assert split_states(join_states(b"a", b"bc")) == (b"a", b"bc") and split_states(join_states(b"", b"bc")) == (
        b"",
        b"bc",
    )
    assert join_states(b"a", b"") == b"a" and split_states(b"") == (b"", b"")


def test_invalid_results_of_a_custom_optimizer_or_weight_are_refused() -> None:
    with pytest.raises(RuleFailed, match=r"stops, line .*4 values.*not finite"):
        apply_outer(custom_part(stops), V[0], V[1], b"")
    for rule, message in ((below, "below, line .*returned -1"), (by_age, "by_age, line .*ZeroDivisionError")):
        with pytest.raises(RuleFailed, match=message):
            weight_rule(str(custom_part(rule)))(3, 30, 0)
    with pytest.raises(ConfigError, match=r"write def weighs\(steps, tokens, age"):
        RunConfig().set(weights=weighs)


def weighs(steps: int) -> float:
    return 1.0


def below(steps: int, tokens: int, age: int) -> float:
    return -1.0


def by_age(steps: int, tokens: int, age: int) -> float:
    return tokens / age


def test_blas_has_one_thread_until_the_last_of_overlapping_calls_ends() -> None:
    def threads() -> set[int]:
        return {library["num_threads"] for library in blas.info()}

    blas = custom_parts._get_thread_pools().select(user_api="blas")
    first, second = (custom_parts.run_part("aggregators", read_part("mean")) for _ in range(2))
    with blas.limit(limits=2):
        before = threads()
        first.__enter__()
        with second:
            first.__exit__(None, None, None)
            assert threads() <= {1}
        assert threads() == before
