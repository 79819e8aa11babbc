"""Measures of a timeline in a browser, read from the pixels of the screen."""

import io
from typing import Any

import numpy as np
from PIL import Image, ImageColor

from workbench.views.palette import LIGHT

# Margins of the time axis in the canvas [pixels].
GUTTER = 112
RIGHT = 12

LOSS_ROWS = slice(46, 164)
"""Pixel rows of the loss, below its key."""
COUNT_ROWS = slice(243, 290)
"""Pixel rows of the track "in merges"."""
LANES_TOP = 328
"""First pixel row of the learners, with up to 8 of them."""
LANES = "root => root.timeline.state.data.lanes.map(lane => lane.learner)"
CONTROLS_MAX = 28
CONTROLS = """() => {
  const controls = [], visit = root => root.querySelectorAll("*").forEach(node => {
    if (node.shadowRoot) visit(node.shadowRoot);
    if (node.closest(".tl-interventions li + li")) return;
    if (node.matches("a[href], button, select, input, textarea, summary, [role=slider]")) controls.push(node);
  });
  visit(window.scope ?? document);
  return controls.filter(node => {
    const box = node.getBoundingClientRect();
    return box.width > 0 && box.top < window.innerHeight && node.checkVisibility({ visibilityProperty: true });
  }).map(node => node.ariaLabel || node.textContent);
}"""
"""Names of the controls on the first screen, of the page or of the element ``window.scope``; a list counts once."""


class DrawnTimeline:
    """A screenshot of the tracks of the timeline in a page or a locator."""

    def __init__(self, scope: Any) -> None:
        self.view = [float(text) for text in scope.locator(".tl").get_attribute("data-view").split()]
        with Image.open(io.BytesIO(scope.locator(".tl-tracks").screenshot())) as image:
            self.rgb = np.asarray(image.convert("RGB")).astype(int)

    def x(self, time_s: float) -> int:
        part = (time_s - self.view[0]) / (self.view[1] - self.view[0])
        return round(GUTTER + part * (self.rgb.shape[1] - GUTTER - RIGHT))

    def mask(self, colour: str, within: int = 30) -> np.ndarray:
        """Return where the picture has a colour, (row, column)."""
        return np.abs(self.rgb - ImageColor.getrgb(colour)).max(-1) <= within

    def share_of_axis(self, colour: str, rows: slice) -> float:
        """Return the share of the time axis at which some of the rows have a colour."""
        return float(self.mask(colour)[rows, GUTTER:-RIGHT].any(0).mean())

    def lanes(self) -> dict[int, int]:
        """Return the middle row of each lane from top to bottom, by the learner whose colour its dot has."""
        rows = {learner: np.flatnonzero(self.mask(colour, 4)[:, 17]) for learner, colour in enumerate(LIGHT.lines)}
        middles = {learner: int(own.mean()) for learner, own in rows.items() if len(own) > 5}
        return dict(sorted(middles.items(), key=lambda item: item[1]))


def cursor_s(scope: Any) -> float:
    return float(scope.locator(".tl-overview").get_attribute("aria-valuenow"))


def drag(page: Any, target: Any, start: float, end: float) -> None:
    """Drag over an element between two shares of its width."""
    target.scroll_into_view_if_needed()  # waits until it has stopped moving
    box = target.bounding_box()
    middle = box["y"] + box["height"] / 2
    page.mouse.move(box["x"] + start * box["width"], middle)
    page.mouse.down()
    page.mouse.move(box["x"] + end * box["width"], middle, steps=4)
    page.mouse.up()


def assert_first_screen(page: Any, scope: Any, width: float) -> None:
    """Assert that lanes, cursor and "why" of four learners are in the window, over two thirds of a width [pixels]."""
    for part in (".run-heading", ".tl-tracks", ".tl-overview", ".tl-reason >> nth=0"):
        box = scope.locator(part).bounding_box()
        assert box["y"] >= 0 and box["y"] + box["height"] <= page.viewport_size["height"], (part, box)
    assert scope.locator(".tl-tracks").bounding_box()["width"] > 2 / 3 * width
    controls = page.evaluate(CONTROLS)
    assert 12 < len(controls) <= CONTROLS_MAX, controls
    drawn = DrawnTimeline(scope)
    assert list(drawn.lanes()) == [0, 1, 2, 3]
    assert drawn.share_of_axis(LIGHT.text, LOSS_ROWS) > 0.9
    x = drawn.x(cursor_s(scope))
    assert drawn.mask(LIGHT.text, 80)[LOSS_ROWS.start : -6, x - 1 : x + 2].any(1).all(), "the cursor crosses all tracks"
    for learner, row in drawn.lanes().items():
        assert drawn.mask(LIGHT.lines[learner])[row + 4, GUTTER:x].mean() > 0.3, f"L{learner} has steps"
