"""Grace windows, faults and labels are drawn where the tape has them, also if a round lasts several steps."""

import holoviews as hv
import numpy as np
import pytest
from bokeh.models import Label

from tests.analysis.runs import CONFIG, SECOND, with_evals
from tests.analysis.tapes import taped
from tests.dashboard.tabs import THREE_FRAMES, Tab
from tests.dashboard.timelines import GUTTER, RIGHT
from workbench import views
from workbench.dashboard.live.history import RunHistory
from workbench.dashboard.live.tracks import live_tracks
from workbench.faults.kinds import Fault, FaultPlan
from workbench.protocol.events import SettingsRequested
from workbench.protocol.records import Kind
from workbench.views.figure_style import render_bokeh
from workbench.views.timeline import timeline_data, timeline_page
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.world import World

LONG_ROUNDS = CONFIG.set({"rounds": 18, "sync_interval": 24, "grace": "fixed", "grace_s": 0.2, "virtual.delay_s": 0.15})
FAULTS = (
    Fault("slow", SECOND, learner=0, for_ns=7 * SECOND, factor=3.0),
    Fault("stall", 4 * SECOND, learner=2, for_ns=SECOND),
)
RECORD_CANVAS = """{
  const canvas = CanvasRenderingContext2D.prototype;
  const watch = (name, note) => {
    const original = canvas[name];
    canvas[name] = function (...args) { note(this, ...args); return original.apply(this, args); };
  };
  watch("scale", context => { context.canvas.drawn = { frames: [], texts: [] }; });
  watch("beginPath", context => { context.points = []; });
  for (const name of ["moveTo", "lineTo"]) watch(name, (context, x, y) => context.points.push([x, y]));
  watch("stroke", context => {
    const [xs, ys] = [0, 1].map(axis => [...new Set(context.points.map(point => point[axis]))]);
    const isSolidFrame = xs.length === 2 && ys.length === 2 && !context.getLineDash().length;
    const frame = [context.points.length, context.lineWidth, Math.min(...xs), Math.max(...xs)];
    if (isSolidFrame) context.canvas.drawn.frames.push(frame);
  });
  watch("fillText", (context, text, x) => {
    context.canvas.drawn.texts.push([text, x, x + context.measureText(text).width]);
  });
}"""

# Points and line width of the two kinds of frame.
GRACE_FRAME = [5, 1]
FAULT_FRAME = [4, 1.5]


class LongRounds:
    """A run whose grace window is switched off near its end, with its times read from the records [s]."""

    def __init__(self, folder):
        world = World(LONG_ROUNDS, SymbolicBackend(LONG_ROUNDS.fragments), FaultPlan(FAULTS))
        world.at(13 * SECOND, world.ask, (SettingsRequested({"grace": "none"}, "test"),))
        world.run(until_ns=300 * SECOND)
        self.records = with_evals(world.records)
        self.tape = taped(folder, self.records, LONG_ROUNDS)
        self.history = RunHistory(LONG_ROUNDS.learners)
        for record in self.records:
            self.history.note(record)
        merges = self.tape["merges"]
        self.windows = self.seconds(np.stack([merges["quorum_ns"], merges["grace_ns"]], 1))
        starts = self.times(Kind.FAULT_INJECTED)
        ends = self.times(Kind.FAULT_ENDED)[::-1]
        self.faults = np.stack([starts, ends], 1)
        self.labels = {"slow L0": starts[0], "stall L2": starts[1], "grace = none": self.times(Kind.SETTING_CHANGED)[0]}

    def seconds(self, times_ns):
        return np.asarray(times_ns) / SECOND - self.history.began_s

    def times(self, kind):
        return self.seconds([record.time_ns for record in self.records if record.kind == kind])

    def timelines(self):
        now_s = self.history.end_s - self.history.began_s
        return timeline_data(self.tape), live_tracks(self.history, (0, now_s), now_s, dict.fromkeys(range(3), ""))


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    return LongRounds(tmp_path_factory.mktemp("extents") / "run")


def test_recorded_and_live_grace_windows_end_before_the_transfer(run):
    assert np.median(run.times(Kind.MERGED) - run.windows[:, 1]) > 2 * LONG_ROUNDS.virtual.step_s
    assert np.diff(run.windows).max() == pytest.approx(0.2) and np.diff(run.windows)[-1] == 0
    for data in run.timelines():
        windows = np.stack([data["merges"]["quorum"], data["merges"]["grace_end"]], 1)
        assert windows == pytest.approx(run.windows, abs=1e-3)


@pytest.mark.parametrize("width", [None, 1400])
def test_the_labels_of_a_figure_touch_their_events(run, width):
    labels = list(render_bokeh(views.loss(run.tape, x="time_s", width=width)).select(Label))
    assert {label.text: label.x for label in labels} == pytest.approx(run.labels)


def test_labels_over_merges_follow_the_merges_between_two_evaluations(run):
    labels = render_bokeh(views.loss(run.tape, x="merges", width=1400)).select(Label)
    merges_before = {text: (run.times(Kind.MERGED) < time_s).sum() for text, time_s in run.labels.items()}
    assert {label.text: int(label.x) for label in labels} == merges_before


def test_swimlanes_cover_a_stall_but_not_the_steps_after_it(run):
    boxes = views.swimlanes(run.tape).traverse(specs=[hv.Rectangles])
    [stopped] = [box for box in boxes if box.label == "stopped"]
    assert stopped.array()[0, [0, 2]] == pytest.approx(run.faults[1])


def test_the_canvas_has_each_frame_and_label_at_its_time(run, browser, tmp_path):
    tab = Tab(browser, offline=True)
    path = tmp_path / "timeline.html"
    tab.page.add_init_script(RECORD_CANVAS)
    for data in run.timelines():
        path.write_text(timeline_page(data, "run"), encoding="utf-8")
        tab.page.goto(path.as_uri())
        start_s, end_s = map(float, tab.page.locator(".tl[data-view]").get_attribute("data-view").split())
        tab.page.evaluate(THREE_FRAMES)
        drawn, width = tab.page.locator(".tl-tracks").evaluate("canvas => [canvas.drawn, canvas.clientWidth]")
        pixel_s = (end_s - start_s) / (width - GUTTER - RIGHT)

        visible = run.windows[np.diff(run.windows)[:, 0] >= 2 * pixel_s]
        for shape, expected_s in ((GRACE_FRAME, visible), (FAULT_FRAME, run.faults)):
            frames = np.array([frame[2:] for frame in drawn["frames"] if frame[:2] == shape])
            assert start_s + (frames - GUTTER) * pixel_s == pytest.approx(expected_s, abs=pixel_s)
        edges_s = {text: start_s + (np.array(edges) - GUTTER) * pixel_s for text, *edges in drawn["texts"]}
        for text, time_s in run.labels.items():
            assert np.abs(edges_s[text] - time_s).min() < 9 * pixel_s, text
    tab.close(port=0)
