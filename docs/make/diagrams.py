"""Diagrams of the notebooks. A Markdown cell names one as ``![text](attachment:NAME.png)``, and stores it."""

import io

import numpy as np
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from numpy.typing import ArrayLike

from workbench.algorithms.aggregators.rda import rda_reference
from workbench.views.palette import BLUE, GREEN, ORANGE, SKY, VERMILLION

GREY = "#777777"


def arrow(axes: Axes, start: ArrayLike, end: ArrayLike, colour: str, width: float = 1.5) -> None:
    style = {"arrowstyle": "-|>", "color": colour, "linewidth": width, "shrinkA": 0, "shrinkB": 0}
    axes.annotate("", tuple(np.asarray(end)), tuple(np.asarray(start)), arrowprops=style)


def lanes(figure: Figure, names: list[str], end: float) -> Axes:
    """Return axes with time to the right, and a lane for each name from the top down."""
    axes = figure.add_subplot(xlim=(0, end), ylim=(len(names) - 0.4, -1), xticks=[], frame_on=False)
    axes.set_yticks(range(len(names)), names)
    axes.tick_params(length=0)
    axes.set_xlabel("time →", loc="right", color=GREY)
    return axes


def grace_window(figure: Figure) -> None:
    """Draw one round with a quorum of 2, whose window admits one of two stragglers."""
    axes = lanes(figure, ["L0", "L1", "L2 (slow)", "L3 (slow)"], 5.5)
    axes.axvspan(2.0, 3.0, color=ORANGE, alpha=0.25, linewidth=0)
    axes.text(2.5, -0.6, "grace window", ha="center")
    axes.text(1.95, -0.6, "two are ready: quorum", ha="right")
    axes.text(3.05, -0.6, "the syncer pulls and merges")
    reports = [(1.8, 1, "ready"), (2.0, 1, "ready"), (2.5, 2, "admitted"), (3.5, 2, "too late")]
    for lane, (time, step, label) in enumerate(reports):
        steps = [(time + index * step + 0.02, step - 0.04) for index in range(-3, 4)]
        axes.broken_barh(steps, (lane - 0.28, 0.56), color=SKY, alpha=0.35, linewidth=0)
        is_late = time > 3.0
        axes.plot(time, lane, "X" if is_late else "o", color=VERMILLION if is_late else GREEN, markersize=9)
        axes.text(time + 0.08, lane, label, va="center")


def merge_rules(figure: Figure) -> None:
    """Draw what each rule makes of three outer gradients in two dimensions, without and with a corrupted one."""
    healthy = np.array([[1.2, 0.1], [-0.45, 1.3], [-1.1, 0.4]])
    cases = {"three outer gradients": healthy, "one is 4 times too long": healthy * [[4], [1], [1]]}
    for axes, (title, gradients) in zip(figure.subplots(1, 2, width_ratios=[2.6, 6.2]), cases.items(), strict=True):
        axes.set(xlim=(-1.4, gradients.max()), ylim=(-0.1, 2.7), aspect="equal")
        axes.set_title(title, fontsize="medium")
        axes.set_axis_off()
        for gradient in gradients:
            arrow(axes, (0, 0), gradient, GREY, width=1)
        merged = [
            ("rda", rda_reference(gradients, np.ones(3)), VERMILLION, "left"),
            ("median", np.median(gradients, axis=0), GREEN, "right"),
            ("mean", gradients.mean(axis=0), BLUE, "left"),
        ]
        for name, vector, colour, side in merged:
            arrow(axes, (0, 0), vector, colour, width=2)
            axes.annotate(name, tuple(vector), (0, 3), textcoords="offset points", color=colour, ha=side)


def staleness(figure: Figure) -> None:
    """Draw three versions of a fragment, with a near learner's fresh work and a far learner's stale work."""
    axes = lanes(figure, ["near learner", "syncer", "far learner"], 5.2)
    axes.hlines(range(3), 0, 5.2, color=GREY, linewidth=0.5)
    for version, time in enumerate((0.5, 2.5, 4.5), 7):
        box = {"boxstyle": "round", "facecolor": "white"}
        axes.text(time, 1, f"version {version}", ha="center", va="center", bbox=box)
    trips = [
        (0, 0.55, 2.45, 0.1, GREEN, "trains on 7: staleness 0"),
        (0, 2.55, 4.45, 0.1, GREEN, "trains on 8: staleness 0"),
        (2, 0.55, 4.45, 1.2, VERMILLION, "trains on 7, and misses version 8: staleness 1"),
    ]
    for lane, sent, merged, delay, colour, label in trips:
        side = lane - 1
        arrow(axes, (sent, 1 + 0.2 * side), (sent + delay, lane), GREY)
        axes.hlines(lane, sent + delay, merged - delay, color=colour, linewidth=6)
        arrow(axes, (merged - delay, lane), (merged, 1 + 0.2 * side), colour)
        axes.text((sent + merged) / 2, lane + 0.3 * side, label, ha="center", va="center")


DIAGRAMS = {f"{draw.__name__}.png": draw for draw in (grace_window, merge_rules, staleness)}


def render(name: str) -> bytes:
    """Return a diagram as PNG."""
    figure = Figure(figsize=(8, 2.7), layout="constrained")
    buffer = io.BytesIO()
    DIAGRAMS[name](figure)
    figure.savefig(buffer, format="png", dpi=100, metadata={"Software": None})
    return buffer.getvalue()
