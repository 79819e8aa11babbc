import math
from copy import replace

import pytest

from tests.analysis.runs import SECOND, began, ended, joined, step
from workbench.analysis.metrics.goodput import shares_within
from workbench.analysis.metrics.live_goodput import WINDOW_S, GoodputTracker
from workbench.analysis.tables import tables_of_records


def with_loss(record, loss):
    """Without a batch, a step counts as imported, and NaN as a loss that was not logged."""
    return replace(record, value=loss, detail=record.detail | {"batch": 4})


STEADY = [step(0, second, second + 1, second + 1) for second in range(16)]
UNEVEN = {
    "gaps": [step(1, 2 * n + 0.5, 2 * n + 2, n + 1) for n in range(8)],
    "injected": [step(1, 2 * n, 2 * n + 2, n + 1, injected_s=0.5) for n in range(8)],
    "waited inside": [step(1, 2 * n, 2 * n + 2, n + 1, waited_s=0.5) for n in range(8)],
    "waited before": [step(1, 2 * n + 0.5, 2 * n + 2, n + 1, waited_s=0.5) for n in range(8)],
    "nonfinite": [with_loss(step(1, 2 * n, 2 * n + 2, n + 1), math.nan if n == 5 else 2.0) for n in range(8)],
}


@pytest.mark.parametrize("now_s", [15.0, 16.0])  # the first window cuts a step at each end
@pytest.mark.parametrize("case", UNEVEN)
def test_live_goodput_equals_that_of_the_tape_in_the_same_window(case, now_s):
    records = [joined(0), joined(1), began(), *sorted(STEADY + UNEVEN[case], key=lambda record: record.time_ns)]
    tracker = GoodputTracker()
    for record in records:
        tracker.note(record)
    learners = [{"learner": learner, "state": "running", "connected": True, "healed": True} for learner in (0, 1)]

    live = tracker.shares(now_s, 0.0, learners)

    window_ns = round((now_s - WINDOW_S) * SECOND), round(now_s * SECOND)
    [recorded] = shares_within(tables_of_records([*records, ended(16)]), [window_ns])
    assert recorded.goodput < 0.95
    assert live.goodput == pytest.approx(recorded.goodput)
