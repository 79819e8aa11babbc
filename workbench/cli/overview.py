"""Reports of a run as a whole: its header, its overview on one screen, and that of an imported run."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from rich.text import Text

from workbench.cli.output import REST, aligned, pairs, some, sparkline, table
from workbench.cli.tables import fates, verdict
from workbench.config.idle_settings import idle_beside
from workbench.protocol.divergence import FAILED
from workbench.utils.formatting import compact, count, median_p95_max, percent, plural, printable, seconds
from workbench.views import tape_text
from workbench.views.incident_text import (
    FAULTS_MAX,
    effect,
    heading,
    injected,
    injected_at,
    label_failures,
    sentences,
    uninjected_text,
)
from workbench.views.summary_table import summary_rows
from workbench.views.tape_text import describe_end, describe_progress, first_settings, label, setting_text, word

if TYPE_CHECKING:
    from workbench.analysis.report_types import OverviewReport

Report = Mapping[str, Any]
LEARNERS_MAX = 40
SPARK_MAX = 40
SHOWN_ELSEWHERE = ("merges", "sync_latency")
"""Rows of the summary that the header and the table of rounds have."""


def header(path: str, run: Report) -> Iterator[Text]:
    about = f"{run['preset'] or 'no preset'}, {run['clock'] or 'unknown'} clock, seed {run['config']['seed']}"
    if run["imported"]:
        about = "imported from the logs of another trainer, clocks derived"
    yield Text.assemble((path, "bold"), f"  {about}")
    text, style = state(run)
    yield Text(text, style=style)
    if rolled_back := run["merges_rolled_back"]:
        yield Text(
            f"merges rolled back to a checkpoint: {rolled_back:,}; the weights include {run['merges'] - rolled_back:,}"
        )
    ended = run.get("outcome")
    if ended and (ended["code"] or ended["line"]):
        yield Text(f"ended with exit code {ended['code']}: {ended['line'] or 'no message'}", style="red")
    if run["torn_bytes"]:
        torn = count(run["torn_bytes"])
        yield Text(f"{torn} bytes dropped: records cut off in mid-write by a crash", style="red")
    yield Text(f"times count from the start of training, {seconds(run['began_s'])} after the launch", style="dim")


def state(run: Report) -> tuple[str, str]:
    """Return how the run ended, and the style of that line."""
    done = describe_progress(run)
    time = f"{seconds(run['duration_s'])} of {run['clock'] or 'its own'} time"
    if run["imported"]:  # its length is shown below, if the log has times
        return f"the logs end after {done}", "yellow"
    if run["state"] == "stopped" and run["state_reason"] in FAILED:
        return f"{run['state_reason']} after {done}, {time}; the tape is closed", "red"
    reason = f" ({word(run['state_reason'])})" if run["state_reason"] not in ("", run["state"]) else ""
    end = describe_end(run)
    finished = "finished" if end is None else f"finished ({end})"
    whole = f"{finished}: {plural(run['merges'], 'merge')} in {time}"
    return {
        "finished": (whole, "green"),
        "stopped": (f"stopped{reason} after {done}, {time}; the tape is closed", "yellow"),
        "running": (f"running: {done}, {time} so far", "cyan"),
        "cut_off": (
            f"cut off after {done}, {time}: the run was killed or lost; its tape is intact up to the last record",
            "red",
        ),
    }[run["state"]]


def failures(report: OverviewReport) -> Iterator[Text]:
    """Yield a line on a last loss that is not finite, on skipped merges, and on each part that failed."""
    for name, line in label_failures(report["failures"], REST):
        yield Text(printable(f"{name}: {line}" if name else line), style="bold red")


def overview(report: OverviewReport, width: int) -> Iterator[Any]:
    run = report["run"]
    yield from failures(report)
    yield Text(settings(run["config_last"]), style="dim")
    if began_with := first_settings(run):
        yield Text(f"those are the final settings; the run began with {began_with}", style="dim")
    rest = [setting_text(key, value, " ") for key, (_, value) in run["changed"].items() if key not in run["config"]]
    if rest:
        yield Text(f"changed from {run['preset'] or 'the defaults'}: {', '.join(rest)}", style="dim")
    if run["journal_head"]:
        yield Text(f"journal head {run['journal_head']}", style="dim")
    yield ""
    yield pairs("", list(summary_lines(report)))
    yield ""
    yield verdict(report["ledger"])
    yield fates(report["ledger"], width)
    yield from incidents(report)
    yield ""
    columns = (
        ("", "learner", label),
        (">steps", "steps", count),
        (">step", "step_s", seconds),
        (">tokens", "tokens", compact),
        (">merged", "merged_share", percent),
        *([(">left out", "left_out_share", percent)] if report["left_out_share"] else []),
        (">part.", "participation_of_possible", percent),
        (">goodput", "goodput", percent),
        (">alive", "alive", count),
        (">in", "contributed", count),
        (">starts", "processes", str),
    )
    yield from table("learners", report["learners"], columns, LEARNERS_MAX)
    yield Text(
        "step: median step time; merged: share of the learner's tokens that were merged; "
        "part.: share of all merges that include it; alive: merges during which it was running; "
        f"in: merges that include it, out of {report['participation']['merges']:,}; "
        "starts: how often its process was started",
        style="dim",
    )


def settings(config: Report) -> str:
    """Return the main settings of the protocol and of the merge as one line, given their values by stored key."""
    grace_texts = {
        "none": "no grace",
        "fixed": f"grace fixed {seconds(config['grace_s'])}",
        "adaptive": f"grace adaptive (gamma {config['grace_gamma']:g}, cap {config['grace_cap_steps']:g} steps)",
        "all": "grace waits for all",
    }
    admission = [
        plural(config["learners"], "learner"),
        f"quorum {config['quorum']}",
        f"eligibility {config['eligibility']}",
        grace_texts[config["grace"]],
    ]
    if config["lead"] is not None:
        admission.append(f"lead {config['lead']}")

    schedule = [
        plural(config["fragments"], "fragment"),
        f"sync interval {config['period']}",
        f"overlap {config['overlap']}",
    ]
    arithmetic = [
        f"merge {config['merge']}",
        f"weights {config['weights']}",
        _describe_outer_optimizer(config),
        f"fold {config['fold']}",
        f"codec {config['codec']}",
    ]
    return "; ".join(", ".join(group) for group in (admission, schedule, arithmetic))


def _describe_outer_optimizer(config: Report) -> str:
    """Return the outer optimiser with the hyperparameters that it uses, as "outer nesterov (lr 0.5, momentum 0.5)"."""
    if config.get("inner.payload") == "gradient":
        return "gradients to one optimiser"

    hyperparameters = []
    for key, name in (("outer_rate", "lr"), ("outer_momentum", "momentum")):
        is_unused = idle_beside(key, config, "")
        if is_unused:
            continue
        value = config[key]
        value_text = value if isinstance(value, str) else f"{value:g}"
        hyperparameters.append(f"{name} {value_text}")

    if not hyperparameters:
        return f"outer {config['outer']}"
    return f"outer {config['outer']} ({', '.join(hyperparameters)})"


def summary_lines(report: OverviewReport) -> Iterator[tuple[str, str]]:
    """Yield the summary of a run as labels and lines; the loss has a sparkline."""
    rows = summary_rows(report)
    loss_row = rows.pop("val_loss")
    if losses := report["validation"]["curve"]["loss"]:
        trained = (losses[1:] if len(losses) > 2 else losses)[-SPARK_MAX:]
        finite = list(filter(math.isfinite, trained))
        spark = sparkline(trained, min(finite), max(finite)) if finite and len(trained) > 1 else ""
        yield loss_row.label, f"{loss_row.line}  {spark}"
    yield from (("evaluations", note) for note in tape_text.evaluation_notes(report["validation"]))
    yield from ((row.label, row.line) for key, row in rows.items() if key not in SHOWN_ELSEWHERE)


def incidents(report: OverviewReport) -> Iterator[Any]:
    """Yield the faults and incidents of a run; nothing if there were none."""
    if report["faults"]:
        yield ""
        shown, hidden = some(report["faults"], FAULTS_MAX)
        rows = [(injected_at(row), injected(row), effect(row)) for row in shown]
        yield aligned(heading(report["faults"]), (">at", "fault", "effect"), rows)
        if hidden:
            yield hidden
    if report["faults_unstruck"]:
        yield ""
        yield pairs("", [("never injected", uninjected_text(report["faults_unstruck"]))])
    lines = list(sentences(report["incidents"], REST))
    if lines:
        yield ""
        yield pairs("other events", lines)


def imported(report: Report, width: int) -> Iterator[Any]:
    """Yield the contents of a tape that was made from another trainer's logs, and the tables that it lacks."""
    about = report["imported"]
    yield ""
    yield pairs("", list(_imported_numbers(report, about)))
    yield ""
    columns = (
        ("", "learner", label),
        ("replica", "name", str),
        (">steps", "steps", count),
        (">tokens", "tokens", lambda tokens: count(tokens) if tokens else ""),
        (">syncs", "syncs", count),
        (">particip.", "participation_of_possible", percent),
        (">steps/sync", "steps_per_sync", count),
        (">lives", "lives", str),
        (">goodput", "goodput", lambda share: "" if share is None else percent(share)),
    )
    yield from table("replicas", report["learners"], columns, LEARNERS_MAX)
    yield ""
    yield Text("derived from the log", style="bold")
    for note in (*about.get("remarks", ()), *about["notes"]):
        yield Text(f"- {note}")
    if about["placed_by_time"]:
        yield Text(
            f"- {plural(about['placed_by_time'], 'participant')} of syncs that they do not report themselves, "
            "placed by time stamps"
        )
    yield Text("not in the log", style="bold")
    reasons: dict[str, list[str]] = {}
    for name, reason in report["untold"].items():
        reasons.setdefault(reason, []).append(name)
    for reason, names in reasons.items():
        yield Text(f"- {', '.join(names)}: {reason}")


def _imported_numbers(report: Report, about: Report) -> Iterator[tuple[str, str]]:
    lines = sum(file["lines"] for file in about["files"])
    skipped = f", {about['skipped_lines']:,} of neither" if about["skipped_lines"] else ""
    torn = f", {plural(about['torn_lines'], 'line')} cut off at the end" if about["torn_lines"] else ""
    yield "logs", f"{plural(len(about['files']), 'file')}, {plural(lines, 'line')}{skipped}{torn}"
    waits = report["between_syncs_s"]
    stale = report["staleness"]["versions"]
    timed = waits["count"] and "time_s" not in report["untold"]
    between = f", {median_p95_max(waits, seconds)} apart (median, p95, max)" if timed else ""
    yield "syncs", f"{report['syncs']:,}{between}"
    yield "participation", percent(report["participation_of_possible"])
    yield "attendance", f"{percent(report['participation'])} of the replicas that were there"
    yield "local steps", f"{median_p95_max(report['staleness']['steps'])} in a contribution (median, p95, max)"
    known = plural(stale["count"], "contribution")
    yield "staleness", f"{median_p95_max(stale)} versions, of {known} with a known base"
    if "time_s" not in report["untold"]:
        yield "counted over", f"{seconds(report['run']['duration_s'])}, from the first report of the log to its last"
    yield "goodput", "unknown" if report["goodput"] is None else percent(report["goodput"])
