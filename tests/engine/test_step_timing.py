"""A real step under a work policy: its record gives back the time that it took to compute."""

from types import SimpleNamespace

import pytest

from workbench.engine.learner import step_timing
from workbench.protocol.actions import StartStep

MS = 10**6
COMPUTED_NS = 100 * MS


@pytest.mark.parametrize(
    ("deadline_ms", "slowdown", "fault", "lasted_ms", "progress"),
    [
        (0, 1.0, 3.0, 300, 1.0),
        (0, 2.0, 3.0, 600, 1.0),
        (0, 0.5, 1.0, 100, 1.0),
        (50, 1.0, 1.0, 100, 0.5),
        (150, 1.0, 3.0, 150, 0.5),
    ],
)
def test_time_without_faults_and_policy(deadline_ms, slowdown, fault, lasted_ms, progress, monkeypatch):
    clock = SimpleNamespace(now_ns=COMPUTED_NS, monotonic_ns=lambda: clock.now_ns)
    clock.sleep = lambda seconds: setattr(clock, "now_ns", clock.now_ns + int(seconds * 1e9) + 1)
    monkeypatch.setattr(step_timing, "time", clock)
    order = StartStep(1, 0, 2, 1, 1.0, deadline_ms * MS, slowdown)
    timing = step_timing.pace_step(order, 0, lambda: fault, lambda: False)
    assert (clock.now_ns, timing.progress) == pytest.approx((lasted_ms * MS, progress))
    assert (clock.now_ns - timing.injected_ns) / timing.time_factor == pytest.approx(COMPUTED_NS)
