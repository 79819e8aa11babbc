"""Results of a study as HTML: verdicts, and a table whose cells link to their runs."""

import math
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import numpy as np
import xarray as xr

from workbench.analysis.run_sets.records import MISSING
from workbench.analysis.run_sets.sweep_files import CHAOS
from workbench.analysis.statistics import mean_interval
from workbench.dashboard.components import style
from workbench.dashboard.new.experiment import MTBF
from workbench.reporting.finding import Finding, without_repeats
from workbench.sweeps.arms import PAPER
from workbench.sweeps.published import PAPER_HEAD, paper_note
from workbench.sweeps.table import list_finite, split_combinations
from workbench.sweeps.verdict_inputs import list_settings
from workbench.tape.run_folder import RunFolder
from workbench.utils.formatting import mean_text
from workbench.views.markup import html, join, table_cell

UNTRAINED = ["", MISSING, "running"]
"""Outcomes of a run that has no result yet."""
SETTING_NOUNS = {CHAOS: "failures", "grace_s": "grace window", "merge": "merge rule"}
"""Settings as a sentence names them."""
SETTING_NAMES = {**SETTING_NOUNS, "grace_s": "grace window [s]"}
"""Settings as a column or an axis names them, with their units."""
KEY_WORDS = {
    "grace_s": "grace window",
}
"""The words that stand for a key before its value."""
POLL_EVERY_MS = 2000
STRONGEST = 35
"""Strength of the colour of the best cell [percent]."""
type LinkBuilder = Callable[[list[str]], str]
"""Returns the address that shows some run folders, "" if there is none."""


def format_label(label: str) -> str:
    """Return a label of a study's coordinate in the page's words.

    This is the page's one reader of such labels, which are all that a Dataset has of its values. A label is a value,
    or assignments "key = value" with ", " between them.

    >>> format_label("mtbi=40s,kinds=kill"), format_label("chaos = none"), format_label("inner.learning_rate = 0.01")
    ('MTBF 40s', 'no failures', 'inner.learning_rate = 0.01')
    """
    texts = []
    for part in label.split(", "):
        key, equals, value = part.partition(" = ")
        if not equals:
            texts.append(_name_mtbf(part) or part)
        elif key == CHAOS:
            texts.append(_name_failures(value) or part)
        else:
            texts.append(f"{KEY_WORDS.get(key, key)} = {value}")
    return ", ".join(texts)


def name_in_legend(key: str, label: str) -> str:
    """Return a setting with one label of its coordinate, as a legend names a curve.

    >>> name_in_legend("grace_s", "0.3"), name_in_legend("chaos", "none"), name_in_legend("merge", "trimmed(k=1)")
    ('grace window 0.3', 'no failures', 'merge trimmed(k=1)')
    """
    if key == CHAOS and (failures := _name_failures(label)):
        return failures
    setting = KEY_WORDS.get(key, key)
    return f"{setting} {format_label(label)}"


def _name_failures(chaos: str) -> str | None:
    """Return a specification of random faults in words that need no key before them; None if there are none."""
    if chaos == "none":
        return "no failures"
    return _name_mtbf(chaos)


def _name_mtbf(chaos: str) -> str | None:
    """Return a specification of random kills by its mean time between failures; None for any other text."""
    match = MTBF.match(chaos)
    if match is None:
        return None
    further_options = chaos[match.end() :]
    return f"MTBF {match[1]}{further_options}"


def combinations(results: xr.Dataset) -> Iterator[tuple[list[str], xr.Dataset]]:
    """Yield the values of the swept settings, and the results of that combination along ``seed``."""
    for labels, runs in split_combinations(results):
        yield [format_label(label) for label in labels], runs


def list_recorded_folders(results: xr.Dataset) -> list[str]:
    """Return the folders of the runs that are over and have a tape."""
    has_ended = ~results["outcome"].isin(UNTRAINED).values
    folders = results["run"].values[has_ended].tolist()
    return [folder for folder in folders if folder and RunFolder(Path(folder)).tape.is_dir()]


def answers_html(answers: Sequence[Finding]) -> str:
    """Return findings; caveats that all have stand once, below the last."""
    return join(style.finding_html(answer) for answer in without_repeats(list(answers)))


def table_html(results: xr.Dataset, link: LinkBuilder = lambda _: "", findings: Sequence[Finding] = ()) -> str:
    """Return the validation losses: a row for each combination, its mean, and a column for each seed.

    Low losses are shaded, unless one of the ``findings`` says that the runs do not compare.
    """
    losses = results["val_loss"].values
    finite_losses = losses[np.isfinite(losses)]
    loss_range = None
    if finite_losses.size and not any(finding.unfair or finding.not_comparable for finding in findings):
        loss_range = (finite_losses.min(), finite_losses.max())

    rows = []
    for labels, runs in combinations(results):
        row = list(labels)
        if PAPER in runs.coords:
            row.append(str(runs[PAPER].item()))
        mean = _link_to_runs(_format_mean_loss(runs), runs, link)
        row.append(table_cell(html(t"<b>{mean}</b>")))
        for seed_index in range(runs.sizes["seed"]):
            row.append(_render_run_cell(runs.isel(seed=seed_index), loss_range, link))
        rows.append(row)

    table = style.table("validation loss by setting", _list_heads(results), rows, "sweep")
    return html(t'{table}<p class="quiet">{_explain_table(results)}</p>')


def _list_heads(results: xr.Dataset) -> list[str]:
    """Return the heads of the table of losses: the settings, any published figure, the mean, and each seed."""
    heads = [SETTING_NAMES.get(key, key) for key in list_settings(results["val_loss"])]
    if PAPER in results.coords:
        heads.append(PAPER_HEAD)
    seed_names = [f"seed {seed}" for seed in results["seed"].values]
    for name in ("mean", *seed_names):
        heads.append(html(t'<th class="num">{name}</th>'))
    return heads


def _explain_table(results: xr.Dataset) -> str:
    """Return the note below the table of losses."""
    unit = results["val_loss"].attrs.get("units", "nats")
    sentences = [f"Validation loss [{unit}]; ± gives the 95 % interval over seeds."]
    if list_recorded_folders(results):
        sentences.append("Click a cell to open its run, or a mean to compare its seeds.")
    sentences.append(paper_note(results))
    return " ".join(sentences).strip()


def _render_run_cell(run: xr.Dataset, loss_range: tuple[float, float] | None, link: LinkBuilder) -> str:
    """Return the cell of one run, linked to its page: its loss, or else how it ended.

    ``loss_range`` has the table's lowest loss, which is shaded most, and its highest, which is not shaded.
    """
    loss = float(run["val_loss"])
    if not math.isfinite(loss):
        outcome = run["outcome"].item()
        if outcome in UNTRAINED:
            outcome = "…"
        failure = run["failure"].item()
        return html(t'<td class="num" title="{failure}">{_link_to_runs(outcome, run, link)}</td>')

    loss_link = _link_to_runs(f"{loss:.4f}", run, link)
    if loss_range is None:
        return html(t'<td class="num">{loss_link}</td>')

    lowest, highest = loss_range
    strength = 0.0
    if highest > lowest:
        strength = STRONGEST * (highest - loss) / (highest - lowest)
    shade = f"background: color-mix(in srgb, {style.PAST} {strength:.0f}%, transparent)"
    return html(t'<td class="num" style="{shade}">{loss_link}</td>')


def _link_to_runs(text: str, runs: xr.Dataset, link: LinkBuilder) -> str:
    """Return a text as a link to those of the runs that have ended with a tape; as it is if they have no page."""
    address = link(list_recorded_folders(runs))
    if not address:
        return text
    return html(t'<a href="{address}">{text}</a>')


def _format_mean_loss(runs: xr.Dataset) -> str:
    """Return the mean loss of runs along ``seed`` with its 95 % interval, and the count of losses if some lack one."""
    losses = list_finite(runs["val_loss"])
    if not losses:
        return "–"
    mean, _low, high = mean_interval(losses)
    text = mean_text(mean, high - mean)
    if len(losses) < runs.sizes["seed"]:
        return f"{text} (n={len(losses)})"
    return text
