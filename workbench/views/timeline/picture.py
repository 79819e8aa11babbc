"""A timeline as a picture, for viewers that run no scripts. It is drawn from the data that the scripts get."""

import io
import math
import textwrap
from bisect import bisect_right
from collections.abc import Mapping
from typing import Any

import numpy as np
from matplotlib.axes import Axes
from matplotlib.colors import to_rgba
from matplotlib.figure import Figure
from PIL import Image

from workbench.utils.formatting import plural
from workbench.views.palette import LIGHT, QUIET, line_colour
from workbench.views.tape_text import labels
from workbench.views.timeline.embedding import FAULT, WHAT_IF
from workbench.views.timeline.model import HEAT_MAP_FROM, SYNCER_LANE, EffectTrack, LearnerLane, TimelineData, Window

WIDTH = 1000
"""Width of the picture [pixels]."""
HEIGHT = 500
"""Height of the picture [pixels]."""
DPI = 100
COLOURS = 128
"""Size of the picture's palette."""
RED = FAULT["light"]
GREY = QUIET["light"]
PURPLE = WHAT_IF["light"]
HALF = 0.3
"""Half the height of a step, in lanes."""
NAMED_MAX = 12
"""Most faults or changes that are named."""
APART_MAX = 200
"""Most steps of a lane that are separated by lines."""
COLUMN_WIDTH = 30
"""Width of the text beside the tracks [characters]."""
COLUMN_LINES = 26
"""Height of that text [lines]."""
LISTED_MAX = 6
"""Most interventions that this text lists."""
LISTED_LINES = 20
"""Most lines of that text that the interventions take."""
INDENT = "    "


def timeline_png(data: TimelineData, cursor_s: float) -> bytes:
    """Return the tracks as a PNG, beside the reasons of the merge at ``cursor_s`` [s] and the interventions."""
    canvas = Figure((WIDTH / DPI, HEIGHT / DPI), dpi=DPI, facecolor=LIGHT.ground)
    margins = {"left": 0.11, "right": 0.76, "top": 0.97, "bottom": 0.09, "hspace": 0.14}
    effect = _choose_effect(data, cursor_s)
    heights = {"loss": 3, "effect": 2, "staleness": 2, "in merges": 1, "": 4}  # by the label of the track
    if effect is None:
        del heights["effect"]
    tracks = canvas.subplots(len(heights), sharex=True, height_ratios=list(heights.values()), gridspec_kw=margins)
    loss, *_, staleness, count, lanes = tracks
    if effect is not None:
        _draw_effect(tracks[1], effect)
    _draw_loss(loss, data)
    _draw_staleness(staleness, data)
    _draw_count(count, data)
    _draw_lanes(lanes, data)

    for track, name in zip(tracks, heights, strict=True):
        track.set(xlim=data["window"], facecolor=LIGHT.ground)
        track.spines[["top", "right"]].set_visible(False)
        track.spines[["left", "bottom"]].set_color(LIGHT.faint)
        track.tick_params(colors=GREY, labelsize=8, length=2)
        track.text(-0.16, 0.5, name, transform=track.transAxes, va="center", size=9, color=LIGHT.text)
        track.axvline(cursor_s, color=LIGHT.text, linewidth=1.2, zorder=2.5)
    lanes.set_xlabel("training time [s]", size=9, color=GREY)

    title, *sentences = reasons_at(data, cursor_s)
    lines = "\n\n".join(textwrap.fill(sentence, COLUMN_WIDTH) for sentence in sentences).splitlines()
    interventions = _list_interventions(data)
    lines_max = COLUMN_LINES - len(interventions)
    if len(lines) > lines_max:
        lines[lines_max:] = ["…"]
    canvas.text(0.78, 0.96, title, va="top", size=11, weight="bold", color=LIGHT.text)
    canvas.text(0.78, 0.9, "\n".join(lines + interventions), va="top", size=9, color=LIGHT.text, parse_math=False)
    return _encode_with_palette(canvas)


def _encode_with_palette(canvas: Figure) -> bytes:
    """Return a figure as a PNG with a palette, which takes less room in a notebook."""
    full = io.BytesIO()
    small = io.BytesIO()
    canvas.savefig(full, format="png", dpi=DPI, facecolor=LIGHT.ground)
    with Image.open(full) as image:
        image.convert("RGB").quantize(COLOURS, Image.Quantize.MAXCOVERAGE).save(small, "png", optimize=True)
    return small.getvalue()


# The text beside the tracks


def reasons_at(data: TimelineData, cursor_s: float) -> list[str]:
    """Return a title, followed by sentences on who was in the last merge up to a time [s] and why others were not."""
    merges = data["merges"]
    row = bisect_right(merges["t"], cursor_s) - 1
    if row < 0:
        return ["No merge yet"]

    count = merges["count"][row]
    members = plural(count + len(merges["missing"][row]), "learner")
    texts = [f"Why merge {merges['number'][row]:,}", f"{count} of {members} at {merges['t'][row]:.1f} s."]
    explanation = merges["why"][row]
    if explanation:
        texts += [line["text"] for line in explanation["lines"]]
    return texts


def _list_interventions(data: TimelineData) -> list[str]:
    """Return the lines that list the first faults and changes, each with its cost if that is known."""
    # The time and the name of each fault or change, by its identifier, which a change by the syncer itself lacks.
    # A change that was only proposed is known from its effect alone.
    incidents = {effect["incident"]: (effect["band"]["t"][0], effect["name"]) for effect in data["effects"]}
    incidents |= {fault["incident"]: (fault["start"], fault["name"]) for fault in data["faults"]}
    incidents |= {change["incident"]: (change["t"], change["name"]) for change in data["changes"] if change["incident"]}
    if not incidents:
        return []

    costs = {effect["incident"]: effect["summary"] for effect in data["effects"]}
    lines = ["", "Interventions"]
    for number, incident in enumerate(sorted(incidents, key=incidents.__getitem__)):
        time_s, name = incidents[incident]
        entry = [textwrap.shorten(f"{time_s:.1f} s: {name}", COLUMN_WIDTH, placeholder=" …")]
        entry += textwrap.wrap(costs.get(incident, ""), COLUMN_WIDTH, initial_indent=INDENT, subsequent_indent=INDENT)
        if number == LISTED_MAX or len(lines) + len(entry) > LISTED_LINES:
            return [*lines, f"and {len(incidents) - number:,} more"]
        lines += entry
    return lines


# Tracks


def _choose_effect(data: TimelineData, cursor_s: float) -> EffectTrack | None:
    """Return the last effect in the window that has begun by a time [s], or else the first in the window.

    The result is None if no effect reaches into the window.
    """
    start_s, end_s = data["window"]
    chosen = None
    for effect in data["effects"]:
        times_s = effect["band"]["t"]
        is_in_window = times_s[0] < end_s and times_s[-1] > start_s
        if is_in_window and (chosen is None or times_s[0] <= cursor_s):
            chosen = effect
    return chosen


def _draw_effect(track: Axes, effect: EffectTrack) -> None:
    """Draw the effect of a fault or a change on the loss over time, in the band of its interval."""
    time_s, mean, low, high = (np.array(effect["band"][column], float) for column in ("t", "mean", "low", "high"))
    track.axhline(0, color=GREY, linewidth=0.8)
    track.fill_between(time_s, low, high, color=PURPLE, alpha=0.22, linewidth=0)
    track.plot(time_s, mean, color=PURPLE, linewidth=2)
    bottom, top = track.get_ylim()
    track.set_ylim(bottom, top + 0.25 * (top - bottom))  # the key must not cover the band
    key = f"{effect['name']}: effect on the loss, 95 % interval"
    _add_label(track, 0.005, 0.88, key, transform=track.transAxes)


def _draw_loss(track: Axes, data: TimelineData) -> None:
    """Draw the training loss, the validation loss, and a dashed line at each change of settings."""
    training = data["loss"]
    validation = data["validation"]
    track.plot(training["t"], np.array(training["y"], float), color=LIGHT.faint, linewidth=1, label="training")
    # Evaluations may be far apart, so the line between them is only dotted.
    track.plot(validation["t"], np.array(validation["y"], float), ".:", color=LIGHT.text, label="validation")
    track.legend(loc="upper right", ncols=2, frameon=False, fontsize=8, labelcolor=GREY)

    start_s, end_s = data["window"]
    changes = [change for change in data["changes"] if start_s <= change["t"] <= end_s]
    for number, change in enumerate(changes):
        track.axvline(change["t"], color=GREY, linewidth=0.8, linestyle="--")
        if len(changes) <= NAMED_MAX:
            height = 0.72 - 0.12 * (number % 4)  # neighbours take turns among four lines
            _add_label(track, change["t"], height, change["name"], transform=track.get_xaxis_transform())


def _draw_staleness(track: Axes, data: TimelineData) -> None:
    """Draw the highest staleness of each merge as a stem, and each learner's contributions as dots."""
    merges: Mapping[str, Any] = data["merges"]
    versions = np.nan_to_num(np.array(merges.get("staleness_max", merges["staleness"]), float))
    track.vlines(merges["t"], 0, versions, color=LIGHT.grid, linewidth=1.5, zorder=1)

    highest = versions.max(initial=1)
    absent_since_s = {}
    for lane in data["lanes"]:
        if "staleness" not in lane:
            continue
        staleness = lane["staleness"]
        colour = line_colour(LIGHT, lane["learner"])
        for marks, fill, size in ((staleness["merged"], colour, 2.5), (staleness["dropped"], LIGHT.ground, 4.5)):
            values = np.array(marks["y"], float)
            track.plot(marks["t"], values, "o", color=colour, markerfacecolor=fill, markersize=size)
            highest = np.nanmax(values, initial=highest)
        if staleness["absent_since"] is not None:
            absent_since_s[lane["learner"]] = staleness["absent_since"]

    _add_label(track, 0.005, 0.9, "● merged   ○ dropped", transform=track.transAxes)
    if absent_since_s:
        # It describes the end of the window, and not the merge at the cursor.
        note = f"no work from {labels(list(absent_since_s))} after {max(absent_since_s.values()):.1f} s"
        _add_label(track, 0.995, 0.9, note, ha="right", transform=track.transAxes)
    track.set_ylim(-0.12 * highest, 1.5 * highest)  # the key must not cover the marks
    track.set_yticks([0, round(highest)])


def _draw_count(track: Axes, data: TimelineData) -> None:
    """Draw the number of learners in each merge, and above it in red the number of those that are missing."""
    # A thinned track may come with the aggregates of the merges that it leaves out.
    merges: Mapping[str, Any] = data["merges"]
    merged = np.array(merges.get("count_mean", merges["count"]), float)
    members = merged + merges.get("missing_mean", list(map(len, merges["missing"])))
    track.fill_between(merges["t"], merged, step="post", color=LIGHT.faint, alpha=0.5, linewidth=0)
    track.fill_between(merges["t"], merged, members, step="post", color=RED, alpha=0.5, linewidth=0)
    most = members.max(initial=1)
    track.set_ylim(0, 1.1 * most)
    track.set_yticks([0, round(most)])


def _draw_lanes(track: Axes, data: TimelineData) -> None:
    """Draw the merges in the syncer's lane, the steps of each learner below it, and the faults behind them."""
    lanes = data["lanes"]
    track.vlines(data["merges"]["t"], -HALF, HALF, color=GREY, linewidth=0.8)
    has_few_steps = all(len(lane.get("start", ())) <= APART_MAX for lane in lanes)
    rows = {SYNCER_LANE: 0}
    names = ["syncer"]
    for row, lane in enumerate(lanes, 1):
        rows[lane["learner"]] = row
        names.append(f"L{lane['learner']}")
        _draw_steps(track, lane, row, data["window"], outline_width=0.5 if has_few_steps else 0)
    _draw_faults(track, data, rows)

    stride = math.ceil(len(rows) / HEAT_MAP_FROM)  # of many lanes, only some are named
    track.set_yticks(range(0, len(rows), stride), names[::stride])
    track.set_ylim(len(rows) - 0.5, -0.5)


def _draw_faults(track: Axes, data: TimelineData, rows: dict[int, int]) -> None:
    """Draw a band for each fault in the window, until its target is back. ``rows`` has the row of each learner."""
    start_s, end_s = data["window"]
    bands = []
    for fault in data["faults"]:
        # Its injection stops at "end", and its target is in merges again at "back"; None means not yet.
        until_s = max(end_s if time_s is None else time_s for time_s in (fault["end"], fault["back"]))
        if fault["learner"] in rows and fault["start"] <= end_s and until_s >= start_s:
            bands.append((max(fault["start"], start_s), until_s, rows[fault["learner"]], fault["name"]))

    for from_s, until_s, row, name in bands:
        track.broken_barh([(from_s, until_s - from_s)], (row - 0.45, 0.9), color=RED, alpha=0.2, zorder=0)
        if len(bands) <= NAMED_MAX:
            _add_label(track, from_s, row, name, color=RED, weight="bold")


def _draw_steps(track: Axes, lane: LearnerLane, row: int, window: Window, outline_width: float) -> None:
    """Draw a box for each step, or if they are aggregated, a strip whose opacity is the share of time in steps."""
    colour = line_colour(LIGHT, lane["learner"])
    if "busy" in lane:
        pixels = np.tile(to_rgba(colour), (1, len(lane["busy"]), 1))
        pixels[0, :, 3] = np.clip(lane["busy"], 0, 1)
        track.imshow(pixels, extent=(*window, row - HALF, row + HALF), aspect="auto", zorder=1)
    else:
        steps = [(start_s, end_s - start_s) for start_s, end_s in zip(lane["start"], lane["end"], strict=True)]
        track.broken_barh(
            steps, (row - HALF, 2 * HALF), facecolor=colour, edgecolor=LIGHT.ground, linewidth=outline_width
        )


def _add_label(track: Axes, x: float, y: float, text: str, color: str = GREY, **style: Any) -> None:
    """Write a small text on a translucent box. ``style`` has further arguments of matplotlib's ``text``."""
    box = {"facecolor": LIGHT.ground, "alpha": 0.85, "linewidth": 0, "pad": 1}
    track.text(x, y, f" {text}", color=color, va="center", size=8, bbox=box, clip_on=True, parse_math=False, **style)
