"""The timeline of a live page in a browser: its data and its pixels."""

from typing import Any

import numpy as np

from tests.dashboard.tabs import until_equal
from tests.dashboard.timelines import GUTTER, LOSS_ROWS, RIGHT, DrawnTimeline
from tests.engine.real_runs import until
from workbench.views.palette import LIGHT

DATA = """() => {
  const models = [...Bokeh.index.query(view => view.model.data?.live)].map(view => view.model.data);
  return (models.length && JSON.parse(models.at(-1).data_json)) || { faults: [], span: [0, 0], loss: { t: [] } };
}"""
"""The data that the server has sent to the live timeline."""
LOSS_SPANS_HALF_THE_VIEW = """({ timeline: { state: { data, view } } }) =>
  Boolean(data) && data.loss.t.at(-1) - data.loss.t[0] > (view[1] - view[0]) / 2"""


def assert_lines_are_drawn(scope: Any, learners: int) -> None:
    """Check the screen for a loss line, the cursor at now, and a lane with steps in each learner's colour."""
    # The axis is at least a second long, and steps arrive later than the clock says.
    until(lambda: scope.locator(".tl").evaluate(LOSS_SPANS_HALF_THE_VIEW), "the steps of half the view have arrived")
    until_equal(lambda: missing_lines(DrawnTimeline(scope), learners), [], "all lines are drawn")


def missing_lines(drawn: DrawnTimeline, learners: int) -> list[str]:
    is_ink = (drawn.rgb.max(-1) < 215) & (np.ptp(drawn.rgb, axis=-1) < 45)  # darker than grid lines, and not coloured
    is_drawn = {
        "the loss": is_ink[LOSS_ROWS, GUTTER:-RIGHT].any(0).mean() > 0.3,
        "the cursor across all tracks": is_ink[LOSS_ROWS.start : -6, -RIGHT - 2 : -RIGHT + 2].any(1).all(),
        "a lane for each learner": list(drawn.lanes()) == list(range(learners)),
    }
    for learner, row in drawn.lanes().items():
        is_drawn[f"steps of L{learner}"] = drawn.mask(LIGHT.lines[learner], 60)[row + 4, GUTTER:].mean() > 0.05
    return [line for line, is_there in is_drawn.items() if not is_there]
