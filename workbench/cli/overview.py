"""Reports of a run as a whole: its header, its overview on one screen, and that of an imported run."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from rich.text import Text

from workbench.cli.output import REST, aligned, pairs, some, sparkline, table
from workbench.cli.tables import fates, not_due, of_expected, of_possible, verdict
from workbench.config.validate import idle_beside
from workbench.protocol.divergence import FAILED
from workbench.utils import formatting
from workbench.utils.formatting import (
    compact,
    count,
    median_p95_max,
    milliseconds,
    percent,
    plain,
    plural,
    seconds,
    tenths,
)
from workbench.views.incident_text import FAULTS_MAX, effect, heading, injected, injected_at, sentences, unstruck
from workbench.views.tape_text import label, word

Report = Mapping[str, Any]
LEARNERS_MAX = 40
SPARK_MAX = 40
TOLD = 0.001
"""Smallest share that the overview mentions; the table of goodput has all."""
ENDS = {"tokens": ", its tokens are spent", "seconds": ", its time is spent", "loss": ", its loss is reached"}
"""Ends of a run with a budget."""


def header(path: str, run: Report) -> Iterator[Text]:
    about = f"{run['preset'] or 'no preset'}, {run['clock'] or 'unknown'} clock, seed {run['config']['seed']}"
    if run["imported"]:
        about = "imported from the logs of another trainer, clocks derived"
    yield Text.assemble((path, "bold"), f"  {about}")
    text, style = state(run)
    yield Text(text, style=style)
    if rolled_back := run["merges_rolled_back"]:
        yield Text(
            f"merges rolled back to a checkpoint: {rolled_back:,}; the weights hold {run['merges'] - rolled_back:,}"
        )
    ended = run.get("outcome")
    if ended and (ended["code"] or ended["line"]):
        yield Text(f"ended with exit code {ended['code']}: {ended['line'] or 'no word'}", style="red")
    if run["torn_bytes"]:
        torn = count(run["torn_bytes"])
        yield Text(f"{torn} bytes dropped: records cut off in mid-write by a crash", style="red")
    yield Text(f"times count from the start of training, {seconds(run['began_s'])} after that of the run", style="dim")


def state(run: Report) -> tuple[str, str]:
    """Return how the run ended, and the style of that line."""
    done = f"{run['merges']:,} of {run['merges_wanted']:,} merges"
    time = f"{seconds(run['duration_s'])} of {run['clock'] or 'its own'} time"
    if run["imported"]:  # its length is shown below, if the log has times
        return f"the logs end after {done}", "yellow"
    if run["state"] == "stopped" and run["state_reason"] in FAILED:
        return f"{run['state_reason']} after {done}, {time}; the tape is closed", "red"
    reason = f" ({word(run['state_reason'])})" if run["state_reason"] not in ("", run["state"]) else ""
    whole = f"finished{ENDS.get(run['state_reason'], '')}: {plural(run['merges'], 'merge')} in {time}"
    return {
        "finished": (whole, "green"),
        "stopped": (f"stopped{reason} after {done}, {time}; the tape is closed", "yellow"),
        "running": (f"running: {done}, {time} so far", "cyan"),
        "cut_off": (f"cut off after {done}, {time}: killed or lost, whole up to its last record", "red"),
    }[run["state"]]


def overview(report: Report, width: int) -> Iterator[Any]:
    run = report["run"]
    yield Text(settings(run["config"]), style="dim")
    rest = [f"{key} {value}" for key, (_, value) in run["changed"].items() if key not in run["config"]]
    if rest:
        yield Text(f"changed from {run['preset'] or 'the defaults'}: {', '.join(rest)}", style="dim")
    if run["journal_head"]:
        yield Text(f"journal head {run['journal_head']}", style="dim")
    yield ""
    yield pairs("", list(vitals(report)))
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
        (">part.", "participation_of_possible", percent),
        (">goodput", "goodput", percent),
        (">alive", "alive", count),
        (">in", "contributed", count),
        (">starts", "processes", str),
    )
    yield from table("learners", report["learners"], columns, LEARNERS_MAX)
    yield Text(
        "step: median; merged: share of its tokens; part.: share of all merges it is in; alive, in: merges of "
        f"{report['participation']['merges']:,}; starts: processes",
        style="dim",
    )


def settings(config: Report) -> str:
    grace = {
        "none": "no grace",
        "fixed": f"grace fixed {seconds(config['grace_s'])}",
        "adaptive": f"grace adaptive (gamma {config['grace_gamma']:g}, cap {config['grace_cap_steps']:g} steps)",
        "all": "grace until all are in",
    }[config["grace"]]
    lead = "" if config["lead"] is None else f", lead {config['lead']}"
    acting = [config[key] for key in ("outer_rate", "outer_momentum") if not idle_beside(key, config, "")]
    outer = " ".join([config["outer"], "/".join(f"{learning_rate:g}" for learning_rate in acting)]).rstrip()
    outer = "gradients to one optimiser" if config.get("inner.payload") == "gradient" else f"outer {outer}"
    return (
        f"{plural(config['learners'], 'learner')}, K {config['quorum']}, {config['eligibility']}, {grace}{lead}; "
        f"P {config['fragments']}, H {config['period']}, tau {config['overlap']}; merge {config['merge']}, "
        f"weights {config['weights']}, {outer}, fold {config['fold']}, codec {config['codec']}"
    )


def vitals(report: Report) -> Iterator[tuple[str, str]]:
    validation, goodput, part = report["validation"], report["goodput"], report["participation"]
    losses = validation["curve"]["loss"]
    if losses:
        trained = (losses[1:] if len(losses) > 2 else losses)[-SPARK_MAX:]
        spark = sparkline(trained, min(trained), max(trained)) if len(trained) > 1 else ""
        first = f"{losses[0]:.3f} → " if len(losses) > 1 else ""
        yield "validation loss", f"{first}{losses[-1]:.3f} {formatting.short_unit(validation['unit'])}  {spark}"
    if validation["accuracy"] is not None:
        yield "accuracy", f"{validation['accuracy']:.1f} % of the validation images"
    if epochs := report.get("epochs"):
        yield "epochs", f"{epochs:,.0f}" if epochs >= 100 else f"{epochs:.3g}"
    causes = sorted(((share, cause) for cause, share in goodput["badput"].items() if share), reverse=True)
    badput = ", ".join(f"{cause} {percent(share)}" for share, cause in causes if share >= TOLD)
    yield "tokens merged", f"{percent(report['ledger']['shares']['merged'])} of those processed"
    yield "goodput", f"{percent(goodput['goodput'])}{'; badput: ' if badput else ''}{badput}"
    yield "uptime", f"{percent(goodput['uptime'])} of the time some learner made progress"
    ending = report["run"]["state_reason"]
    if ending in FAILED:
        yield "merge availability", f"nothing merged after merge {report['run']['merges']:,}: the run {ending}"
    else:
        yield "merge availability", availability(report["rounds"])
    left_out = ", ".join(f"{word(reason)} {number:,}" for reason, number in part["left_out"].items())
    also = f"; excluded: {left_out}" if left_out else ""
    yield "participation", f"{of_possible(part)}; {of_expected(part)}{also}"
    yield "staleness", _staleness(report["staleness"])
    yield from _exchanges(report["exchanges"])


def _exchanges(report: Report) -> Iterator[tuple[str, str]]:
    """Yield what a topology, a trigger or a work policy did; nothing for a run without."""
    if report["emulated"]:
        yield "emulated", "; ".join(report["emulated"])
    if report["emulated"] or report["declined_rounds"] is not None:
        yield "sent by learners", formatting.byte_size(report["bytes_sent"], "MB", ",.2f")
    if report["consensus_distance"] is not None:
        yield "consensus distance", f"{report['consensus_distance']:.3g} at the end; the loss is the mean model's"
    if report["declined_rounds"] is not None:
        yield "trigger", f"declined {plural(report['declined_rounds'], 'round')}"
    if report["sequences"] and len(set(report["sequences"])) > 1:
        yield "batch", "{} to {} sequences a step".format(*report["sequences"])
    if report["steps_cut_off"]:
        done = f"{percent(report['mean_progress'])} of all steps' work was done by them"
        yield "deadlines", f"cut off {plural(report['steps_cut_off'], 'step')}; {done}"


def _staleness(report: Report) -> str:
    """Return staleness where it can vary, else how far learners were behind; with drift and lag."""
    stale = report["all"]
    behind = f"behind {median_p95_max(report['behind_all'], tenths, '/')} versions"
    if report["varies"]:
        behind = f"versions {median_p95_max(stale['versions'], plain, '/')}"
    return (
        f"{behind}, local drift {median_p95_max(stale['steps'], between='/')} steps, "
        f"lag {median_p95_max(stale['lag'], milliseconds, '/')} ms (median/p95/max)"
    )


def availability(rounds: Report) -> str:
    waits, why = rounds["between_merges_s"], not_due(rounds)
    longest = f", longest wait for a merge {seconds(waits['max'])}" if waits["count"] else ""
    late = f"; {seconds(rounds['late_s'])} beyond the bound" if rounds["late_s"] else ""
    return f"{percent(rounds['merge_availability'])}{longest}{f' ({why})' if why else ''}{late}"


def incidents(report: Report) -> Iterator[Any]:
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
        yield pairs("", [("never struck", unstruck(report["faults_unstruck"]))])
    lines = list(sentences(report["incidents"], REST))
    if lines:
        yield ""
        yield pairs("what else happened", lines)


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
        (">particip.", "participation", percent),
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
    waits, stale = report["between_syncs_s"], report["staleness"]["versions"]
    timed = waits["count"] and "time_s" not in report["untold"]
    between = f", {median_p95_max(waits, seconds)} apart (median, p95, max)" if timed else ""
    yield "syncs", f"{report['syncs']:,}{between}"
    yield "participation", percent(report["participation"])
    yield "steps in a contribution", f"{median_p95_max(report['staleness']['steps'])} (median, p95, max)"
    known = plural(stale["count"], "contribution")
    yield "staleness in versions", f"{median_p95_max(stale)}, of {known} with a known base"
    if "time_s" not in report["untold"]:
        yield "counted over", f"{seconds(report['run']['duration_s'])}, from the first report of the log to its last"
    yield "goodput", "unknown" if report["goodput"] is None else percent(report["goodput"])
