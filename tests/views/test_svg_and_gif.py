"""Lanes and the learner grid as files: what they say is what the tape says, and what cannot be drawn is refused."""

from pathlib import Path
from xml.etree import ElementTree

import numpy as np
import pytest
import xarray as xr
from PIL import Image, ImageColor

from tests.analysis.runs import FAULTS, simulated
from tests.analysis.tapes import taped
from workbench import views
from workbench.config import ConfigError
from workbench.protocol.records import Kind
from workbench.views.animation import FRAMES_MAX, GridAnimation, svg_text
from workbench.views.learner_grid import GridFrame, grid_images, grid_svg
from workbench.views.palette import DARK, LIGHT
from workbench.views.sources import find_span_s, read_fault_bands
from workbench.views.status import COLOURS, STATES, count_recorded_lags, make_cell, make_recorded_cells

NAMES = {"s": "http://www.w3.org/2000/svg"}


@pytest.fixture(scope="module")
def tape(tmp_path_factory: pytest.TempPathFactory) -> xr.DataTree:
    return taped(tmp_path_factory.mktemp("runs") / "faulty", simulated(FAULTS))


def texts(svg: str) -> list[str]:
    return [element.text or "" for element in ElementTree.fromstring(svg).iterfind(".//s:text", NAMES)]


def test_a_title_stays_text() -> None:
    title = "<script>& $x^2$"
    svg = grid_svg(GridFrame(title, []), LIGHT, 640)
    assert "<script" not in svg and texts(svg) == [title]


def test_every_state_is_drawn_with_its_sign_and_colour() -> None:
    """A sign that the font lacks would raise a warning."""
    cells = [make_cell(f"L{n}", state, n, 0.0, 1.0, []) for n, state in enumerate(STATES)]
    assert {cell["sign"] for cell in cells} <= set(texts(grid_svg(GridFrame("", cells), LIGHT, 640)))
    few, every = grid_images([GridFrame("", cells[:1]), GridFrame("", cells)], LIGHT, 640)
    assert few.size == every.size
    for image, states in ((few, ["training"]), (every, STATES)):
        drawn = {colour for _, colour in image.getcolors(1 << 16)}
        shown = {colour for colour in COLOURS.values() if ImageColor.getrgb(colour) in drawn} - {"#808080"}
        assert shown == {COLOURS[state] for state in states} - {"#808080"}


def test_a_frame_shows_its_numbers_and_keeps_nothing_of_the_frame_before() -> None:
    first, second = (GridFrame("", [make_cell("L0", "training", step, 0.0, 1.0, [])], 0.0) for step in (1, 2))
    before, after = grid_images([first, second], LIGHT, 640)
    (alone,) = grid_images([second], LIGHT, 640)
    assert before.tobytes() != after.tobytes() == alone.tobytes()


@pytest.mark.parametrize("theme", ["light", "dark"])
def test_the_grid_says_what_the_cells_of_the_pages_say(tape: xr.DataTree, theme: str) -> None:
    shown = texts(svg_text(tape, "grid", end_s=4.0, theme=theme))
    film = GridAnimation(tape, end_s=4.0, theme=theme)
    event = int(np.searchsorted(film._reached_s, 4.0, "right")) - 1
    cells = make_recorded_cells(tape.wb.at(event))
    assert len(cells) == len(tape.wb.learners)
    for learner in cells:
        assert {learner["label"], learner["word"], learner["numbers"]} <= set(shown)
    assert (LIGHT if theme == "light" else DARK).ground in svg_text(tape, "grid", theme=theme)


def test_a_gif_has_its_duration_and_its_captions_change(tape: xr.DataTree, tmp_path: Path) -> None:
    _, whole_s = find_span_s(tape) or (0.0, 0.0)
    path = views.gif(tape, tmp_path / "grid.gif", end_s=whole_s, speed=whole_s / 2, per_second=10)
    with Image.open(path) as film:
        lengths = []
        for number in range(getattr(film, "n_frames", 1)):
            film.seek(number)
            lengths.append(film.info["duration"])
    assert len(lengths) > 5 and sum(lengths) == pytest.approx(2100, abs=110)
    made = GridAnimation(tape, 0.0, whole_s, speed=whole_s / 2, per_second=10)
    words = {learner["word"] for frame in made.frames() for learner in frame.cells}
    assert words >= {"training", "down"}


def test_lanes_name_their_processes_and_the_faults_in_their_time(tape: xr.DataTree, tmp_path: Path) -> None:
    path = views.svg(tape, tmp_path / "lanes.svg", learners=[1, 0])
    labels = ElementTree.parse(path).iterfind(".//s:text[@y]", NAMES)
    from_the_top = [label.text for label in sorted(labels, key=lambda label: float(label.attrib["y"]))]
    assert [name for name in from_the_top if name in ("syncer", "L0", "L1", "L2")] == ["syncer", "L1", "L0"]
    faults = {band.name.rpartition(" ")[0] for band in read_fault_bands(tape) if band.name.endswith(("L0", "L1"))}
    assert faults and {*faults, "step"} <= set(from_the_top)
    assert faults.isdisjoint(texts(svg_text(tape, start_s=-2.0, end_s=-1.0)))


def test_invalid_gif_and_svg_arguments_are_refused(tape: xr.DataTree, tmp_path: Path) -> None:
    for message, ask in (
        (r"a\.png .*type .*a\.gif", lambda: views.gif(tape, tmp_path / "a.png")),
        ("empty range; the run is", lambda: views.gif(tape, tmp_path / "a.gif", start_s=3, end_s=2)),
        (rf"allowed: {FRAMES_MAX:,}.*speed of \d", lambda: views.gif(tape, tmp_path / "a.gif", speed=1e-4)),
        ("speed = 0", lambda: views.gif(tape, tmp_path / "a.gif", speed=0.0)),
        ("what = 'loss'; allowed: lanes, grid", lambda: views.svg(tape, tmp_path / "a.svg", what="loss")),
        ("names no learner 99", lambda: views.svg(tape, tmp_path / "a.svg", learners=[0, 99])),
        (r"learners = \[0, 0\] .*twice", lambda: views.svg(tape, tmp_path / "a.svg", learners=[0, 0])),
        ("a whole tape", lambda: views.svg(tape["events"].dataset, tmp_path / "a.svg")),
    ):
        with pytest.raises(ConfigError, match=message):
            ask()
    assert list(tmp_path.iterdir()) == [] and FRAMES_MAX > 1000


def test_recorded_lags_are_weighted_by_the_sizes_of_fragments(tape: xr.DataTree) -> None:
    commits = np.flatnonzero(tape["events"].dataset["kind"].values == Kind.MERGE_COMMITTED)
    event = int(commits[5])  # the learners are one version behind in the smallest fragment
    expected = tape.wb.behind(at=[event])["behind"].values[0]
    assert list(count_recorded_lags(tape.wb.at(event)).values()) == pytest.approx(expected.tolist())
