"""Figures with a sentence that says what they show and their numbers as a table, in notebooks and as an HTML file."""

from __future__ import annotations

from collections.abc import Mapping
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
from bokeh.embed import components
from bokeh.models import GridPlot, Plot
from bokeh.models.renderers import GlyphRenderer
from bokeh.util.paths import bokehjs_path
from markupsafe import Markup

from workbench import views
from workbench.errors import ConfigError
from workbench.exporters.api import AtomicOutput
from workbench.utils.paths import local_path
from workbench.views.lines import evenly
from workbench.views.markup import data_table, details, html, join
from workbench.views.palette import theme_of
from workbench.views.sources import FigureSource
from workbench.views.tape_text import word

if TYPE_CHECKING:
    import panel as pn

ROWS_MAX = 40
"""Most rows of a layer's table; of more data, evenly spread rows are kept."""
HIDDEN = ("index", "level_0")


def caption(name: str) -> str:
    """Return a sentence that says what a figure shows."""
    lines = (getattr(views, name).__doc__ or "").strip().splitlines()
    return lines[0] if lines else ""


def figure_table_html(figure: Any) -> Markup:
    """Return a table for each layer with data."""
    if isinstance(figure, GridPlot):
        panels: list[Any] = [child[0] for child in figure.children if isinstance(child[0], Plot)]
        return join(html("<h3>{}</h3>{}", panel.title.text, figure_table_html(panel)) for panel in panels)
    labels = {
        id(renderer): item.label.value
        for legend in figure.legend
        for item in legend.items
        for renderer in item.renderers
    }
    seen: set[int] = set()
    parts = []
    for renderer in (candidate for candidate in figure.renderers if isinstance(candidate, GlyphRenderer)):
        source: Any = renderer.data_source
        if "image" in source.data and id(source) not in seen:
            seen.add(id(source))
            parts += [_image(np.asarray(image, float), _names(figure)) for image in source.data["image"]]
            continue
        columns = {name: np.asarray(values) for name, values in source.data.items() if name not in HIDDEN}
        columns = {name: values for name, values in columns.items() if values.ndim == 1 and values.dtype != object}
        if id(source) not in seen and columns and len(next(iter(columns.values()))):
            seen.add(id(source))
            parts.append(_table(str(labels.get(id(renderer), "")) or "rows", columns))
    return join(parts) or html('<p class="quiet">This figure has no table; its numbers are in the CSV export.</p>')


def _names(figure: Any) -> dict[int, str]:
    """Return the names of an image's rows, from the axis."""
    written = [axis.major_label_overrides for axis in figure.left if axis.major_label_overrides]
    return {round(at): str(text) for at, text in (written[0] if written else {}).items()}


def _image(image: Any, names: dict[int, str]) -> str:
    """Return a row for each row of an image with data, the uppermost first."""
    rows = []
    for number, values in reversed(list(enumerate(image))):
        finite = values[np.isfinite(values)] if values.ndim == 1 else values[:0]
        if len(finite):
            stats = (len(finite), finite.min(), finite.mean(), finite.max())
            rows.append((_text(names.get(number, number)), *map(_text, stats)))
    heads = ("row", "cells", "least", "mean", "most")
    return data_table(heads, rows, caption="each row of the picture") if rows else ""


def _table(label: str, columns: dict[str, Any]) -> str:
    count = min(len(values) for values in columns.values())
    kept = evenly(count, ROWS_MAX).tolist()
    rows = [[_text(values[row]) for values in columns.values()] for row in kept]
    more = f", subsampled ({count - len(kept):,} not shown)" if count > len(kept) else ""
    return data_table([word(name) for name in columns], rows, caption=f"{label}{more}")


def _text(value: Any) -> str:
    if isinstance(value, float | np.floating):
        return f"{value:.4g}" if np.isfinite(value) else "–"
    return str(value)


def described(name: str, source: FigureSource, **options: Any) -> pn.Column:
    """Return a figure with a sentence about it and a table of its numbers that unfolds.

    Parameters
    ----------
    name : str
        Of a figure, as in ``"goodput"``.
    source : tape, run folder, run
        Source of the figure.
    options
        Of the figure.

    Returns
    -------
    panel.Column

    Raises
    ------
    ConfigError
        There is no such figure, or it cannot be drawn from this.
    """
    if name not in views.FIGURES:
        raise ConfigError(f"there is no figure {name!r}; there are {', '.join(views.FIGURES)}")
    import panel as pn

    from workbench.views import figure_style  # it loads the backend

    drawn = figure_style.rendered(getattr(views, name)(source, **options))
    return pn.Column(
        pn.pane.Bokeh(drawn, sizing_mode="stretch_width"),
        pn.pane.HTML(words_html(caption(name), drawn), sizing_mode="stretch_width"),
        sizing_mode="stretch_width",
    )


def words_html(sentence: str, figure: Any) -> Markup:
    paragraph = html("<p>{}</p>", sentence) if sentence else ""
    return join([paragraph, details("its numbers as a table", figure_table_html(figure))])


FigureLike = Any
"""A figure, or several by their headings."""

PAGE = """<!DOCTYPE html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title}</title>
<style>
body {{ background: {ground}; color: {text}; font-family: system-ui, sans-serif; margin: 1.5rem; }}
h1 {{ font-size: 1.2rem; }} h2 {{ font-size: 1rem; font-weight: 600; margin: 1.5rem 0 .25rem; }}
details {{ margin: .25rem 0 0; font-size: .85rem; }} table {{ border-collapse: collapse; margin: .5rem 0; }}
caption {{ text-align: left; font-weight: 600; }} td, th {{ text-align: right; padding: 0 .75rem 0 0; }}
</style>
<script>
{library}
</script>
{script}
</head>
<body>
<h1>{title}</h1>
{body}
</body>
</html>
"""


def to_html(
    figures: FigureLike,
    title: str = "workbench",
    theme: str = "light",
    before: str = "",
    sentences: Mapping[str, str] | None = None,
) -> str:
    """Return a page with figures and their numbers as tables; it needs no network and no server.

    Parameters
    ----------
    figures : figure, or mapping of heading to figure
    title : str
        Of the page.
    theme : str
        Of the page; that of the figures is their own.
    before : str
        HTML that stands above the figures.
    sentences : mapping of heading to str, optional
        Sentences that say what the figures show.
    """
    from workbench.views import figure_style  # it loads the backend

    colours = theme_of(theme)
    named: Mapping[str, Any] = figures if isinstance(figures, Mapping) else {"": figures}
    models = {str(number): figure_style.rendered(figure) for number, figure in enumerate(named.values())}
    script, parts = components(models) if models else ("", {})
    body = [Markup(before)]
    for key, heading in zip(models, named, strict=True):
        if heading:
            body.append(html("<h2>{}</h2>", heading))
        body += [Markup(parts[key]), words_html((sentences or {}).get(heading, ""), models[key])]
    library = (Path(bokehjs_path()) / "js" / "bokeh.min.js").read_text(encoding="utf-8")  # others need files beside it
    looks = {"ground": colours.ground, "text": colours.text}
    return str(html(PAGE, title=title, library=Markup(library), script=Markup(script), body=join(body, "\n"), **looks))


def save(figures: FigureLike, path: str | PathLike[str], title: str = "workbench", theme: str = "light") -> Path:
    """Save figures as PDF, PNG, SVG or HTML, by the suffix of ``path``; return the path.

    Parameters
    ----------
    figures : figure, layout, or mapping of heading to figure
        An image has the ``width`` and ``height`` of its figures, at 96 pixels per inch.
    path : path
        Ends in .pdf, .png, .svg or .html.
    title, theme : str
        Of an HTML page (`to_html`); figures keep their own.

    Raises
    ------
    ConfigError
        For another suffix, or a path that cannot be written.
    StorageFull
        The disk is full; an existing file is kept.
    """
    target = local_path(path)
    suffix = target.suffix.lower()
    if suffix == ".html":
        content = to_html(figures, title, theme).encode()
    elif suffix in (".pdf", ".png", ".svg"):
        from workbench.views import static

        content = static.render(figures, suffix[1:], theme=theme)
    else:
        raise ConfigError(
            f"{target} does not end in .html, .pdf, .png or .svg; type {target.parent / target.stem}.html"
        )
    with AtomicOutput(target, folder=False, force=True) as partial:
        partial.write_bytes(content)
    return target
