"""Numbers of a running run: the sentence and the figures of its heading, the cards of its status, and its learners."""

import math
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any, NamedTuple

from workbench.analysis.metrics.learner_staleness import LearnerStaleness
from workbench.analysis.metrics.live_goodput import SILENT_S, WINDOW_S, WindowGoodput, awaits_revival, has_joined
from workbench.config import RunConfig
from workbench.config.length import RunLength, RunProgress, Spent
from workbench.config.length.text import progress_text
from workbench.config.settings_text import describe_settings
from workbench.dashboard.components import style
from workbench.dashboard.components.event_text import preset_words
from workbench.dashboard.live.merge_log import MergeStats
from workbench.protocol.syncer_status import CheckpointStatus
from workbench.supervisor.status import MirrorStatus, RunStatus, count_spent
from workbench.utils import formatting
from workbench.views import tape_text
from workbench.views.markup import html, join
from workbench.views.page_parts import KeyFigure
from workbench.views.run_heading import describe_processed
from workbench.views.staleness_text import staleness_html
from workbench.views.status import (
    LearnerCell,
    count_quorum,
    count_remaining_learners,
    describe_data_wait,
    describe_faults_in_force,
    describe_mirror_lag,
    describe_missing_shards,
    describe_troubled_learners,
    list_quarantined_learners,
    list_training_losses,
    name_state,
)
from workbench.views.summary_table import quantity

LAST = f"last {WINDOW_S:.0f} s"
WHEN = (
    "Work is counted when it was done, not when it was reported. A learner that is silent for "
    f"{SILENT_S:.0f} s is left out until it reports again."
)
HELP = {
    "training loss": "Latest training loss, averaged over connected learners.",
    "validation loss": "Validation loss of the merged weights at the latest evaluation.",
    "goodput": f"Useful time / allocated time of the learners that have joined, in the {LAST}. {WHEN}",
    "participation": "Merged contributions / (merges × learners), over recent merges.",
    "staleness, merged": "How many versions old a contribution was when it was merged, averaged over recent merges.",
    "tokens per second": f"Tokens trained per second in the {LAST}, summed over the learners. {WHEN}",
    "checkpoint": "Age of the latest complete checkpoint, which a resume would start from.",
    "mirror": "Time since the mirror last had all events. A failover would start from the checkpoint shown below.",
}
LOST_FROM = 0.01
"""Smallest share of lost time for which a learner in trouble is named."""
SILENT_NAMED_MAX = 3
"""Most silent learners that are named; more are counted."""
NO_NUMBER = "–"


class RecentMetrics(NamedTuple):
    """Numbers of the last seconds. ``tokens_processed`` is of the whole run, and None while it is being counted."""

    shares: WindowGoodput
    merges: MergeStats | None = None
    tokens_processed: int | None = None
    left_out_share: float | None = None  # of the whole run too: what the merge rule has left out, if anything


def silent_learners_note(unheard: dict[int, float]) -> str | None:
    """Return a note about the learners that a number leaves out, given the silence of each [s]; None without any.

    >>> silent_learners_note({1: 6.2}), silent_learners_note({1: 6.2, 2: 3.0}), silent_learners_note({})
    ('without L1, silent for 6 s', 'without L1, L2, silent for 6 s', None)
    """
    if not unheard:
        return None
    names = f"{len(unheard)} learners"
    if len(unheard) <= SILENT_NAMED_MAX:
        names = ", ".join(f"L{learner}" for learner in unheard)
    return f"without {names}, silent for {max(unheard.values()):.0f} s"


def progress_sentence(status: RunStatus, now: RecentMetrics, config: RunConfig) -> str:
    """Return how far the run is, who is in trouble, and which faults are in force."""
    progress = _describe_progress(status, now, config)

    left_s = seconds_left(status, now, config)
    if math.isfinite(left_s):
        qualifier = "at most" if config.until.loss else "about"  # the target loss may end the run earlier
        progress += f", {qualifier} {formatting.about(left_s)} left"

    sentences = [f"{progress}.", _describe_learners(status)]
    if faults := describe_faults_in_force(status["learners"]):
        sentences.append(f"Faults in force: {faults}.")
    return " ".join(filter(None, sentences))


def _describe_progress(status: RunStatus, now: RecentMetrics, config: RunConfig) -> str:
    """Return the merges so far and how much of each limit is used, such as "720 merges; 5 min of 30 min"."""
    length = RunLength.of(config)
    spent = _count_spent(status, now)
    clauses = [progress_text(RunLength(rounds=length.rounds).progress(spent))]
    if length.tokens:
        clauses.append(progress_text(RunProgress("tokens", spent.tokens, length.tokens)))
    if length.seconds:
        clauses.append(progress_text(RunLength(seconds=length.seconds).progress(spent)))
    if length.loss:
        clauses.append(f"target loss {length.loss:g}")
    return "; ".join(clauses)


def _count_spent(status: RunStatus, now: RecentMetrics) -> Spent:
    """Return what the run has used of its limits; the tokens are the journal's if the status has none."""
    spent = count_spent(status, status["elapsed_s"])
    if "tokens_spent" not in status:  # the syncer is starting, or is of an earlier release
        return spent._replace(tokens=now.tokens_processed or 0)
    return spent


def _describe_learners(status: RunStatus) -> str | None:
    """Return a sentence on the learners' gravest trouble, or that all train; None if at most one trains, untroubled."""
    if missing_shards := describe_missing_shards(status):  # no learner can connect meanwhile
        return f"Merging is blocked: {missing_shards}."
    if status.get("quorum_lost"):
        return f"Merging is blocked: {_describe_lost_quorum(status)}."

    learners = status["learners"]
    killed = [learner["learner"] for learner in learners if awaits_revival(learner)]
    problems = []
    if killed:
        problems.append(f"{_name_with_verb(killed)} down until revived")
    other_problems = describe_troubled_learners(learners)
    if other_problems:
        problems.append(other_problems)
    if problems:
        return ", ".join(problems) + "."

    training_count = sum(name_state(learner) in ("training", "slow") for learner in learners)
    if training_count > 1:
        return f"All {training_count} learners are training."
    return None


def _name_with_verb(learners: Sequence[int]) -> str:
    verb = "is" if len(learners) == 1 else "are"
    return f"{tape_text.labels(learners)} {verb}"


def _describe_lost_quorum(status: RunStatus) -> str:
    _, absence_clauses = count_quorum(status)
    shortage = f"{formatting.plural(status['quorum'], 'learner')} needed{absence_clauses}"
    if quarantined := list_quarantined_learners(status):
        return f"{shortage}; release {tape_text.labels(quarantined)} to continue"
    return shortage


def seconds_left(status: RunStatus, now: RecentMetrics, config: RunConfig) -> float:
    """Return the time until the first limit of a run is reached [s]; inf if that is unknown.

    It is the least ``(limit - spent) / rate`` of merges, seconds and tokens, and assumes that the recent rates last.
    """
    length = RunLength.of(config)
    spent = _count_spent(status, now)
    estimates_s = []
    # With declined rounds, the pace of merges says nothing about the rounds that are left.
    if length.rounds and now.merges is not None and not spent.declined:
        estimates_s.append((length.rounds - spent.rounds) / now.merges.merges_per_s)
    if length.seconds and status.get("began_s") is not None:
        estimates_s.append(length.seconds - spent.seconds)
    if length.tokens:
        if now.tokens_processed is None or not now.shares.tokens_per_s:
            return math.inf
        estimates_s.append((length.tokens - spent.tokens) / now.shares.tokens_per_s)
    return max(0.0, min(estimates_s, default=math.inf))


def key_figures(status: RunStatus, now: RecentMetrics) -> list[KeyFigure]:
    """Return loss, goodput and merged tokens."""
    return [
        _make_loss_figure(status),
        _make_goodput_figure(status, now.shares),
        _make_merged_figure(status.get("tokens_merged"), now.tokens_processed, now.left_out_share),
    ]


def _make_loss_figure(status: RunStatus) -> KeyFigure:
    """Return the validation loss once trained weights have one, and until then the training loss."""
    training_text = _format_mean_loss(list_training_losses(status["learners"]))
    validation_loss = status.get("val_loss")
    if validation_loss is None or not status.get("val_merges"):
        return _make_figure("training loss", training_text, detail="no validation yet")
    return _make_figure("validation loss", f"{validation_loss:.3f}", detail=f"training {training_text}")


def _format_mean_loss(last_losses: Sequence[float]) -> str:
    loss_sum = sum(last_losses)
    if not last_losses or not math.isfinite(loss_sum):
        return NO_NUMBER
    return f"{loss_sum / len(last_losses):.3f}"


def _make_goodput_figure(status: RunStatus, shares: WindowGoodput) -> KeyFigure:
    """Return the goodput, or while learners are silent, its lower bound.

    The bound is ``goodput * (1 - silent / joined)``. It assumes that they did nothing, and that all had equal time.
    """
    if shares.goodput is None:
        return _make_figure("goodput", NO_NUMBER, detail=LAST)
    if not shares.unheard:
        return _make_figure("goodput", formatting.percent(shares.goodput), detail=_describe_lost_time(status, shares))

    silent = list(shares.unheard)
    joined_count = sum(map(has_joined, status["learners"]))
    silent_share = len(silent) / max(joined_count, len(silent))
    lower_bound = shares.goodput * (1 - silent_share)
    names = f"{len(silent)} learners"
    if len(silent) <= SILENT_NAMED_MAX:
        names = tape_text.labels(silent)
    return _make_figure("goodput", f"≥ {formatting.percent(lower_bound)}", detail=f"no report from {names}")


def _describe_lost_time(status: RunStatus, shares: WindowGoodput) -> str:
    """Return the window of the goodput, and the learner that loses most time in it if something is wrong with it."""
    if shares.lost is None:
        return LAST
    learner, lost_share = shares.lost
    if lost_share < LOST_FROM or learner >= len(status["learners"]):
        return LAST

    learner_status = status["learners"][learner]
    if awaits_revival(learner_status):
        return f"{LAST}; L{learner} is down"
    state = name_state(learner_status)
    if state == "training":
        return f"{LAST}; L{learner} waits for data" if describe_data_wait(learner_status) else LAST
    return f"{LAST}; L{learner} is {state}"


def _make_merged_figure(
    tokens_merged: float | None, tokens_processed: int | None, left_out_share: float | None
) -> KeyFigure:
    help_text = quantity("merged_share").help
    if not tokens_processed:
        return KeyFigure("tokens merged", NO_NUMBER, "", help_text)
    share = NO_NUMBER
    if tokens_merged is not None:
        share = formatting.percent(tokens_merged / tokens_processed)
    return KeyFigure("tokens merged", share, describe_processed(tokens_processed, left_out_share), help_text)


def _make_figure(name: str, value: str, detail: str) -> KeyFigure:
    return KeyFigure(name, value, detail, HELP[name])


def read_recent_shares(status: RunStatus) -> list[float | None] | None:
    """Return each learner's merged share in the last few sync intervals; None if the syncer has measured none yet."""
    if "merged_shares" not in status:
        return None
    rounded_shares = {}
    for learner_key, share in status["merged_shares"].items():
        lost_percent = round(100 * (1 - share))  # as an alert rounds it: the two must add up to 100 %
        rounded_shares[learner_key] = 1 - lost_percent / 100
    return [rounded_shares.get(str(learner)) for learner in range(len(status["learners"]))]


def status_cards(status: RunStatus, now: RecentMetrics) -> str:
    """Return the numbers that the heading has no room for, as HTML."""
    cards = [*_make_merge_cards(now.merges), _make_throughput_card(now.shares)]
    if checkpoint := status.get("checkpoint"):
        cards.append(_make_checkpoint_card(checkpoint))
    if mirror := status.get("mirror"):
        cards.append(_make_mirror_card(mirror, status))
    return style.metric_cards(cards)


def _make_card(name: str, number: str, detail: str, *, help_text: str | None = None, bad: bool = False) -> str:
    """Return a card, by default with the `HELP` of its name. A bad one gets a sign, so that it needs no colour."""
    label = f"✕ {name}" if bad else name
    return style.metric_card(label, number, detail, help_text or HELP[name], bad=bad)


def _make_merge_cards(merges: MergeStats | None) -> list[str]:
    latency = quantity("sync_latency")
    if merges is None:
        return [
            _make_card("participation", NO_NUMBER, "no merge yet"),
            _make_card("staleness, merged", NO_NUMBER, "no merge yet"),
            _make_card(latency.label, NO_NUMBER, "no merge yet", help_text=latency.help),
        ]
    grace = f"including {formatting.seconds(merges.grace_s)} of grace window"
    return [
        _make_card("participation", f"{merges.participation:.0%}", f"{merges.learners:.1f} learners per merge"),
        _make_card("staleness, merged", f"{merges.staleness:.2f}", "versions, on average"),
        _make_card(latency.label, formatting.seconds(merges.latency_s), grace, help_text=latency.help),
    ]


def _make_throughput_card(shares: WindowGoodput) -> str:
    throughput = NO_NUMBER
    if shares.tokens_per_s is not None:
        throughput = f"{shares.tokens_per_s:,.0f}"
    return _make_card("tokens per second", throughput, silent_learners_note(shares.unheard) or LAST)


def _make_checkpoint_card(checkpoint: CheckpointStatus) -> str:
    has_failed = bool(checkpoint.get("failed"))
    notes = []
    if checkpoint["number"] is not None:
        notes.append(f"number {checkpoint['number']}")
    if checkpoint.get("without"):
        notes.append(f"without {', '.join(checkpoint['without'])}")
    if checkpoint.get("saving") is not None:
        notes.append("saving the next")
    if has_failed:
        notes.append("the last attempt failed")

    age = "none yet"
    if checkpoint["age_s"] is not None:
        age = f"{formatting.about(checkpoint['age_s'])} old"
    return _make_card("checkpoint", age, ", ".join(notes), bad=has_failed)


def _make_mirror_card(mirror: MirrorStatus, status: RunStatus) -> str:
    if mirror["standby"]:
        lag = "standby"
        is_bad = bool(mirror["error"])
    else:
        lag = f"{mirror['lag_s']:,.0f} s behind"
        is_bad = bool(describe_mirror_lag(status))
    help_text = f"{mirror['url']}. {HELP['mirror']}"
    detail = _describe_mirrored_checkpoint(mirror)
    if failover_s := status.get("failover_s"):
        detail += f"; took over after {formatting.about(failover_s)}"
    return _make_card("mirror", lag, detail, help_text=help_text, bad=is_bad)


def _describe_mirrored_checkpoint(mirror: MirrorStatus) -> str:
    if mirror["checkpoint"] is None:
        return "no checkpoint yet"
    age_s = mirror.get("checkpoint_age_s")
    if age_s is None:
        return f"checkpoint {mirror['checkpoint']}"
    return f"checkpoint {mirror['checkpoint']}, {formatting.about(age_s)} old"


def describe_setup(
    config: RunConfig, first_settings: Mapping[str, Any], settings: Mapping[str, Any], status: RunStatus
) -> str:
    """Return preset, seed and chosen values of a run as they are now, from its live settings at first and in force."""
    changed = {key: value for key, value in settings.items() if value != first_settings.get(key)}
    learners = count_remaining_learners(status["learners"])
    if learners != config.learners:
        changed["learners"] = learners

    setup = _describe_start(config, leave_out=frozenset(changed))
    if not changed:
        return setup
    return f"{setup}; changed since the start: {describe_settings(changed)}"


@lru_cache(maxsize=8)  # each update of the page would build the preset's configuration again
def _describe_start(config: RunConfig, leave_out: frozenset[str]) -> str:
    return ", ".join(filter(None, (preset_words(config, leave_out), f"seed {config.seed}")))


def learners_html(cells: Sequence[LearnerCell]) -> str:
    """Return a row for each learner: its state, its numbers, and its faults and restarts."""
    rows = []
    for cell in cells:
        state = _render_state_cells(cell["label"], cell["colour"], cell["sign"], cell["word"])
        rows.append(html(t'<tr>{state}<td>{cell["numbers"]}</td><td class="long">{cell["note"]}</td></tr>'))
    return style.table("learners", (), rows, "learners")


@lru_cache(maxsize=1024)  # states change rarely
def _render_state_cells(label: str, colour: str, sign: str, word: str) -> str:
    return html(t'<td><b>{label}</b></td><td><span aria-hidden="true" style="color:{colour}">{sign}</span> {word}</td>')


def recent_staleness_html(rows: Sequence[LearnerStaleness]) -> str:
    table = style.region("staleness by learner", staleness_html(rows))
    return html(t'<h2 class="next">Staleness of recent work</h2>{table}')


def states_html(cells: Sequence[LearnerCell]) -> str:
    """Return the states that the lanes show, for screen readers."""
    return _list_states(tuple((cell["label"], cell["word"]) for cell in cells))


@lru_cache(maxsize=8)  # states change rarely
def _list_states(states: tuple[tuple[str, str], ...]) -> str:
    items = []
    for learner, (label, word) in enumerate(states):
        items.append(html(t'<li class="cell" data-learner="{learner}" data-state="{word}">{label} {word}</li>'))
    return html(t'<ul class="unseen" aria-label="states of the learners">{join(items)}</ul>')
