import gc
import inspect
import re
import weakref
from html.parser import HTMLParser
from pathlib import Path
from typing import Any

import holoviews as hv
import numpy as np
import pytest
import xarray as xr
from bokeh.models import BasicTickFormatter, ColorBar, NumeralTickFormatter, Plot
from bokeh.models.renderers import GlyphRenderer
from matplotlib.figure import Figure

from tests.analysis.runs import began, ended, joined, merged, rec, step
from tests.tapes import DEMO
from tests.views.runs import arrived, dropped, faulty, long, nothing, one_of_each
from workbench import views
from workbench.analysis import ACCESSORS
from workbench.analysis.tables import tables_of_records
from workbench.config import ConfigError
from workbench.protocol.records import Kind
from workbench.tape import open_tape
from workbench.views.figure_style import AxisSpec, FigureStyle, _place_band_labels
from workbench.views.palette import LIGHT, THEMES
from workbench.views.sources import EventBand, find_span_s, read_fault_bands

FIGURES = sorted(views.FIGURES)
FROM_DATASETS = {
    "loss": "efficiency",
    "goodput": "goodput_over_time",
    "participation": "participation",
    "contributions": "participation",
    "staleness": "staleness",
    "behind": "behind",
    "tokens": "token_fates",
}


def drawn(figure: hv.Overlay) -> Any:
    """The Bokeh figure."""
    return hv.render(figure, backend="bokeh")


def addresses(page: str) -> list[str]:
    """Return the addresses that a page's elements load."""
    urls: list[str] = []

    class Reader(HTMLParser):
        def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
            urls.extend(str(value) for name, value in attrs if name in ("src", "href", "srcset", "data"))

    Reader().feed(page)
    return urls


def points(figure: Any) -> int:
    """Rows that a browser gets."""
    sources = {id(r.data_source): r.data_source for r in figure.select(GlyphRenderer)}.values()
    return sum(max((np.size(column) for column in source.data.values()), default=0) for source in sources)


@pytest.mark.parametrize("name", FIGURES)
def test_all_figures_have_one_signature(name: str) -> None:
    given = inspect.signature(getattr(views, name)).parameters
    first, *rest = given.values()
    assert first.name == "source" and first.default is first.empty
    assert all(parameter.kind is parameter.KEYWORD_ONLY for parameter in rest)
    assert [parameter.name for parameter in rest[-3:]] == ["width", "height", "theme"]
    assert (given["width"].default, given["height"].default, given["theme"].default) == (None, None, "light")


@pytest.mark.parametrize("theme", sorted(THEMES))
@pytest.mark.parametrize("name", FIGURES)
def test_a_faulty_run_is_drawn_with_units_in_the_colours_of_the_theme(name: str, theme: str) -> None:
    figure = drawn(getattr(views, name)(faulty(), theme=theme, width=700, height=300))
    assert (figure.width, figure.height) == (700, 300)
    assert figure.background_fill_color == THEMES[theme].ground
    assert figure.xaxis[0].axis_label and figure.title.text
    assert points(figure) > 0
    ranges = (figure.x_range.start, figure.x_range.end, figure.y_range.start, figure.y_range.end)
    assert np.isfinite(ranges).all() and ranges[0] < ranges[1] and ranges[2] < ranges[3]


@pytest.mark.parametrize("name", FIGURES)
@pytest.mark.parametrize("run", [nothing, one_of_each])
def test_almost_nothing_is_drawn_with_ranges_and_a_word(name: str, run: Any) -> None:
    made = getattr(views, name)(run())
    figure = drawn(made)
    ranges = (figure.x_range.start, figure.x_range.end, figure.y_range.start, figure.y_range.end)
    assert np.isfinite(ranges).all() and ranges[0] < ranges[1] and ranges[2] < ranges[3]
    if run is nothing:
        (word,) = made.traverse(lambda element: element, [hv.Labels])
        assert len(str(word["text"][0])) > 8


def test_a_saved_page_has_no_webgl_and_the_users_own_plots_keep_it() -> None:
    own = hv.Curve([1.0, 2.0])
    page = views.to_html({"composed": views.loss(faulty()) * own, "own": own})
    assert '"output_backend":"webgl"' not in page
    assert drawn(own).output_backend == "webgl"


@pytest.mark.parametrize("name", sorted(FROM_DATASETS))
def test_a_dataset_draws_what_the_run_does(name: str) -> None:
    dataset = ACCESSORS[FROM_DATASETS[name]](faulty())
    assert points(drawn(getattr(views, name)(dataset))) > 0
    with pytest.raises(ConfigError, match=f"only other;.* tape.wb.{FROM_DATASETS[name]}"):
        getattr(views, name)(xr.Dataset({"other": ("x", [1.0])}))


@pytest.mark.parametrize("name", sorted(set(FIGURES) - set(FROM_DATASETS)))
def test_figures_that_need_a_tape_refuse_a_dataset(name: str) -> None:
    with pytest.raises(ConfigError, match=rf"type wb.views.{name}\(tape\)"):
        getattr(views, name)(xr.Dataset())


def test_faults_stand_behind_and_are_named() -> None:
    assert [band.name for band in read_fault_bands(faulty())] == [
        "kill L1",
        "nan L0",
        "kill syncer",
        "stall L2",
        "slow L0",
    ]
    made = views.behind(faulty())
    spans = made.traverse(lambda element: element, [hv.VSpans])[0]
    assert made.traverse(lambda element: element)[1] is spans  # the first layer: behind all others
    assert list(spans["fault"]) == [band.name for band in read_fault_bands(faulty())]
    labels = [item.text for item in drawn(made).center if type(item).__name__ == "Label"]
    assert labels == list(spans["fault"])


def test_times_count_from_the_start_of_rounds() -> None:
    figure = drawn(views.loss(faulty(), x="time_s"))
    assert figure.xaxis[0].axis_label == "training time [s]"
    assert figure.yaxis[0].axis_label == "validation loss [nats per byte]"
    whole = find_span_s(faulty())
    assert whole is not None and figure.x_range.end >= whole[1], "to the end, though the last loss was before"


def test_an_open_tape_is_one_run() -> None:
    (curve,) = views.loss(open_tape(DEMO)).traverse(lambda element: element, [hv.Curve])
    assert curve.label == "validation loss"


def test_losses_of_several_runs_are_told_apart_by_name_and_colour() -> None:
    made = views.loss({"RDA": faulty(), "mean": faulty()}, x="tokens_merged")
    curves = made.traverse(lambda element: element, [hv.Curve])
    assert [curve.label for curve in curves] == ["RDA", "mean"]
    colours = [curve.opts.get("style").kwargs["color"] for curve in curves]
    assert len(set(colours)) == 2
    assert drawn(made).legend[0].items[0].label.value == "RDA"


def test_swimlanes_show_steps_stops_faults_and_what_came_late() -> None:
    made = views.swimlanes(faulty())
    named = {element.label for element in made.traverse(lambda layer: layer, [hv.Rectangles, hv.Segments])}
    assert {"step", "injected", "fault", "stopped", "merge"} <= named
    assert drawn(made).yaxis[0].major_label_overrides[3] == "syncer"
    records = [began(0), joined(0), step(0, 0, 1), arrived(0, 1, 1.2), dropped(0, 1, 1.2), ended(2)]
    late = views.swimlanes(tables_of_records(records)).traverse(lambda element: element, [hv.Rectangles])[-1]
    assert late.label == "not merged" and list(late["reason"]) == ["late"]
    glyphs = [renderer.glyph for renderer in drawn(views.swimlanes(tables_of_records(records))).renderers]
    assert any(getattr(glyph, "hatch_pattern", None) == "/" for glyph in glyphs)


def test_each_learner_has_its_colour_in_the_lanes() -> None:
    figure = drawn(views.swimlanes(faulty(), learners=[2, 0]))
    steps = next(item for item in figure.legend[0].items if item.label.value == "step").renderers[0].data_source.data
    assert set(zip(np.floor(steps["top"]), steps["color"], strict=True)) == {(1, LIGHT.lines[2]), (0, LIGHT.lines[0])}
    strips = views.swimlanes(long()).traverse(lambda element: element, [hv.Image])
    assert tuple(strip.opts.get(backend="bokeh").kwargs["cmap"][-1].upper() for strip in strips) == LIGHT.lines[:4]


def test_a_part_of_a_long_run_has_boxes_again_and_arrows() -> None:
    whole = views.swimlanes(long())
    part = views.swimlanes(faulty(), start_s=1.0, end_s=3.0)
    assert whole.traverse(lambda element: element, [hv.Image])
    assert not part.traverse(lambda element: element, [hv.Image])
    assert {"contribution", "update"} <= {
        element.label for element in part.traverse(lambda layer: layer, [hv.Segments])
    }
    assert drawn(part).x_range.start == 1.0


def test_goodput_and_badput_fill_the_whole() -> None:
    areas = views.goodput(faulty(), bins=20).traverse(lambda element: element, [hv.Area])
    assert areas[0].label == "goodput" and {"down", "injected"} <= {area.label for area in areas}
    top = areas[-1].dimension_values("top")
    assert np.allclose(top[top > 0], 1.0)


def test_excluded_learners_are_hatched_not_only_coloured() -> None:
    figure = drawn(views.contributions(faulty()))
    hatched = [renderer for renderer in figure.renderers if getattr(renderer.glyph, "hatch_pattern", None) == "/"]
    assert len(hatched) >= 1
    assert [figure.yaxis[0].major_label_overrides[row] for row in (2, 1, 0)] == ["L0", "L1", "L2"]


def test_waits_longer_than_the_bound_stand_out() -> None:
    steps = [step(0, t / 10, (t + 1) / 10, t + 1) for t in range(200)]
    healed = rec(Kind.LEARNER_HEALED, 0, peer=3)
    merges = [merged(t, t / 10, t, (0,)) for t in range(1, 20)] + [merged(30, 12, 20, (0,)), merged(31, 12.1, 21, (0,))]
    run = tables_of_records(sorted([began(0), joined(0), healed, *steps, *merges, ended(20)], key=lambda r: r.time_ns))
    labels = {element.label for element in views.waits(run).traverse(lambda layer: layer, [hv.Segments])}
    assert labels == {"wait", "longer than B"}


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda: views.loss(faulty(), theme="blue"), "theme = 'blue'; allowed: light, dark"),
        (lambda: views.loss(faulty(), x="steps"), "x = 'steps'; allowed: tokens_processed"),
        (lambda: views.staleness(faulty(), measure="age"), "measure = 'age'; allowed: versions"),
        (lambda: views.loss(7), " int cannot"),
        (lambda: views.save({}, "page.txt"), "type page.html"),
    ],
)
def test_invalid_figure_arguments_are_refused_with_the_choices(call: Any, message: str) -> None:
    with pytest.raises(ConfigError, match=re.escape(message)):
        call()


def test_a_page_asks_for_nothing_outside_and_escapes_its_texts(tmp_path: Path) -> None:
    name = "$$x$$ </script><script>alert(1)</script>"
    made = {"<b>loss</b>": views.loss({name: faulty(), "b": faulty()}), "lanes": views.swimlanes(faulty())}
    page = views.save(made, tmp_path / "page.html", title="a <b>").read_text(encoding="utf-8")
    assert addresses(page) == []
    assert "@import" not in page and "url(http" not in page
    assert "<b>loss</b>" not in page and "&lt;b&gt;loss" in page
    assert "<script>alert(1)" not in page and "$$x$$" not in page


def test_a_figure_that_nobody_holds_is_gone() -> None:
    from workbench.views import figure_style

    left = weakref.ref(figure_style.render_bokeh(views.norms(faulty())))
    gc.collect()
    assert left() is None


@pytest.mark.parametrize(
    ("high", "kind"), [(0.003, BasicTickFormatter), (0.5, None), (9_999.0, None), (1e6, NumeralTickFormatter)]
)
def test_ticks_of_small_numbers_keep_their_zeros_and_those_of_large_ones_their_thousands(
    high: float, kind: Any
) -> None:
    options = AxisSpec("loss", "loss less that of A [nat]", -high / 10, high).formatter()
    assert [type(option) for option in options.values()] == ([] if kind is None else [kind])
    if kind is BasicTickFormatter:
        assert options[""].power_limit_low <= -6
    assert AxisSpec("loss", "loss", 1e-3, high, log=True).formatter() == {}


@pytest.mark.parametrize("name", ["staleness", "contributions"])
def test_a_fault_tints_its_learners_row_alone_and_one_of_the_syncer_all_rows(name: str) -> None:
    made = getattr(views, name)(faulty())
    boxes = next(element for element in made.traverse(lambda layer: layer, [hv.Rectangles]) if "fault" in element.vdims)
    rows = {label: (low, high) for _, low, _, high, label in boxes.data.itertuples(index=False)}
    height = {f"L{m}": (1.5 - m, 2.5 - m) for m in range(3)}
    assert rows == {name: height[name[-2:]] for name in ("kill L1", "nan L0", "stall L2", "slow L0")}
    spans = next(iter(made.traverse(lambda element: element, [hv.VSpans])))
    assert list(spans["fault"]) == ["kill syncer"]


def test_names_of_faults_never_lie_over_each_other_or_beyond_the_edge() -> None:
    injected = [EventBand(3, "slow", "slow L0", 1.0 + n / 100, 2.0) for n in range(8)]
    across = AxisSpec("time_s", "time [s]", 0.0, 10.0)
    look = FigureStyle.of(640, 260, "light")
    labels = _place_band_labels(injected, across, look)
    assert [label.line for label in labels] == list(range(7)) and labels[-1].text == "and 2 more"
    [label] = _place_band_labels([EventBand(3, "slow", "slow L0", 9.9, 10.0)], across, look)
    assert (label.x, label.align) == (9.9, "right")


def test_a_figure_as_narrow_as_a_column_names_every_fault(tmp_path: Path) -> None:
    figure = views.loss(DEMO, width=312)
    svg = views.save(figure, tmp_path / "loss.svg").read_text(encoding="utf-8")
    assert [name for name in ("slow L2", "nan L0", "delay L0", "cut L3", "kill L1") if name not in svg] == []
    plot = drawn(figure)
    assert figure.opts.get().kwargs["width"] - plot.min_border_left - plot.min_border_right > 200


def test_staleness_has_whole_ticks_and_explains_the_colour_of_faults(tmp_path: Path) -> None:
    figure = views.staleness(DEMO)
    svg = views.save(figure, tmp_path / "staleness.svg").read_text(encoding="utf-8")
    assert not re.search(r">\d\.\d+</text>", svg) and ">1</text>" in svg
    (scale,) = drawn(figure).select({"type": ColorBar})
    assert (scale.ticker.min_interval, len(scale.color_mapper.palette)) == (1, 2)
    assert "fault" in figure.opts.get().kwargs["title"]
    assert "fault" not in views.staleness(open_tape(DEMO).wb.staleness()).opts.get().kwargs["title"]


def test_matplotlib_axes_are_refused_with_a_call_that_takes_them() -> None:
    ax = Figure().add_subplot()
    with pytest.raises(TypeError, match=r"wb\.views\.save") as refusal:
        views.staleness(DEMO, ax=ax)
    advised_call = str(refusal.value).rpartition("as in ")[2]
    points = eval(advised_call, {"tape": open_tape(DEMO), "ax": ax})
    assert points.axes is ax and points.get_offsets()[:, 1].min() == open_tape(DEMO).wb.efficiency()["loss"].min()


@pytest.mark.parametrize("name", [*FIGURES, "training_curves"])
def test_figures_are_drawn_on_canvas(name: str) -> None:
    panels = drawn(getattr(views, name)(faulty())).select({"type": Plot})
    assert {panel.output_backend for panel in panels} == {"canvas"}


@pytest.mark.parametrize("name", FIGURES)
def test_a_hundred_thousand_steps_stay_few_points(name: str) -> None:
    assert points(drawn(getattr(views, name)(long()))) <= 12_000
