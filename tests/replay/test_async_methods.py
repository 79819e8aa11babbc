"""Runs of the asynchronous methods, against their papers' update rules in float64."""

from itertools import pairwise
from pathlib import Path

import numpy as np
import pytest

from tests.replay.runs import config_of, live
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic

LEARNERS = 3


def fedasync(x, state, arrivals, tensors):
    ((_, end, age),) = arrivals
    alpha = 0.5 * (1 + age) ** -0.5
    return (1 - alpha) * x + alpha * end


def fedbuff(x, state, arrivals, tensors):
    assert len(arrivals) == 2
    return x + 0.5 * sum((end - start) / np.sqrt(1 + age) for start, end, age in arrivals) / 2


def async_local_sgd(x, state, arrivals, tensors):
    ((start, end, _),) = arrivals
    buffer = state.setdefault("buffer", [])
    buffer.append(start - end)
    x = x - 0.5 * buffer[-1] / LEARNERS
    if len(buffer) == LEARNERS:
        state["m"] = 0.5 * state.get("m", 0.0) + np.mean(state.pop("buffer"), axis=0)
        x = x - 0.5 * 0.5 * state["m"]
    return x


def heloco_block(delta, m):
    size = np.linalg.norm(delta)
    m_size = np.linalg.norm(m)
    if min(size, m_size) < 1e-8:
        return delta
    u = delta / size
    v = m / m_size
    c = u @ v
    confidence = size / (size + 3 * m_size)
    if c < 0:
        return delta - min(0.5 * -c * confidence, 0.5) * c * size * v
    mixed = u + min((1 - c) * confidence, 1) * (v - u)
    return delta if c >= 0.2 else size * mixed / np.linalg.norm(mixed)


def heloco(lookahead, state, arrivals, tensors):
    ((start, end, _),) = arrivals
    eta = 0.3
    mu = 0.9
    rho = LEARNERS**-0.5
    x = state.get("x", lookahead)
    m = state.get("m", np.zeros_like(lookahead))
    g = rho * np.concatenate([heloco_block((start - end)[tensor], m[tensor]) for tensor in tensors])
    state["m"] = mu * m + (1 - mu) * g
    state["x"] = x - eta * (g + mu * state["m"])
    return state["x"] - eta * mu * state["m"]


@pytest.mark.parametrize("rule", [fedasync, fedbuff, async_local_sgd, heloco])
def test_every_version_of_a_run_follows_the_paper(rule, corpus_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    versions = []
    orders = []
    carry_out = SyncerArithmetic.carry_out

    def recording(self, order, arrived):
        versions.append(self.theta(0).astype(np.float64))
        orders.append(
            [(base, a.values.astype(np.float64)) for base, a in zip(order.base_versions, arrived, strict=True)]
        )
        return carry_out(self, order, arrived)

    monkeypatch.setattr(SyncerArithmetic, "carry_out", recording)
    run = live(config_of(corpus_path).set({"virtual.slow": (1.0, 1.3, 3.0)}, method=rule.__name__, rounds=20))
    offsets = run.program.fragmentation.layout(0).offsets
    tensors = [slice(low, high) for low, high in pairwise(offsets)]
    expected = [versions[0]]
    state = {}
    ages = set()
    for version, order in enumerate(orders[:-1]):
        arrivals = [(versions[base], end, version - base) for base, end in order]
        expected.append(rule(expected[-1], state, arrivals, tensors))
        ages |= {age for _, _, age in arrivals}
    assert len(ages) >= 3 and np.abs(versions[-1] - versions[0]).max() > 1e-2
    np.testing.assert_allclose(versions, expected, atol=5e-6)
