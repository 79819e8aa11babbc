"""Facts of a run and its numbers in one dictionary: configuration, how far it came, totals, whether it ended."""

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple, TypedDict

import numpy as np
import xarray as xr

from workbench.algorithms.logged.entries import VALIDATION_PREFIX
from workbench.analysis.epochs import epochs, report_coverage
from workbench.analysis.fault_times import injected_faults
from workbench.analysis.metrics.availability import gaps
from workbench.analysis.metrics.contribution_staleness import average_contributions, measure_contributions
from workbench.analysis.metrics.evaluations import find_evaluation_times_s, locate_evaluations, read_last_metrics
from workbench.analysis.metrics.exchanges import declined_rounds
from workbench.analysis.metrics.failures import find_failures
from workbench.analysis.metrics.goodput import shares_within, time_shares, uptime_of
from workbench.analysis.metrics.incidents import settings_changed
from workbench.analysis.metrics.ledger import ledger_of, merged_share
from workbench.analysis.metrics.left_out import left_out_share
from workbench.analysis.metrics.merge_costs import find_first_openings
from workbench.analysis.metrics.participation import participation_of
from workbench.analysis.presence import presences
from workbench.analysis.statistics import SummaryStatistics, spread
from workbench.analysis.tables import (
    NS,
    Tables,
    TableSource,
    accuracies,
    has_kept_weights,
    once,
    or_none,
    tables_of,
    variable,
)
from workbench.config import RunConfig
from workbench.config.differences import show_changes, show_settings, starting_point
from workbench.config.length import RunLength, RunProgress, Spent
from workbench.errors import ConfigError
from workbench.protocol.records import Kind
from workbench.protocol.syncer.budget import REACHED
from workbench.tape.schema import DROPPED
from workbench.utils.array_type import Array

FINISHED = "finished"
"""The run made all its merges, or spent its budget."""
STOPPED = "stopped"
"""The run was ended before it finished."""
RUNNING = "running"
"""The tape is still being written."""
CUT_OFF = "cut_off"
"""The tape has neither an end nor a writer, because the run was killed or its disk was full."""
SHOWN = (
    "learners",
    "quorum",
    "fragments",
    "sync_interval",
    "overlap",
    "grace",
    "grace_s",
    "grace_gamma",
    "grace_cap_steps",
    "eligibility",
    "lead",
    "anchor",
    "merge",
    "weights",
    "outer",
    "outer_learning_rate",
    "outer_momentum",
    "fold",
    "codec",
    "seed",
)
"""Most important keys of the configuration."""


class RunFacts(TypedDict):
    """The configuration of a run, how far it came, and whether it ended.

    config: the keys of `SHOWN` at the start; all None for an ``imported`` run
    config_last: the same after the live changes that last
    changed: the settings that differ from the preset at the start, with both values
    merges: all on the tape, also the ``merges_rolled_back`` by a resume or a failover
    merges_wanted: under a budget, extrapolated from the spent share
    limits, progress: the fields of its `RunLength`, and those of `measure_progress`
    duration_s: from the start of training, which was at ``began_s`` on the processes' clocks
    torn_bytes: of records that a crash cut off in mid-write
    """

    run_id: str
    clock: str
    code_version: str
    journal_head: str
    preset: str
    config: dict[str, Any]
    config_last: dict[str, Any]
    changed: dict[str, list[Any]]
    state: str
    state_reason: str
    closed: bool
    merges: int
    merges_rolled_back: int
    merges_wanted: int
    limits: dict[str, Any]
    progress: dict[str, Any]
    duration_s: float
    began_s: float
    learners_seen: int
    torn_bytes: int
    faults_planned: dict[str, Any]
    imported: bool


def facts(source: TableSource, *, written: bool = False) -> RunFacts:
    """Describe a run; ``written`` says whether a process writes it at present."""
    tables = tables_of(source)
    config = tables.config
    attrs = source.attrs if isinstance(source, xr.DataTree) else {}
    began, ended = tables.span_ns
    closed = bool(attrs.get("closed"))
    imported = bool(attrs.get("imported"))
    if tables.end_reason in REACHED:
        state = FINISHED
    elif tables.end_event is not None or closed:
        state = STOPPED
    else:
        state = RUNNING if written else CUT_OFF
    base = config if imported else starting_point(config)
    merges = len(tables["merges"]["event"])
    length = RunLength() if imported else RunLength.of(config)
    progress = measure_progress(tables, length)
    has_no_more = imported or (state == FINISHED and length.has_budget)
    shown = show_settings(config)
    first = {key: None if imported else shown[key] for key in SHOWN}
    changes = [change for change in settings_changed(tables) if not change.get("rolled_back")]
    live = {key: value for change in changes for key, value in change["values"].items()}
    return {
        "run_id": str(attrs.get("run_id", "")),
        "clock": str(attrs.get("clock", "")),
        "code_version": str(attrs.get("code_version", "")),
        "journal_head": str(attrs.get("journal_head", "")),
        "preset": config.preset,
        "config": first,
        "config_last": {key: live.get(key, value) for key, value in first.items()},
        "changed": {key: list(values) for key, values in show_changes(base, config).items()},
        "state": state,
        "state_reason": tables.end_reason,
        "closed": closed,
        "merges": merges,
        "merges_rolled_back": _merges_rolled_back(tables),
        "merges_wanted": merges if has_no_more else progress.expect_merges(merges),
        "limits": length._asdict(),
        "progress": progress._asdict(),
        "duration_s": (ended - began) * NS,
        "began_s": began * NS,
        "learners_seen": tables.learners,
        "torn_bytes": int(attrs.get("torn_bytes", 0)),
        "faults_planned": dict(attrs.get("faults") or {}),
        "imported": imported,
    }


def measure_progress(tables: Tables, length: RunLength) -> RunProgress:
    """Return how far a run has come toward the nearest limit of its ``length``, without what was rolled back."""
    began_ns, ended_ns = tables.span_ns
    merges = len(tables["merges"]["event"]) - _merges_rolled_back(tables)
    declined = len(declined_rounds(tables))
    spent = Spent(
        rounds=merges + declined,
        tokens=_count_spent_tokens(tables) if length.tokens else 0,
        seconds=(ended_ns - began_ns) * NS,
        declined=declined,
    )
    return length.progress(spent)


def _count_spent_tokens(tables: Tables) -> int:
    if not tables.rollbacks:  # the ledger takes much longer
        return int(tables["steps"]["tokens"].sum())
    totals = ledger_of(tables).totals()
    return round(totals["tokens_processed"] - totals["tokens_rolled_back"])


def _merges_rolled_back(tables: Tables) -> int:
    """Return the merges before the last return to a checkpoint that this checkpoint does not hold."""
    if not tables.rollbacks:
        return 0
    last = tables.rollbacks[-1]
    return int(np.count_nonzero(tables["merges"]["event"] < last.event) - last.merges)


def summary(source: TableSource, config: RunConfig | None = None, sizes: Sequence[int] | None = None) -> dict[str, Any]:
    """Summarise a run.

    Parameters
    ----------
    source : tape or tables
        Omit it when you call this as a method of ``tape.wb``.
    config : RunConfig, optional
        Configuration at the start of the run; a tape's own by default.
    sizes : sequence of int, optional
        Elements of each fragment; a tape's own by default, else equal.

    Returns
    -------
    dict
        The failures come first, and are empty in a sound run: ``nonfinite_losses`` lists ``validation`` and
        ``training`` if that loss ends as NaN or infinity, ``skipped_merges`` counts by reason, and ``failed_parts`` has
        a row with ``place``, ``error``, ``times`` and ``first_s`` for each line at which a part failed. Then follow
        ``rounds`` (opened, also without a merge), ``merges``, ``tokens_*``, ``val_loss_first`` (untrained model),
        ``val_loss_last``, ``accuracy`` [%] of a classifier, ``merged_share`` (of the processed tokens),
        ``goodput``, ``participation_of_possible`` (participation: contributions over merges x learners), ``uptime``,
        ``merge_availability``, ``attendance`` (contributions over those expected of unharmed learners),
        ``staleness_versions`` and ``local_steps`` (means over merged contributions), ``staleness_dropped`` and
        ``staleness_all`` (means over dropped contributions, and over both);
        ``time_s`` from the start of training to the close of the run [s]. ``epochs`` are passes over the training set,
        of which ``unread_share`` was never read and ``repeated_share`` more than once.
        ``ended_by`` names the limit that ended the run: ``rounds``, ``tokens`` (also for epochs), ``seconds``,
        ``loss``, or ``script`` for the end of its loop; None if it has reached none.
        ``left_out_share`` is the part of ``merged_share`` that the merge rule left out, if it reports its weights.
        ``validation_NAME`` is the last value of each scalar metric of a custom loss or a script.
        A value is None if it is unknown, for example because an imported log lacks it.
    """
    tables = tables_of(source, config, sizes)
    reason = tables.end_reason
    metrics = {VALIDATION_PREFIX + name: value for name, value in read_last_metrics(tables).items()}
    ended_by = reason if reason in REACHED else None
    return {**find_failures(source), **_compute_numbers(source, tables), **metrics, "ended_by": ended_by}


def summary_numbers(source: TableSource) -> dict[str, Any]:
    """Return those values of `summary` that are numbers, for differences and means."""
    return _compute_numbers(source, tables_of(source))


def _compute_numbers(source: TableSource, tables: Tables) -> dict[str, Any]:
    order = np.argsort(tables["evals"]["merges"], kind="stable")
    order = order[has_kept_weights(tables["evals"], tables)[order]]
    losses = tables["evals"]["loss"][order].tolist()
    right = accuracies(tables["evals"], tables)[order].tolist()
    first = losses[0] if losses and tables["evals"]["merges"].min() == 0 else None
    began, closed = tables.span_ns
    numbers = _measure_shares_and_means(tables)
    figures = {
        "rounds": len(find_first_openings(tables)),
        "merges": len(tables["merges"]["event"]),
        **ledger_of(tables).totals(),
        "epochs": epochs(source),
        **report_coverage(source),
        "val_loss_first": first,
        "val_loss_last": losses[-1] if losses else None,
        **({"accuracy": right[-1]} if losses and np.isfinite(right[-1]) else {}),
        **{name: or_none(value) for name, value in numbers.items()},
        "time_s": (closed - began) * NS,
    }
    left_out = left_out_share(tables)
    if left_out is not None:
        figures["left_out_share"] = left_out
    unsupported = source.wb.unsupported if isinstance(source, xr.DataTree) else {}
    unknown = {*unsupported, *(name for name in figures if "ledger" in unsupported and name.startswith("tokens_"))}
    return {name: None if name in unknown else value for name, value in figures.items()}


@once
def _measure_shares_and_means(tables: Tables) -> dict[str, float]:
    """Return those numbers of `summary` that take passes over all steps or contributions; NaN where one is unknown."""
    participation = participation_of(tables)
    return {
        "merged_share": merged_share(tables),
        "goodput": time_shares(tables).goodput,
        "participation_of_possible": participation.of_possible,
        "uptime": uptime_of(tables),
        "merge_availability": gaps(tables).merge_availability,
        "attendance": participation.share,
        **average_contributions(tables),
    }


def step_times(tables: Tables) -> list[SummaryStatistics]:
    """Return the mean duration of a learner's step [s], with waiting and injected slow-downs inside it."""
    steps = tables["steps"]
    took = (steps["end_ns"] - steps["start_ns"]) * NS
    return [spread(took[steps["learner"] == learner]) for learner in range(tables.learners)]


def processes_started(tables: Tables) -> list[int]:
    return [len(presence.incarnations) for presence in presences(tables)]


FROM = "s from the start of training"
"""Origin and unit of the times of a part."""


class _QuantityRow(NamedTuple):
    """One quantity: its count, mean and total, with their units."""

    quantity: str
    number: int
    mean: float = np.nan
    mean_unit: str = ""
    total: float = np.nan
    total_unit: str = ""


def _mean(quantity: str, values: Array, unit: str, total_unit: str = "") -> _QuantityRow:
    """Return the mean of the finite values, and their total if that has a unit."""
    known = values[np.isfinite(values)].astype(float)
    mean = known.mean() if len(known) else np.nan
    total = known.sum() if total_unit else np.nan
    return _QuantityRow(quantity, len(known), float(mean), unit, float(total), total_unit)


def within(source: TableSource, start_s: float, end_s: float) -> xr.Dataset:
    """Return counts, means and totals of a part of a run.

    Parameters
    ----------
    source : tape or tables
        Omit it when you call this as a method of ``tape.wb``.
    start_s, end_s : float
        Start and end of the part [s from the start of training].

    Returns
    -------
    xarray.Dataset
        By quantity: ``count``; ``mean`` and ``total`` with ``mean_unit`` and ``total_unit`` (NaN and "" where there is
        none). A step and its tokens count at the time when it ends, while goodput also counts the parts of
        steps at the edges. Coordinate
        ``quantity`` holds the names.

    Raises
    ------
    ConfigError
        The end is not after the start.
    """
    if not start_s < end_s:
        raise ConfigError(f"from {start_s:g} s to {end_s:g} s is not a time; give an end after the start")
    unsupported = source.wb.unsupported if isinstance(source, xr.DataTree) else {}
    rows = list(_quantities(tables_of(source), start_s, end_s, shares="goodput" not in unsupported))
    if "step_times" in unsupported:  # a row of this import stands for several steps
        rows = [row for row in rows if row.quantity != "inner steps"]
    quantities, *columns = zip(*rows, strict=True)
    meanings = {
        "count": "how many",
        "mean": "mean [as in mean_unit]",
        "mean_unit": "unit of the mean",
        "total": "total, where it means something [as in total_unit]",
        "total_unit": "unit of the total",
    }
    return xr.Dataset(
        {name: variable("quantity", list(x), text) for (name, text), x in zip(meanings.items(), columns, strict=True)},
        {"quantity": list(quantities)},
        {"start_s": start_s, "end_s": end_s, "times": FROM},
    )


def _quantities(tables: Tables, start_s: float, end_s: float, *, shares: bool) -> Iterator[_QuantityRow]:
    events = tables.events
    steps = tables["steps"]
    sent = tables["contributions"]
    length = end_s - start_s

    def inside(time_ns: Array) -> Array:
        at = tables.since_began(time_ns)
        return np.asarray((at >= start_s) & (at < end_s))

    def happened(kind: Kind) -> Array:
        matches = tables.events_of(kind)
        return matches[inside(events["time_ns"][matches])]

    ended = inside(steps["end_ns"])
    yield _mean("inner steps", (steps["end_ns"] - steps["start_ns"])[ended] * NS, "s a step", "learner s")
    tokens = float(steps["tokens"][ended].sum())
    yield _QuantityRow("tokens processed", int(ended.sum()), tokens / length, "tokens/s", tokens, "tokens")
    yield _mean("training loss", steps["loss"][ended], "nat")
    weights_s = find_evaluation_times_s(tables, locate_evaluations(tables))
    yield _mean("validation loss", tables["evals"]["loss"][(weights_s >= start_s) & (weights_s < end_s)], "nat")
    rounds = len(happened(Kind.ROUND_OPENED))
    is_merged = inside(tables.merged_ns)
    yield _QuantityRow("rounds opened", rounds, rounds / length, "1/s")
    merges = int(is_merged.sum())
    yield _QuantityRow("merges", merges, merges / length, "1/s")
    yield _mean("norm of the outer gradient", tables["merges"]["norm"][is_merged], "1")
    has_arrived = (sent["arrival_ns"] >= 0) & inside(sent["arrival_ns"])
    size = float(np.maximum(sent["bytes"][has_arrived], 0).sum())
    yield _QuantityRow("contributions received", int(has_arrived.sum()), size / length, "B/s", size, "B")
    taken = tables.merged_rows
    taken = taken[is_merged[sent["merge"][taken]]]
    yield _QuantityRow(
        "contributions merged", len(taken), len(taken) / merges if merges else np.nan, "learners a merge"
    )
    is_left_out = (sent["fate"] == DROPPED) | (sent["weight"] == 0)
    dropped = int((has_arrived & is_left_out).sum())
    yield _QuantityRow("contributions not merged", dropped, dropped / length, "1/s")
    yield _mean("lag from capture to merge", measure_contributions(tables)["lag"][taken], "s", "s")
    if shares:
        began_ns = tables.span_ns[0]
        [used] = shares_within(tables, [(began_ns + round(start_s / NS), began_ns + round(end_s / NS))])
        num_learners = int((used.allocated_ns > 0).sum())
        useful_s = float(used.useful_ns.sum() * NS)
        yield _QuantityRow("goodput (of so many learners)", num_learners, used.goodput, "1", useful_s, "learner s")
    yield _QuantityRow("faults injected", int(inside(injected_faults(tables).start_ns).sum()))
