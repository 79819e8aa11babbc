"""Figures of lines over the run: losses, norms, learners in merges, step times, versions behind, waits."""

import os
from functools import partial
from typing import NamedTuple

import holoviews as hv
import numpy as np
import xarray as xr

from workbench.analysis import spans
from workbench.analysis.metrics.availability import fleet_of, self_stops
from workbench.analysis.metrics.loss_curves import AXES, interpolate_cost
from workbench.analysis.statistics import grouped_spread
from workbench.analysis.tables import NS, Tables, tables_of, unit_of
from workbench.analysis.training_metrics import MetricCurve
from workbench.config import RunConfig
from workbench.errors import ConfigError
from workbench.utils.array_type import Array
from workbench.utils.formatting import percent
from workbench.views.figure_style import (
    AxisPair,
    FigureStyle,
    Layers,
    axis,
    chart,
    dims,
    draw_dots,
    fill,
    line,
    public_figure,
    time_axis,
    zoom_to_the_end,
)
from workbench.views.figure_tables import RANGE, FigureTable, tabulate_line
from workbench.views.lines import FAINT, check_smooth, compute_moving_average, downsample_extremes
from workbench.views.palette import PAPER, VERMILLION, Theme, line_colour, line_dash
from workbench.views.run_sets import draw_mean_losses
from workbench.views.sources import (
    EventBand,
    FigureSource,
    LoadedSource,
    find_span_s,
    is_run_set,
    load_named_sources,
    load_source,
    measure_run_s,
    move_bands,
    open_if_study,
    read_dataset,
    read_event_bands,
    read_merge_times_s,
    read_tables,
)

X_LABELS = {
    "tokens_processed": "tokens processed",
    "tokens_merged": "tokens merged",
    "time_s": "training time [s]",
    "merges": "merges in the evaluated weights",
    "rounds": "rounds opened",
    "bytes_sent": "bytes sent by learners",
    "bytes_total": "bytes in both directions",
}
"""The label of each x axis over which a loss can be drawn."""
COUNTS = {"alive": "process alive", "reachable": "connected", "contributed": "in the merge"}
"""The label of each variable that `participation` draws."""
BINS = 240
"""Default number of parts into which `step_times` cuts the run."""
POINTS_MAX = 800
"""Most points of a learner's line."""
LINES_MAX = 14
"""Most learners with a line each. More are drawn as their median, in a band from their minimum to their maximum."""
BOUND_SAMPLES = 120
"""Number of times at which `waits` computes the liveness bound."""


class _Spread(NamedTuple):
    """A line over time with a band around it; each array is (point,)."""

    time_s: Array
    middle: Array
    low: Array
    high: Array


type CurveArrays = dict[str, _Spread]
"""Lines by their labels."""


@public_figure
def loss(
    source: FigureSource,
    *,
    x: str = "tokens_processed",
    smooth: float = 0.0,
    width: int | None = None,
    height: int | None = None,
    theme: str = "light",
) -> hv.Overlay:
    """Validation loss at each evaluation.

    Parameters
    ----------
    source : tape, run folder, run or Dataset; or a list or dict of them
        The runs to draw, or their ``tape.wb.efficiency()``. The keys of a dict name the lines. For the Dataset of
        `workbench.open_runs` or of a sweep, each setting is drawn as the mean of its seeds, in a band from the lowest
        to the highest, over ``tokens_processed``, ``time_s`` or ``bytes_total``.
    x : str
        ``tokens_processed``, ``tokens_merged``, ``time_s``, ``merges``, ``rounds``, ``bytes_sent`` or ``bytes_total``.
    smooth : float
        Decay of a moving average that is drawn over each line, below 1. With 0 there is none.
    width, height : int, optional
        Size [pixels]. Without a width the figure fills the available space.
    theme : {"light", "dark", "paper"}
        Colours of the figure. ``paper`` is one column wide, has no title, and shows the second half of the curves.

    Returns
    -------
    holoviews.Overlay
        The figure. A notebook shows it, and `save` writes it to a file.

    Raises
    ------
    ConfigError
        For another ``x`` or ``smooth``, or a source that has no loss.

    Examples
    --------
    >>> import workbench as wb
    >>> figure = wb.views.loss("data/demo-tape", x="time_s")
    >>> figure.get_dimension("time_s").label
    'training time [s]'
    """
    if x not in AXES:
        raise ConfigError(f"x = {x!r}; allowed: {', '.join(AXES)}")
    check_smooth(smooth)
    style = FigureStyle.of(width, height, theme)
    source = open_if_study(source)
    if is_run_set(source) and not _is_one_folder(source["run"]):
        if smooth:
            raise ConfigError("smooth is for single runs; the mean over seeds is drawn as it is")
        return draw_mean_losses(source, x, X_LABELS[x], style)
    return _draw_losses(load_named_sources(source), x, smooth, style)


def _draw_losses(runs: dict[str, LoadedSource], x: str, smooth: float, style: FigureStyle) -> hv.Overlay:
    """Draw a line with dots for each run, named by its key. A run that is alone is drawn with its faults."""
    curves = {name: _read_loss_curve(run, x) for name, run in runs.items()}
    positions = [curve.x for curve in curves.values()]
    has_losses = any(map(len, positions))
    if x == "time_s":  # the axis covers each whole run, which lasts beyond its last evaluation
        positions += [np.array(find_span_s(run) or ()) for run in runs.values()]
    losses = np.concatenate([curve.y for curve in curves.values()])
    unit = " or ".join(dict.fromkeys(map(_get_loss_unit, runs.values())))
    axes = axis(x, X_LABELS[x], np.concatenate(positions), room=0.02), axis("loss", f"validation loss [{unit}]", losses)
    if style.theme is PAPER:
        axes = zoom_to_the_end(axes, [(curve.x, curve.y) for curve in curves.values()])

    layers: Layers = []
    tables = []
    bands = []
    if has_losses:
        if len(runs) == 1:
            [(name, run)] = runs.items()
            curves = {"validation loss": curves[name]}
            bands = _read_bands(run, x)
        for number, (label, curve) in enumerate(curves.items()):
            layers += _draw_with_average(curve, axes, label, style.theme, number, smooth, width=2)
            tables.append(tabulate_line(label, axes, curve.x, curve.y, _list_average(curve.y, smooth)))
            colour = line_colour(style.theme, number)
            layers.append(
                draw_dots((curve.x, curve.y), axes, colour, alpha=_choose_opacity(smooth), size=5, tools=["hover"])
            )
    has_legend = len(runs) > 1 or smooth > 0
    return chart(
        layers, style, "Validation loss", axes, bands, tables=tables, empty="nothing was evaluated", legend=has_legend
    )


def _is_one_folder(folders: xr.DataArray) -> bool:
    """Return whether the variable ``run`` of a run set names a single run, whose folder still exists."""
    return folders.size == 1 and os.path.isdir(str(folders.item()))


def _get_loss_unit(source: LoadedSource) -> str:
    if isinstance(source, xr.Dataset):
        return "nats"
    return unit_of(source)


def _read_loss_curve(source: LoadedSource, x: str) -> MetricCurve:
    """Return the validation loss of each evaluation over the cost ``x``, a key of `X_LABELS`, sorted by that cost."""
    efficiency = read_dataset(source, "efficiency", "loss", x)
    order = np.argsort(efficiency[x].values, kind="stable")
    return MetricCurve(x=efficiency[x].values[order].astype(float), y=efficiency["loss"].values[order].astype(float))


def _read_bands(source: LoadedSource, x: str) -> list[EventBand]:
    """Return the faults and the changes of settings at their positions on the axis ``x``."""
    if x == "time_s":
        return read_event_bands(source)
    return move_bands(read_event_bands(source), lambda time_s: interpolate_cost(read_tables(source, "loss"), x, time_s))


def _choose_opacity(smooth: float, opacity: float = 1.0) -> float:
    """Return the opacity of raw values: `FAINT` if ``smooth`` puts a moving average over them, else ``opacity``."""
    if smooth:
        return FAINT
    return opacity


def _list_average(values: Array, smooth: float) -> dict[str, Array]:
    """Return the moving average with the decay ``smooth`` as a column of a table; no column for 0."""
    if not smooth:
        return {}
    return {"moving average": compute_moving_average(values, smooth)}


def _draw_with_average(
    curve: MetricCurve,
    axes: AxisPair,
    label: str,
    theme: Theme,
    number: int,
    smooth: float,
    width: float = 1.5,
    interpolation: str = "linear",
) -> Layers:
    """Draw a line in the colour and dashes of its ``number``, and with ``smooth`` also its moving average.

    ``smooth`` is the decay of that average. ``interpolation`` is the option of a HoloViews ``Curve``, and applies to
    the raw line.
    """
    draw = partial(line, axes=axes, colour=line_colour(theme, number), line_dash=line_dash(theme, number), width=width)
    layers = [draw(curve.x, curve.y, label=label, alpha=_choose_opacity(smooth), interpolation=interpolation)]
    if smooth:
        layers.append(draw(curve.x, compute_moving_average(curve.y, smooth), label=f"{label}, smoothed"))
    return layers


@public_figure
def norms(
    source: FigureSource,
    *,
    smooth: float = 0.0,
    width: int | None = None,
    height: int | None = None,
    theme: str = "light",
) -> hv.Overlay:
    """Norm of the outer gradient of each merge.

    Parameters
    ----------
    source : tape, run folder or run
        The run to draw.
    smooth : float
        Decay of a moving average over all fragments that is drawn over the norms, below 1. With 0 there is none.
    width, height : int, optional
        Size [pixels]. Without a width the figure fills the available space.
    theme : {"light", "dark", "paper"}
        Colours of the figure.

    Returns
    -------
    holoviews.Overlay
        The figure. A notebook shows it, and `save` writes it to a file.
    """
    check_smooth(smooth)
    style = FigureStyle.of(width, height, theme)
    run = read_tables(source, "norms")
    values = run["merges"]["norm"].astype(float)
    fits_log_axis = np.isfinite(values) & (values > 0)
    values = values[fits_log_axis]
    time_s = read_merge_times_s(run)[fits_log_axis]
    fragments = run["merges"]["fragment"][fits_log_axis]
    axes = time_axis(0.0, measure_run_s(run)), axis("outer_norm", "outer gradient norm", values, log=True)

    average = _list_average(values, smooth)
    tables = [tabulate_line("merges", axes, time_s, values, {"fragment": fragments, **average})]

    layers = []
    if len(values):
        kept = downsample_extremes(values)
        dots = draw_dots(
            (time_s[kept], values[kept], fragments[kept]),
            axes,
            line_colour(style.theme, number=5),
            "fragment",
            label="one merge",
            alpha=_choose_opacity(smooth, opacity=0.5),
            size=4,
            tools=["hover"],
        )
        layers.append(dots)
        for label, means in average.items():
            layers.append(line(time_s[kept], means[kept], axes, label, line_colour(style.theme, number=0)))
    bands = read_event_bands(run)
    return chart(layers, style, "Outer gradient norms", axes, bands, tables=tables, empty="no norms were recorded")


@public_figure
def participation(
    source: FigureSource, *, width: int | None = None, height: int | None = None, theme: str = "light"
) -> hv.Overlay:
    """Learners alive, connected and contributing at each merge.

    Parameters
    ----------
    source : tape, run folder, run or Dataset
        The run to draw, or its ``tape.wb.participation()``. That has no times, so it is drawn over rounds.
    width, height : int, optional
        Size [pixels]. Without a width the figure fills the available space.
    theme : {"light", "dark", "paper"}
        Colours of the figure.

    Returns
    -------
    holoviews.Overlay
        The figure. A notebook shows it, and `save` writes it to a file.
    """
    style = FigureStyle.of(width, height, theme)
    source = load_source(source)
    counts = read_dataset(source, "participation", *COUNTS)
    if isinstance(source, xr.Dataset):
        positions = counts["round"].values.astype(float)
        x_axis = axis("rounds", "round number", positions, room=0.01)
    else:
        positions = read_merge_times_s(source)
        x_axis = time_axis(0.0, measure_run_s(source))
    axes = x_axis, axis("learners", "learners", [1, counts.sizes.get("learner", 0)], zero=True, room=0.12)

    layers = []
    if len(positions):
        # The lines often coincide, so each is thinner than the one behind it.
        for name, line_width, colour_number in (("alive", 5, 6), ("reachable", 2.5, 5), ("contributed", 1.5, 0)):
            values = counts[name].values
            kept = downsample_extremes(values)
            colour = line_colour(style.theme, colour_number)
            layers.append(
                line(
                    positions[kept],
                    values[kept],
                    axes,
                    COUNTS[name],
                    colour,
                    width=line_width,
                    interpolation="steps-post",
                )
            )

    title = "Learners at each merge"
    share = float(counts.get("of_possible", np.nan))  # merged contributions / (merges x learners)
    if not np.isnan(share):
        title += f" (participation {percent(share)})"
    columns = {label: counts[name].values for name, label in COUNTS.items()}
    tables = [FigureTable("learners at each merge", {x_axis.label: positions, **columns}, is_long=True)]
    return chart(layers, style, title, axes, read_event_bands(source), tables=tables, empty="nothing was merged")


@public_figure
def step_times(
    source: FigureSource,
    *,
    bins: int = BINS,
    smooth: float = 0.0,
    width: int | None = None,
    height: int | None = None,
    theme: str = "light",
) -> hv.Overlay:
    """Duration of inner steps by learner: the median of each part of the run, between shortest and longest.

    Parameters
    ----------
    source : tape, run folder or run
        The run to draw.
    bins : int
        Number of equally long parts into which the run is cut.
    smooth : float
        Decay of a moving average that is drawn over each line, below 1. With 0 there is none.
    width, height : int, optional
        Size [pixels]. Without a width the figure fills the available space.
    theme : {"light", "dark", "paper"}
        Colours of the figure.

    Returns
    -------
    holoviews.Overlay
        The figure. A notebook shows it, and `save` writes it to a file.
    """
    check_smooth(smooth)
    style = FigureStyle.of(width, height, theme)
    run = read_tables(source, "step_times")
    steps = run["steps"]
    end_s = run.since_began(steps["end_ns"])
    duration_ms = (steps["end_ns"] - steps["start_ns"]) * NS * 1e3
    run_s = measure_run_s(run)
    edges_s = np.linspace(0.0, max(run_s, 1e-9), bins + 1)

    learners = np.unique(steps["learner"])
    lines = {}
    if len(learners) > LINES_MAX:
        lines[f"{len(learners)} learners"] = _summarize_bins(end_s, duration_ms, edges_s)
    else:
        for learner in learners:
            is_own = steps["learner"] == learner
            lines[f"L{learner}"] = _summarize_bins(end_s[is_own], duration_ms[is_own], edges_s)

    longest_ms = np.concatenate([[], *(spread.high for spread in lines.values())])
    axes = time_axis(0.0, run_s), axis("step_ms", "step time [ms]", longest_ms, zero=True)
    layers = _draw_spreads(lines, axes, style.theme, interpolation="steps-pre", smooth=smooth)
    tables = _tabulate_spreads(lines, axes, smooth)
    return chart(layers, style, "Step time", axes, read_event_bands(run), tables=tables, empty="no steps were taken")


@public_figure
def behind(
    source: FigureSource, *, width: int | None = None, height: int | None = None, theme: str = "light"
) -> hv.Overlay:
    """Versions that each learner is behind the syncer.

    Parameters
    ----------
    source : tape, run folder, run or Dataset
        The run to draw, or its ``tape.wb.behind()``.
    width, height : int, optional
        Size [pixels]. Without a width the figure fills the available space.
    theme : {"light", "dark", "paper"}
        Colours of the figure.

    Returns
    -------
    holoviews.Overlay
        The figure. A notebook shows it, and `save` writes it to a file.
    """
    style = FigureStyle.of(width, height, theme)
    source = load_source(source)
    data = read_dataset(source, "behind", "behind")
    time_s = data["time_s"].values
    versions = data["behind"].values  # (time, learner)
    span = find_span_s(source) or (float(time_s.min(initial=0.0)), float(time_s.max(initial=1.0)))
    axes = time_axis(*span), axis("behind", "versions behind", versions, zero=True)

    time_count, learner_count = versions.shape
    lines = {}
    if time_count and learner_count > LINES_MAX:
        spread = _Spread(time_s, middle=np.median(versions, 1), low=versions.min(1), high=versions.max(1))
        lines[f"{learner_count} learners"] = spread
    elif time_count:
        for learner, values in enumerate(versions.T):
            kept = downsample_extremes(values, POINTS_MAX)
            values = values[kept]
            lines[f"L{learner}"] = _Spread(time_s[kept], middle=values, low=values, high=values)

    layers = _draw_spreads(lines, axes, style.theme, interpolation="steps-post")
    title = "Versions behind the syncer (mean over fragments)"
    tables = _tabulate_spreads(lines, axes)
    return chart(layers, style, title, axes, read_event_bands(source), tables=tables, empty="nothing was merged")


def _summarize_bins(time_s: Array, values: Array, edges_s: Array) -> _Spread:
    """Return the median, minimum and maximum of the values in each bin that has any, at the end of the bin."""
    bin_count = len(edges_s) - 1
    bins = np.clip(np.searchsorted(edges_s, time_s, "right") - 1, 0, bin_count - 1)
    stats = grouped_spread(values, bins, bin_count)
    minima = np.full(bin_count, np.inf)
    np.minimum.at(minima, bins, values)
    is_filled = stats["count"] > 0
    return _Spread(
        time_s=edges_s[1:][is_filled],
        middle=stats["median"][is_filled],
        low=minima[is_filled],
        high=stats["max"][is_filled],
    )


def _tabulate_spreads(lines: CurveArrays, axes: AxisPair, smooth: float = 0.0) -> list[FigureTable]:
    tables = []
    for label, (time_s, middle, low, high) in lines.items():
        columns = _list_average(middle, smooth)
        if (high > low).any():
            columns |= zip(RANGE, (low, high), strict=True)
        tables.append(tabulate_line(label, axes, time_s, middle, columns))
    return tables


def _draw_spreads(lines: CurveArrays, axes: AxisPair, theme: Theme, interpolation: str, smooth: float = 0.0) -> Layers:
    """Draw each line over its band, if that has any width.

    ``interpolation`` is the option of a HoloViews ``Curve``. A ``smooth`` above 0 adds moving averages with that decay.
    """
    layers = []
    for number, (label, (time_s, middle, low, high)) in enumerate(lines.items()):
        if (high > low).any():
            band = hv.Area((time_s, low, high), *dims(*axes, "most"))
            layers.append(fill(band, line_colour(theme, number), fill_alpha=0.15))
        curve = MetricCurve(x=time_s, y=middle)
        layers += _draw_with_average(curve, axes, label, theme, number, smooth, interpolation=interpolation)
    return layers


@public_figure
def waits(
    source: FigureSource,
    *,
    config: RunConfig | None = None,
    width: int | None = None,
    height: int | None = None,
    theme: str = "light",
) -> hv.Overlay:
    """Time between merges, less pauses of the syncer, beside the bound B.

    B is the longest time to the next merge that the protocol promises (docs/design/protocol.md, "Liveness"). A wait
    above it is no error by itself: B holds while a quorum of learners can take part and a merge is due.

    Parameters
    ----------
    source : tape, run folder or run
        The run to draw.
    config : RunConfig, optional
        The configuration from which B is computed; by default the tape's own.
    width, height : int, optional
        Size [pixels]. Without a width the figure fills the available space.
    theme : {"light", "dark", "paper"}
        Colours of the figure.

    Returns
    -------
    holoviews.Overlay
        The figure. A notebook shows it, and `save` writes it to a file.
    """
    style = FigureStyle.of(width, height, theme)
    run = read_tables(source, "waits")
    start_s, wait_s = _measure_waits(run)

    run_s = measure_run_s(run)
    sample_s = np.linspace(0.0, run_s, BOUND_SAMPLES)
    sample_ns = (run.span_ns[0] + sample_s / NS).astype(np.int64)
    fleet = fleet_of(tables_of(run, config))
    bound_s = fleet.bounds(sample_ns)
    # B is infinite if the grace window has no cap, or if too few learners can take part.
    has_bound = np.isfinite(bound_s)
    y_axis = axis("wait_s", "time to the next merge [s]", np.r_[wait_s, bound_s], log=True)
    axes = time_axis(0.0, run_s), y_axis

    layers = []
    tables = []
    if len(wait_s):
        kept = downsample_extremes(wait_s)
        start_s = start_s[kept]
        wait_s = wait_s[kept]
        is_long = wait_s > np.interp(start_s, sample_s, np.where(has_bound, bound_s, np.inf))
        for rows, label, colour in (
            (~is_long, "wait", line_colour(style.theme, number=5)),
            (is_long, "longer than B", VERMILLION),
        ):
            if rows.any():
                ends = start_s[rows], np.full(rows.sum(), y_axis.low), start_s[rows], wait_s[rows]
                stems = hv.Segments(ends, ["time_s", "from", "until", "wait_s"], label=label)
                layers.append(stems.opts(color=colour, line_width=1.5, backend="bokeh"))
                tables.append(tabulate_line(label, axes, start_s[rows], wait_s[rows]))
        tables.append(tabulate_line("bound B", axes, sample_s[has_bound], bound_s[has_bound]))
        layers.append(
            line(
                sample_s[has_bound],
                bound_s[has_bound],
                axes,
                "bound B",
                style.theme.text,
                width=1.5,
                line_dash="dashed",
            )
        )
    title = "Time between merges, and the liveness bound B"
    return chart(layers, style, title, axes, read_event_bands(run), tables=tables, empty="fewer than two merges")


def _measure_waits(run: Tables) -> tuple[Array, Array]:
    """Return the start and the length of each wait between two merges [s], less the pauses of the syncer, (wait,)."""
    merged_ns = run.events["time_ns"][run["merges"]["event"]]
    edges_ns = np.unique(np.clip(merged_ns, *run.span_ns))
    if len(edges_ns) < 2:
        return np.zeros(0), np.zeros(0)
    paused_ns = spans.covered(self_stops(run), edges_ns[:-1], edges_ns[1:])
    wait_ns = np.maximum(np.diff(edges_ns) - paused_ns, 1)  # a logarithmic axis has no place for 0
    return run.since_began(edges_ns[:-1]), wait_ns * NS
