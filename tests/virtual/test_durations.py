from pathlib import Path
from typing import Any

import numpy as np
import pytest

from tests.messages import assert_mentions
from tests.virtual.worlds import MS, SECOND
from workbench.config import ConfigError, VirtualConfig
from workbench.virtual.durations import ConfiguredDurations
from workbench.virtual.step_traces import read_trace

SEED = 7


def steps(learner: int = 0, count: int = 4000, seed: int = SEED, **virtual: Any) -> np.ndarray:
    """Durations of the first steps of a learner [s]."""
    times = ConfiguredDurations(VirtualConfig(**virtual), seed)
    return np.array([times.step_ns(learner, n) for n in range(1, count + 1)]) / SECOND


def test_fixed_steps_are_all_alike() -> None:
    assert set(steps(step_model="fixed", step_s=0.25)) == {0.25}


def test_jitter_is_gaussian_with_the_given_coefficient_of_variation() -> None:
    durations = steps(step_model="jitter", step_s=0.1, jitter=0.1)
    assert durations.mean() == pytest.approx(0.1, rel=0.01)
    assert durations.std() / durations.mean() == pytest.approx(0.1, rel=0.05)
    z = (durations - durations.mean()) / durations.std()
    assert abs((z**3).mean()) < 0.15 and (z**4).mean() == pytest.approx(3.0, abs=0.3)
    assert np.mean(np.abs(z) < 1) == pytest.approx(0.683, abs=0.02)


def test_no_step_is_shorter_than_a_twentieth_of_the_mean() -> None:
    assert steps(step_model="jitter", step_s=0.1, jitter=2.0).min() == pytest.approx(0.005)


def test_heavy_steps_have_the_mean_the_spread_and_a_longer_tail() -> None:
    durations = steps(step_model="heavy", step_s=0.1, jitter=0.5, count=20_000)
    assert durations.mean() == pytest.approx(0.1, rel=0.02)
    assert durations.std() / durations.mean() == pytest.approx(0.5, rel=0.08)
    assert np.log(durations).std() == pytest.approx(np.sqrt(np.log1p(0.25)), rel=0.03)
    assert durations.max() > 0.1 + 5 * 0.05


@pytest.mark.parametrize("model", ["fixed", "jitter", "heavy"])
def test_a_slow_learner_takes_longer_by_its_factor(model: str) -> None:
    plain = steps(1, 50, step_model=model, slow=())
    slowed = steps(1, 50, step_model=model, slow=(1.0, 1.18))
    assert slowed == pytest.approx(1.18 * plain, abs=1e-8)
    assert (steps(0, 50, step_model=model, slow=(1.0, 1.18)) == steps(0, 50, step_model=model)).all()


def test_a_duration_is_a_function_of_seed_learner_and_step_alone() -> None:
    times = ConfiguredDurations(VirtualConfig(), SEED)
    backwards = [times.step_ns(0, n) for n in range(50, 0, -1)]
    assert backwards[::-1] == [ConfiguredDurations(VirtualConfig(), SEED).step_ns(0, n) for n in range(1, 51)]
    first = steps(0, 2000)
    other_learner = steps(1, 2000)
    other_seed = steps(0, 2000, seed=8)
    assert abs(np.corrcoef(first, other_learner)[0, 1]) < 0.07
    assert abs(np.corrcoef(first, other_seed)[0, 1]) < 0.07
    assert abs(np.corrcoef(first[:-1], first[1:])[0, 1]) < 0.07


def test_link_delays_have_the_configured_mean_and_a_floor() -> None:
    assert {ConfiguredDurations(VirtualConfig(delay_s=0.02), SEED).delay_ns(i) for i in range(5)} == {20 * MS}
    times = ConfiguredDurations(VirtualConfig(delay_s=0.02, delay_jitter=0.5), SEED)
    delays_ms = np.array([times.delay_ns(i) for i in range(4000)]) / MS
    assert delays_ms.mean() == pytest.approx(20, rel=0.05) and delays_ms.min() == pytest.approx(2.0)


@pytest.fixture
def trace(tmp_path: Path) -> Path:
    return tmp_path / "steps.csv"


def test_a_trace_is_repeated_when_it_ends(trace: Path) -> None:
    trace.write_text("0.1\n0.2\n\n0.3\n")
    assert read_trace(str(trace)) == {-1: [0.1, 0.2, 0.3]}
    durations = steps(5, 5, step_model="trace", trace=str(trace))
    assert durations.tolist() == [0.1, 0.2, 0.3, 0.1, 0.2]


def test_a_trace_that_may_have_decimal_commas_is_refused(trace: Path) -> None:
    trace.write_text("0,0.25\n0,25\n")
    assert read_trace(str(trace))[0] == [0.25, 25.0]
    trace.write_text("\n0,25\n0,5\n")
    with pytest.raises(ConfigError) as refusal:
        read_trace(str(trace))
    assert_mentions(str(refusal.value), "line 2", "0.25", "0,25.0")


def test_a_trace_may_name_learners_and_those_it_does_not_name_get_all(trace: Path) -> None:
    trace.write_text("0,0.1\n1, 0.5\n0,0.2\n")
    assert read_trace(str(trace)) == {0: [0.1, 0.2], 1: [0.5], -1: [0.1, 0.2, 0.5]}
    given: dict[str, Any] = {"step_model": "trace", "trace": str(trace)}
    assert steps(1, 2, **given).tolist() == [0.5, 0.5]
    assert steps(9, 4, **given).tolist() == [0.1, 0.2, 0.5, 0.1]
    assert steps(0, 2, slow=(2.0,), **given).tolist() == [0.2, 0.4]


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ("", ["no durations"]),
        ("\n \n", ["no durations"]),
        ("0.1\nfast\n", ["line 2: 'fast'", "'seconds'", "'learner,seconds'"]),
        ("0.1\n\n0,1,2\n", ["line 3: '0,1,2'", "'learner,seconds'"]),
        ("0.1 0.2\n", ["line 1: '0.1 0.2'", "'learner,seconds'"]),
        ("-3,0.1\n", ["line 1: '-3,0.1'", "'learner,seconds'"]),
        ("a,0.1\n", ["line 1: 'a,0.1'", "'learner,seconds'"]),
        ("0.1\n0\n", ["line 2:", " 0.0 s; allowed: 1e-06 to 100000"]),
        ("-1\n", ["line 1:", " -1.0 s"]),
        ("nan\n", ["line 1:", " nan s"]),
        ("inf\n", ["line 1:", " inf s"]),
    ],
)
def test_a_trace_that_cannot_be_used_is_refused_with_its_line(trace: Path, text: str, parts: list[str]) -> None:
    trace.write_text(text)
    with pytest.raises(ConfigError) as raised:
        read_trace(str(trace))
    assert_mentions(str(raised.value), str(trace), *parts)


def test_a_trace_that_cannot_be_read_is_refused(trace: Path, tmp_path: Path) -> None:
    for path in (trace, tmp_path):
        with pytest.raises(ConfigError, match="cannot be read"):
            read_trace(str(path))
    trace.write_bytes(b"\xff\xfe0.1")
    with pytest.raises(ConfigError, match="cannot be read"):
        ConfiguredDurations(VirtualConfig(step_model="trace", trace=str(trace)), SEED)
