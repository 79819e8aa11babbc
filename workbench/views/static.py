"""Figures as PDF, PNG and SVG, through HoloViews' matplotlib backend.

A figure is defined once, with Bokeh options. `render` translates those of each layer to matplotlib's, and draws by
itself what the Bokeh hooks of `workbench.views.figure_style` would: the theme, hatching, and the names of faults.
"""

import base64
import io
import math
import re
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any

import holoviews as hv
import matplotlib as mpl
from holoviews.plotting.mpl import MPLRenderer
from matplotlib.axes import Axes
from matplotlib.collections import PolyCollection
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.patches import Patch
from matplotlib.ticker import EngFormatter, LogFormatter, MaxNLocator

from workbench.errors import ConfigError
from workbench.views.figure_style import HEIGHT, LINE_HEIGHT, PLAIN_HIGH, HatchHook, ThemeHook
from workbench.views.markup import html
from workbench.views.palette import PAPER, Theme, get_theme, line_colour
from workbench.views.static_layout import fit_panel, wrap_titles

METADATA: dict[str, dict[str, None]] = {
    "pdf": {"CreationDate": None},
    "png": {"Software": None},
    "svg": dict.fromkeys(("Creator", "Date", "Format", "Type")),
}
"""Metadata that is left out of each format, so that the same figure gives the same file."""
PIXELS_PER_INCH = 96
POINTS_PER_PIXEL = 0.75
WIDTH = 760
"""Default width of a figure [pixels]."""
PANEL_WIDTH = 440
"""Default width of a panel beside others [pixels]."""
PAPER_RC_PARAMS = {
    "font.family": ["STIXGeneral", "DejaVu Sans"],  # like Times, and part of matplotlib; the second has further signs
    "font.size": 8,
    **dict.fromkeys(("xtick.labelsize", "ytick.labelsize", "legend.fontsize"), 6),
    **dict.fromkeys(("axes.linewidth", "xtick.major.width", "ytick.major.width"), 0.5),
    "legend.frameon": True,  # it stands over the data
    "legend.edgecolor": "none",
    "legend.handlelength": 3.5,  # enough for the dashes
}
"""Matplotlib's settings for a column of a paper whose text has 10 points."""
DASHES = {"solid": "-", "dashed": "--", "dotted": ":", "dotdash": "-.", "dashdot": "-."}
MARKERS = {"triangle": "^", "inverted_triangle": "v", "square": "s", "diamond": "D", "x": "X", "cross": "+"}
SHARED_OPTIONS = (
    *("title", "xlabel", "ylabel", "xlim", "ylim", "logx", "xticks", "yticks", "xrotation", "padding", "invert_axes"),
    *("invert_xaxis", "invert_yaxis", "interpolation", "apply_ranges", "clim", "stacked", "multi_level", "show_grid"),
)
"""Plot options that mean the same in both backends."""
FILLED = (hv.Area, hv.Rectangles, hv.VSpans, hv.HSpans, hv.Spread, hv.Histogram)
"""Elements that are drawn as areas."""
BANDS_LABEL = "_bands"
"""Label of the artist that holds the bands of faults; matplotlib's legends skip it for its underscore."""
_NOT_IN_XML = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]")

type Options = dict[str, Any]
type LegendHandles = dict[str, Any]
"""The samples of a legend, by their labels."""

_lock = threading.Lock()  # rcParams are global, and the pages export from several threads


def render(figure: Any, format: str, *, theme: str = "light", dpi: int = 200) -> bytes:
    """Return the bytes of an image file.

    Parameters
    ----------
    figure : figure, layout, or mapping of heading to figure
    format : {"pdf", "png", "svg"}
    theme : {"light", "dark", "paper"}
        For figures that have none of their own.
    dpi : int
        Resolution of a PNG, and of heat maps in the other formats.
    """
    panels, columns = _list_panels(figure)
    rows = math.ceil(len(panels) / columns)
    all_options = [_get_bokeh_options(panel) for panel in panels]
    theme_hook = _find_hook(all_options[0], ThemeHook)
    colours = theme_hook.theme if theme_hook else get_theme(theme)
    default_width = WIDTH if columns == 1 else PANEL_WIDTH
    width = max(options.get("width") or default_width for options in all_options)
    height = max(options.get("height") or HEIGHT for options in all_options)

    with themed_figure(columns * width, rows * height, colours, layout="constrained") as canvas:
        axes = [canvas.add_subplot(rows, columns, number + 1) for number in range(len(panels))]
        # The first panel is drawn last: HoloViews' spans overwrite the labels of a figure's first axes.
        legends = [_draw_panel(panel, ax, colours) for panel, ax in zip(panels[::-1], axes[::-1], strict=True)]
        legends.reverse()
        if isinstance(figure, hv.Layout) and _add_shared_legend(canvas, legends):
            legends = [{} for _ in panels]

        titles = {}
        for ax, handles, options in zip(axes, legends, all_options, strict=True):
            position = "best" if colours is PAPER else options.get("legend_position", "right")
            titles[ax] = fit_panel(ax, ax.get_title("left"), handles, position, width, height)
        wrap_titles(canvas, titles, columns)
        return encode(canvas, format, dpi)


@contextmanager
def themed(theme: Theme) -> Iterator[None]:
    """Give matplotlib the colours and fonts of a theme; other threads wait meanwhile."""
    with _lock, mpl.rc_context(_build_rc_params(theme)):
        yield


@contextmanager
def themed_figure(width: float, height: float, theme: Theme, **options: Any) -> Iterator[Figure]:
    """Yield an empty matplotlib figure of this size [pixels]; draw and `encode` it inside the block."""
    with themed(theme):
        yield Figure((width / PIXELS_PER_INCH, height / PIXELS_PER_INCH), dpi=PIXELS_PER_INCH, **options)


def encode(canvas: Figure, format: str, dpi: int = PIXELS_PER_INCH) -> bytes:
    """Return a matplotlib figure as ``pdf``, ``png`` or ``svg``."""
    buffer = io.BytesIO()
    canvas.savefig(buffer, format=format, dpi=dpi, metadata=METADATA[format])
    if format == "svg":  # matplotlib escapes markup, but writes control characters as they are
        return _NOT_IN_XML.sub("\N{REPLACEMENT CHARACTER}", buffer.getvalue().decode()).encode()
    return buffer.getvalue()


def svg_text(figure: Any) -> str:
    """Return a figure as an ``<svg>`` element, which is valid as a file and inside HTML."""
    return svg_element(render(figure, "svg"))


def image_html(figure: Any, alt_text: str) -> str:
    """Return a figure as an ``<img>``, which notebook viewers keep where they remove inline SVG."""
    source = base64.b64encode(svg_text(figure).encode()).decode()
    return html(t'<img style="max-width:100%" alt="{alt_text}" src="data:image/svg+xml;base64,{source}">')


def svg_element(document: bytes) -> str:
    """Return the ``<svg>`` element of a file that matplotlib wrote."""
    return '<svg role="img"' + document.decode().partition("<svg")[2]


def _list_panels(figure: Any) -> tuple[list[Any], int]:
    """Return the panels of a figure, and how many stand in a row. Those of a mapping get its headings as titles."""
    if isinstance(figure, hv.Element | hv.Overlay | hv.NdOverlay):
        return [figure], 1

    panels = []
    if isinstance(figure, hv.Layout | hv.NdLayout) and len(figure):
        for item in figure:
            parts, _ = _list_panels(item)
            panels += parts
        return panels, figure.shape[1]

    if not isinstance(figure, Mapping) or not figure:
        raise ConfigError(f"a {type(figure).__name__} cannot be saved as an image; give a figure of wb.views")
    for heading, item in figure.items():
        parts, _ = _list_panels(item)
        for part in parts:
            title = heading
            if len(parts) > 1:
                title = f"{heading}: {_get_bokeh_options(part).get('title', '')}"
            panels.append(part.opts(title=title, backend="bokeh", clone=True))
    return panels, 1


def _build_rc_params(theme: Theme) -> Any:
    """Return matplotlib's settings for a theme, and for files that keep their text and come out the same each time."""
    return {
        **dict.fromkeys(("figure.facecolor", "axes.facecolor", "savefig.facecolor"), theme.ground),
        **dict.fromkeys(("text.color", "axes.labelcolor", "xtick.color", "ytick.color"), theme.text),
        "axes.edgecolor": theme.faint,
        "font.size": 9,
        "hatch.color": theme.faint,
        "legend.frameon": False,
        "pdf.fonttype": 42,  # publishers refuse Type 3 fonts
        "svg.fonttype": "none",  # text stays text, and does not become paths
        "svg.hashsalt": "workbench",  # the ids of elements would otherwise be random
        "text.parse_math": False,  # a dollar sign in a run's name is text
        **(PAPER_RC_PARAMS if theme is PAPER else {}),
    }


def _get_bokeh_options(obj: Any) -> Options:
    return dict(obj.opts.get(backend="bokeh", defaults=False).kwargs)


def _find_hook(options: Options, kind: type) -> Any:
    """Return the first Bokeh hook of a type, or None."""
    return next((hook for hook in options.get("hooks", ()) if isinstance(hook, kind)), None)


# One panel


def _draw_panel(panel: Any, ax: Axes, theme: Theme) -> LegendHandles:
    """Draw a panel into ``ax``, and return the entries for its legend."""
    labels, layers = zip(*_flatten_layers(panel), strict=True)
    layer_options = [_get_bokeh_options(layer) for layer in layers]
    options = layer_options[0] | _get_bokeh_options(panel)

    distinct_labels = list(dict.fromkeys(labels))
    handles = {}
    elements = []
    for label, layer, bokeh in zip(labels, layers, layer_options, strict=True):
        style = _translate_style(layer, bokeh, default_colour=line_colour(theme, distinct_labels.index(label)))
        element = layer.clone(link=False)
        if isinstance(layer, hv.VSpans) and bokeh.get("apply_ranges") is False:
            # These are the bands of faults. HoloViews would make an artist for each, and a run can have thousands.
            element = layer.clone([], link=False)
            style["hooks"] = [partial(_draw_bands, layer, style["facecolor"], style["alpha"])]
        elements.append(_apply_options(element, style | _select_shared(bokeh)))
        if label and options.get("show_legend", True):
            handles[label] = _make_legend_handle(layer, style)

    overlay = hv.Overlay(elements) if len(elements) > 1 else elements[0]
    frame_options = {
        "title": "",
        "aspect": "auto",
        "show_legend": isinstance(overlay, hv.Bars),  # their groups are no layers, so HoloViews has to name them
        "sublabel_format": "",
        "bgcolor": theme.ground,
    }
    MPLRenderer.get_plot(_apply_options(overlay, _select_shared(options) | frame_options), fig=ax.figure, axis=ax)
    if options.get("logy"):  # HoloViews sets the scale before the limits, which fails for a panel without data
        ax.set_yscale("log")
        if "ylim" not in options:
            ax.autoscale(axis="y")
    # `chart` doubles the braces in a title, which HoloViews takes for a template.
    ax.set_title(options.get("title", "").replace("{{", "{").replace("}}", "}"), loc="left")

    heat_maps = [bokeh for bokeh in layer_options if bokeh.get("colorbar")]
    if heat_maps:
        _add_colorbar(ax, heat_maps[-1])
    _format_ticks(ax, options)
    _hide_axes(ax, options)
    theme_hook = _find_hook(options, ThemeHook)
    if theme_hook:
        # A layer turns the boxes off with an alpha of 0, as the labels of a regime map do.
        if all(bokeh.get("background_fill_alpha", 1) for bokeh in layer_options):
            _add_text_backgrounds(ax, theme_hook.theme)
        _name_faults(ax, theme_hook)
    return handles


def _draw_bands(spans: hv.VSpans, colour: str, alpha: float | None, plot: Any, _element: Any) -> None:
    """Draw spans over the whole height of a panel, as one collection. This is a hook of HoloViews' ``plot``."""
    ax = plot.handles["axis"]
    edges = zip(spans.dimension_values(0).tolist(), spans.dimension_values(1).tolist(), strict=True)
    boxes = [[(start, 0), (end, 0), (end, 1), (start, 1)] for start, end in edges]
    if boxes:
        bands = PolyCollection(boxes, facecolors=colour, alpha=alpha, linewidths=0, transform=ax.get_xaxis_transform())
        bands.set_label(BANDS_LABEL)
        ax.add_collection(bands, autolim=False)


def _flatten_layers(obj: Any, label: str = "") -> Iterator[tuple[str, Any]]:
    """Yield each element of nested overlays with its label, which within an ``NdOverlay`` is its key."""
    if isinstance(obj, hv.NdOverlay):
        for key, item in obj.data.items():
            yield from _flatten_layers(item, ", ".join(map(str, key)))
    elif isinstance(obj, hv.Overlay):
        for item in obj:
            yield from _flatten_layers(item, label)
    else:
        yield label or obj.label, obj


def _select_shared(options: Options) -> Options:
    return {name: options[name] for name in SHARED_OPTIONS if name in options}


def _apply_options(obj: Any, options: Options) -> Any:
    """Return a copy of an object with those of the matplotlib options that its type has."""
    groups = hv.Store.options("matplotlib")[type(obj).__name__].groups
    allowed = {name for group in groups.values() for name in group.allowed_keywords.values}
    known = {name: value for name, value in options.items() if name in allowed and value is not None}
    if isinstance(obj, hv.VSpans | hv.HSpans):
        known["color"] = None  # their default would override the facecolor
    return obj.opts(**known, backend="matplotlib", clone=True)


def _translate_style(element: Any, bokeh: Options, default_colour: str) -> Options:
    """Return the matplotlib style of an element with the options ``bokeh``. None leaves an option at its default."""
    if isinstance(element, hv.Labels):
        size = float(bokeh.get("text_font_size", "9pt").removesuffix("pt"))
        return {"color": bokeh.get("text_color"), "size": size, "horizontalalignment": bokeh.get("text_align")}

    colour = bokeh.get("color") or bokeh.get("fill_color") or bokeh.get("line_color")
    style = {"alpha": bokeh.get("fill_alpha", bokeh.get("alpha")), "cmap": bokeh.get("cmap")}
    if isinstance(element, hv.Bars) and element.ndims > 1:  # without a colour, each group gets its own
        return style | {"color": colour}
    if colour is None:
        colour = default_colour
    linewidth = POINTS_PER_PIXEL * bokeh.get("line_width", 2)

    if isinstance(element, hv.Area | hv.Spread | hv.Histogram):  # each backend has a default for one of these colours
        style.update(color=colour, facecolor=colour, linewidth=0)
    elif isinstance(element, FILLED):
        style.update(facecolor=colour, edgecolor=bokeh.get("line_color", colour), linewidth=0)
        if "line_color" in bokeh and bokeh.get("line_alpha") != 0:
            style.update(linewidth=linewidth)
        hatch = _find_hook(bokeh, HatchHook)
        if hatch:  # matplotlib hatches in the colour of the edge
            style.update(hatch="////", edgecolor=hatch.colour or hatch.theme.faint)
    elif isinstance(element, hv.Scatter | hv.Points):
        area = (POINTS_PER_PIXEL * bokeh.get("size", 5)) ** 2
        style.update(color=colour, s=area, marker=MARKERS.get(bokeh.get("marker", ""), "o"))
    elif isinstance(element, hv.ErrorBars):
        style.update(edgecolor=colour, linewidth=linewidth)
    else:
        style.update(color=colour, linewidth=linewidth, linestyle=DASHES.get(str(bokeh.get("line_dash")), "-"))
    return style


def _add_colorbar(ax: Axes, bokeh: Options) -> None:
    """Put a colour bar beside the last heat map, with whole ticks if its options ``bokeh`` ask for them."""
    bokeh_ticker = bokeh.get("colorbar_opts", {}).get("ticker")
    ticks = None
    # A colour bar of counts has Bokeh's ticks at least 1 apart.
    if getattr(bokeh_ticker, "min_interval", 0) >= 1:
        ticks = MaxNLocator(nbins=5, integer=True)
    heat_maps = ax.images or [artist for artist in ax.collections if artist.get_label() != BANDS_LABEL]
    ax.figure.colorbar(heat_maps[-1], cax=ax.inset_axes((1.02, 0, 0.02, 1)), ticks=ticks)


class _DecimalLogFormatter(LogFormatter):
    """A formatter that labels the same ticks as matplotlib's, but with plain decimals."""

    def __call__(self, x: float, pos: int | None = None) -> str:
        if super().__call__(x, pos):
            return f"{x:g}"
        return ""


def _format_ticks(ax: Axes, options: Options) -> None:
    """Write the ticks of a logarithmic axis as decimals, and large ones of a linear axis with an SI prefix, as 20k.

    Ticks that the Bokeh ``options`` give with their labels keep these.
    """
    for option, axis in (("xticks", ax.xaxis), ("yticks", ax.yaxis)):
        if option in options:
            axis.minorticks_off()
            if not isinstance(axis.get_major_formatter(), LogFormatter):
                continue
        if axis.get_scale() == "log":  # the default writes mathtext, which is switched off
            axis.set_major_formatter("{x:g}")
            axis.set_minor_formatter(_DecimalLogFormatter())
        elif max(map(abs, axis.get_view_interval())) >= PLAIN_HIGH:
            axis.set_major_formatter(EngFormatter(sep=""))


def _hide_axes(ax: Axes, options: Options) -> None:
    """Hide each axis that the Bokeh ``options`` turn off, as with ``xaxis=None``."""
    for option, axis, side in (("xaxis", ax.xaxis, "bottom"), ("yaxis", ax.yaxis, "left")):
        if not options.get(option, True):
            axis.set_visible(False)
            ax.spines[side].set_visible(False)


def _add_text_backgrounds(ax: Axes, theme: Theme) -> None:
    """Bring the texts of a panel to the front, on translucent boxes, so that they can be read over the data."""
    for text in ax.texts:
        text.set_zorder(len(ax.get_children()))
        text.set_bbox({"facecolor": theme.ground, "alpha": 0.75, "linewidth": 0, "pad": 1})


def _name_faults(ax: Axes, theme_hook: ThemeHook) -> None:
    """Write the names of faults and changes of settings at the upper edge of a panel, where the hook has them."""
    for name in theme_hook.names:
        ax.annotate(
            name.text,
            xy=(name.x, 1),
            xycoords=("data", "axes fraction"),
            xytext=(name.offset, -POINTS_PER_PIXEL * (2 + LINE_HEIGHT * name.line)),
            textcoords="offset points",
            ha=name.align,
            va="top",
            fontsize=8,
        )


# Legends


def _make_legend_handle(element: Any, style: Options) -> Any:
    """Return the sample of an element with this matplotlib style: a patch, a marker or a line."""
    colour = style.get("facecolor") or style.get("color") or style.get("edgecolor")
    if not isinstance(colour, str) or not mpl.colors.is_color_like(colour):  # it is mapped from data
        colour = "grey"
    if isinstance(element, FILLED):
        return Patch(facecolor=colour, alpha=style["alpha"], hatch=style.get("hatch"))
    linestyle: Any = style.get("linestyle", "-")
    if "marker" in style:
        linestyle = ""
    return Line2D([], [], color=colour, alpha=style.get("alpha"), marker=style.get("marker"), linestyle=linestyle)


def _add_shared_legend(canvas: Figure, legends: list[LegendHandles]) -> bool:
    """Put one legend below a grid if several panels have one, all with the same labels; return whether they do."""
    legends = [handles for handles in legends if handles]
    if len(legends) < 2:
        return False
    first, *others = legends
    if any(list(handles) != list(first) for handles in others):
        return False

    for columns in (3, 2, 1):  # as many as fit
        shared = canvas.legend(list(first.values()), list(first), loc="outside lower center", ncols=columns)
        if columns == 1 or shared.get_window_extent().width <= canvas.bbox.width:
            break
        shared.remove()
    return True
