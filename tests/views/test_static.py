"""Figures saved through matplotlib have the data, colours and labels of the interactive ones."""

import io
from pathlib import Path

import holoviews as hv
import numpy as np
import pytest
import xarray as xr
from matplotlib.text import Text
from PIL import Image, ImageColor

from tests.views.runs import faulty, nothing
from tests.views.test_svg_and_gif import texts
from workbench import ConfigError, views
from workbench.views import static
from workbench.views.palette import GREEN


@pytest.mark.parametrize("name", ["swimlanes", "loss"])
def test_a_figure_keeps_its_labels_and_legend(name: str) -> None:
    figure = getattr(views, name)(faulty())
    options = figure.opts.get(backend="bokeh").kwargs
    expected = {options["title"], options["xlabel"], options["ylabel"]}
    expected |= {layer.label for layer in figure if options["show_legend"]}
    assert expected - {""} <= set(texts(static.svg_text(figure)))
    assert figure.opts.get(backend="bokeh").kwargs == options and hv.Store.current_backend == "bokeh"


def test_every_panel_of_a_grid_is_labelled_even_without_data() -> None:
    grid = views.training_curves(nothing(), metrics=["train_loss", "grad_norm"], log=True)
    assert texts(static.svg_text(grid)).count("training time [s]") == 2


@pytest.mark.parametrize(("position", "side"), [("right", "below"), ("top", "above"), ("top_right", "inside")])
def test_a_column_of_a_paper_has_room_for_labels_and_legend(position: str, side: str, monkeypatch) -> None:
    runs = dict.fromkeys(["grace = adaptive, merge = rda, max_staleness = 4", "grace = none"], faulty())
    monkeypatch.setattr(static, "encode", lambda canvas, *_: canvas.draw_without_rendering() or canvas)
    canvas = static.render(views.loss(runs, width=320, height=220).opts(legend_position=position), "pdf")
    (ax,) = canvas.axes
    legend = ax.get_legend().get_window_extent()
    for extent in (legend, ax.yaxis.label.get_window_extent(), ax.xaxis.label.get_window_extent()):
        assert canvas.bbox.count_contains(extent.corners()) == 4
    assert ax.bbox.width > 200
    assert (legend.y1 < ax.bbox.y0, legend.y1 > ax.bbox.y1) == (side == "below", side == "above")


@pytest.mark.parametrize(("suffix", "magic"), [("pdf", b"%PDF"), ("PNG", b"\x89PNG"), ("svg", b"<?xml")])
def test_the_suffix_chooses_the_format_and_names_stay_text(tmp_path: Path, suffix: str, magic: bytes) -> None:
    names = ["<script>alert(1)</script>", r"$\nonsense$ {x}", "_private"]
    figure = views.loss(dict.fromkeys(names, faulty()))
    content = views.save({"{heading}": figure}, tmp_path / f"loss.{suffix}").read_bytes()
    assert content.startswith(magic) and b"/Type3" not in content
    if suffix == "svg":
        assert {*names, "{heading}"} <= set(texts(content.decode()))


def test_save_refuses_non_figures_and_unknown_formats(tmp_path: Path) -> None:
    for figure, name in (("text", "a.pdf"), ({}, "a.png"), (views.loss(nothing()), "a.jpg")):
        with pytest.raises(ConfigError):
            views.save(figure, tmp_path / name)
    assert list(tmp_path.iterdir()) == []


def map_with_long_labels():
    rules = ["trimmed mean with outlier guard", "Mahalanobis-weighted median"]
    losses = np.array([2.0, 3.0, 4.0]) + np.random.default_rng(0).normal(0, 0.01, (2, 2, 3))
    runs = xr.Dataset({"val_loss": (("rule", "load", "seed"), losses)}, {"rule": rules, "load": [1, 2]})
    return views.regime_map(runs, width=520)


@pytest.mark.parametrize("columns", [1, 2])
def test_long_row_labels_do_not_push_a_title_out_of_its_panel(columns: int, monkeypatch) -> None:
    figure = map_with_long_labels()
    monkeypatch.setattr(static, "encode", lambda canvas, *_: canvas.draw_without_rendering() or canvas)
    canvas = static.render(hv.Layout([figure] * columns), "png")
    for column, ax in enumerate(canvas.axes):
        (title,) = (text for text in ax.findobj(Text) if text.get_text().startswith("Paired"))
        assert title.get_text().split() == figure.opts.get(backend="bokeh").kwargs["title"].split()
        for extent in (title.get_window_extent(), ax.xaxis.label.get_window_extent()):
            assert canvas.bbox.count_contains(extent.corners()) == 4
            assert extent.x1 < (column + 1) * canvas.bbox.width / columns


def test_each_fault_has_a_band_over_the_whole_height(monkeypatch) -> None:
    figure = views.goodput(faulty())
    (spans,) = figure.traverse(specs=[hv.VSpans])
    monkeypatch.setattr(static, "encode", lambda canvas, *_: canvas)
    (ax,) = static.render(figure, "svg").axes
    (bands,) = (artist for artist in ax.collections if artist.get_label() == static.BANDS_LABEL)
    extents = [path.get_extents().extents.tolist() for path in bands.get_paths()]
    assert extents and extents == [[start, 0, end, 1] for start, end in spans.array(spans.kdims).tolist()]
    assert bands.get_transform() is ax.get_xaxis_transform()


def test_an_area_has_the_colour_of_its_legend() -> None:
    image = Image.open(io.BytesIO(static.render(views.goodput(faulty(), width=600, height=300), "png", dpi=96)))
    assert image.size == (600, 300)
    expected = 0.85 * np.array(ImageColor.getrgb(GREEN)) + 0.15 * 255
    assert (np.abs(np.asarray(image.convert("RGB")) - expected).max(-1) < 8).mean() > 0.15


@pytest.mark.filterwarnings("ignore:Glyph")
def test_control_characters_in_a_name_leave_an_svg_well_formed() -> None:
    figure = views.loss(faulty()).opts(title="run-\x1b[31m\x07", clone=True)
    assert "run-\ufffd[31m\ufffd" in texts(static.svg_text(figure))


def test_an_axis_that_is_turned_off_is_not_drawn():
    views.extension()
    svg = static.svg_text(hv.Curve([0, 1], "across", "upward").opts(xaxis=None, backend="bokeh"))
    assert ("across" in svg, "upward" in svg) == (False, True)
