"""Metric cards: the numbers at the top of a page, with definition, formula and unit on hover."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

from workbench.analysis.metrics.live_goodput import SILENT_S, WINDOW_S, WindowGoodput
from workbench.config import RunConfig
from workbench.config.methods import NO_LIMIT
from workbench.dashboard.components import style
from workbench.dashboard.live.spans import silent_learners_note
from workbench.tape.causality.run_state import Moment
from workbench.utils import formatting
from workbench.views import tape_text
from workbench.views.status import kept_out, losses, mirror_lag, quorum_of, remaining, state_of, troubled
from workbench.views.summary_table import quantity

Status = dict[str, Any]

LAST = f"last {WINDOW_S:.0f} s"
WHEN = (
    "Work counts at the time when it was done, even if it is reported later. A learner without a report for "
    f"{SILENT_S:.0f} s is left out until it reports again."
)
LOSS = "Mean of the connected learners' loss in their last step [nats]; below it the loss on the validation set."
GOODPUT = (
    f"Goodput is useful time over allocated time of the learners that have joined, in the last {WINDOW_S:.0f} s: "
    "useful is the length of completed steps less what was injected or waited in them. 1 means that no time was lost. "
    f"{WHEN}"
)
PARTICIPATION = (
    "Three counts of learners. Alive: its process runs. Reachable: the syncer hears its heartbeats. "
    f"Contributed: it is in a merge of the last {WINDOW_S:.0f} s, wherever it is now. "
    "Participation: contributions over merges x learners."
)
QUORUM = "Learners that count, of all, and how many are needed (quorum K) for a round to close."
TOKENS = f"Tokens trained per second in the last {WINDOW_S:.0f} s, summed over the learners [1/s]. {WHEN}"
SYNC_LATENCY, MERGED_SHARE = quantity("sync_latency"), quantity("merged_share")
LOST_FROM = 0.01
"""Smallest share of lost time for which a learner is named."""
MERGES = "Merges done, of those that the run will do; each makes one fragment's next version."

SHARE = "Tokens in merges so far over tokens processed so far; in steady state at most (H - tail) / H."
COUNTING = f"{SHARE} The tokens of the tape are being counted; the number comes in a moment."
MIRROR = "Time since the mirror last had all events [s]; below it the checkpoint that a failover would go back to."
SETTINGS = "Revision of the live settings in force, and the merge rule."


class TokenCounts(NamedTuple):
    """Tokens processed and merged up to a time of the run's clock [s]."""

    processed: float
    merged: float
    time_s: float


class RecentMetrics(NamedTuple):
    """Numbers of the last seconds.

    contributed: learners in a merge
    pace: of `workbench.analysis.metrics.rounds.pace`
    trend: slope of the training loss [1/s]
    """

    shares: WindowGoodput
    contributed: Collection[int] = ()
    pace: Mapping[str, Any] | None = None
    trend: Sequence[Any] | None = None
    tokens: TokenCounts | None = None


def live_html(status: Status, now: RecentMetrics, config: RunConfig | None = None) -> str:
    learners, shares, pace = status["learners"], now.shares, now.pace
    loss = losses(learners)
    alive = sum(map(_is_alive, learners))
    reachable = sum(bool(learner.get("connected")) for learner in learners)
    goodput, tokens_per_s, without = shares.goodput, shares.tokens_per_s, silent_learners_note(shares.unheard)
    validation = status.get("val_loss")
    evaluated = "nothing evaluated yet" if validation is None else f"validation {validation:.3f}"
    if status.get("val_merges") is not None:
        evaluated += f" at merge {status['val_merges']:,}"
    mean = sum(loss) / len(loss) if loss else math.nan
    trend = tape_text.slope(now.trend, mean) if now.trend is not None else ""
    merged = f"{now.tokens.merged / now.tokens.processed:.0%}" if now.tokens and now.tokens.processed else "–"
    useful = "–" if goodput is None else f"{goodput:.0%}"
    participation = f"participation {pace['learners'] / len(learners):.0%}, " if pace and learners else ""
    cards = [
        style.metric_card(
            "loss", f"{mean:.3f}" if loss else "–", f"{trend}, {evaluated}" if trend else evaluated, LOSS
        ),
        style.metric_card("merges", f"{status['merges']:,}", _left(status, now, config), MERGES),
        _cost(pace, status.get("quorum")),
        style.metric_card(
            f"{MERGED_SHARE.label} / goodput",
            f"{merged} / {useful}",
            without or _lost(status, shares),
            f"{SHARE} {GOODPUT}",
        ),
        style.metric_card(
            "alive / connected / merged",
            f"{alive} / {reachable} / {len(now.contributed)}",
            participation + (troubled(learners) or "nobody is behind"),
            PARTICIPATION,
        ),
        _quorum(status),
        style.metric_card(
            "tokens per second", "–" if tokens_per_s is None else f"{tokens_per_s:,.0f}", without or LAST, TOKENS
        ),
    ]
    if status.get("mirror"):
        cards.append(_mirror(status))
    return style.metric_cards(cards)


def _is_alive(learner: Status) -> bool:
    """Return whether a learner's process runs; of one that was started standalone only the connection tells."""
    return bool(learner["state"] == "connected" or (learner.get("pid") and learner["state"] == "running"))


def _mirror(status: Status) -> str:
    mirror = status["mirror"]
    meaning = f"{mirror['url']}. {MIRROR}"
    checkpoint = "no checkpoint yet" if mirror["checkpoint"] is None else f"has checkpoint {mirror['checkpoint']}"
    if mirror["standby"]:
        return style.metric_card("mirror", "standby", checkpoint, meaning, bad=bool(mirror["error"]))
    is_behind = bool(mirror_lag(status))
    name = "✕ mirror behind" if is_behind else "mirror lag"
    return style.metric_card(name, f"{mirror['lag_s']:,.0f} s", checkpoint, meaning, bad=is_behind)


def seconds_left(status: Status, now: RecentMetrics, config: RunConfig | None) -> float:
    """Return the time until the first budget is spent at the present rates [s]; inf if that is unknown."""
    estimates = [math.inf]
    rounds = status["rounds"] if config is None else config.rounds
    is_triggered = bool(status.get("declined"))  # then the pace of merges says nothing about the rounds that are left
    if now.pace is not None and rounds != NO_LIMIT and not is_triggered:
        estimates.append((rounds - status["merges"]) / now.pace["merges_per_s"])
    if config is not None and config.until.seconds and status.get("began_s") is not None:
        estimates.append(config.until.seconds - (status["elapsed_s"] - status["began_s"]))
    if config is not None and config.until.tokens:
        if now.tokens is None or not now.shares.tokens_per_s:
            return math.inf
        end_s = now.tokens.time_s + (config.until.tokens - now.tokens.processed) / now.shares.tokens_per_s
        estimates.append(end_s - status["elapsed_s"])
    return max(0.0, min(estimates))


def _left(status: Status, now: RecentMetrics, config: RunConfig | None) -> str:
    budgets = []
    if config is not None:
        forms = {"seconds": "{:g} s", "tokens": "{:,.0f} tokens", "loss": "loss {:g}"}
        budgets = [form.format(value) for key, form in forms.items() if (value := getattr(config.until, key))]
    parts = [f"until {' or '.join(budgets)}" if budgets else f"of {status['rounds']:,}"]
    if now.pace is not None:
        parts.append(f"{now.pace['merges_per_s']:.1f} a second")
    if math.isfinite(left_s := seconds_left(status, now, config)):
        parts.append(f"{'at most ' if config is not None and config.until.loss else ''}{formatting.about(left_s)} left")
    return ", ".join(parts)


def _cost(pace: Mapping[str, Any] | None, quorum: int | None) -> str:
    """Return the duration of a merge, the grace window's part in it, and how many learners that part brings."""
    if pace is None:
        return style.metric_card(SYNC_LATENCY.label, "–", "no merges yet", SYNC_LATENCY.help)
    more = pace["learners"] - quorum if quorum else 0.0
    brings = f", for {formatting.plural(round(more, 1), 'more learner')}" if more >= 0.05 else ""
    caption = f"grace window {formatting.seconds(pace['grace_s'])} of it{brings}"
    return style.metric_card(SYNC_LATENCY.label, formatting.seconds(pace["total_s"]), caption, SYNC_LATENCY.help)


def _lost(status: Status, shares: WindowGoodput) -> str:
    learner, share = shares.lost
    if share < LOST_FROM or learner >= len(status["learners"]):
        return LAST
    state = state_of(status["learners"][learner])  # it may be back, and have been down before
    return f"most is lost by L{learner}{'' if state == 'training' else f' ({state})'}"


def _quorum(status: Status) -> str:
    if "quorum" not in status:
        return style.metric_card("quorum", "–", "the syncer is starting", QUORUM)
    available, missing = quorum_of(status)
    number, note = f"{available} of {remaining(status['learners'])}", f"{status['quorum']} needed{missing}"
    if status.get("quorum_lost"):
        since_s = max(0.0, status["elapsed_s"] - status["quorum_lost_since_s"])
        release = f"; release {tape_text.labels(out)} to continue" if (out := kept_out(status)) else ""
        return style.metric_card("✕ quorum lost", number, f"{note}, {since_s:.1f} s{release}", QUORUM, bad=True)
    return style.metric_card("quorum", number, note, QUORUM)


def metric_cards_at(moment: Moment, tokens: dict[str, float] | None) -> str:
    """Return the metric cards at a moment of a tape; ``tokens`` is None while they are being counted."""
    learners = [learner for learner in moment.learners if learner.expected]
    loss = [learner.loss for learner in learners if learner.connected and learner.loss == learner.loss]
    alive, reachable = sum(learner.alive for learner in learners), sum(learner.connected for learner in learners)
    validation = moment.validation
    quorum = moment.settings.get("quorum")
    cards = [
        style.metric_card(
            "loss",
            f"{sum(loss) / len(loss):.3f}" if loss else "–",
            "nothing evaluated yet" if validation is None else f"validation {validation[1]:.3f}",
            LOSS,
        ),
        style.metric_card("merges", f"{moment.merges:,}", f"{len(moment.rounds)} rounds in flight", MERGES),
        style.metric_card("alive / connected", f"{alive} / {reachable}", f"of {len(learners)} learners", PARTICIPATION),
        style.metric_card(
            "✕ quorum lost" if moment.quorum_lost else "quorum",
            f"{reachable} of {len(learners)}",
            f"{quorum} needed" if quorum is not None else "",
            QUORUM,
            bad=moment.quorum_lost,
        ),
        _share(tokens),
        style.metric_card("settings", f"revision {moment.revision}", moment.settings.get("merge", ""), SETTINGS),
    ]
    return style.metric_cards(cards)


def _share(tokens: dict[str, float] | None) -> str:
    if tokens is None:
        return style.metric_card(MERGED_SHARE.label, "…", "counting tokens", COUNTING)
    processed, merged = tokens.get("tokens_processed", 0.0), tokens.get("tokens_merged", 0.0)
    return style.metric_card(
        MERGED_SHARE.label, f"{merged / processed:.0%}" if processed else "–", "of tokens processed", SHARE
    )
