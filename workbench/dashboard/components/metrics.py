"""Metric cards: the numbers of a recorded run at the cursor, with definition, formula and unit on hover."""

import math

from workbench.dashboard.components import style
from workbench.tape.causality.run_state import Moment
from workbench.views.summary_table import quantity

LOSS = "Latest training loss, averaged over connected learners [nats]. The validation loss is below it."
PARTICIPATION = "Alive: its process is running. Connected: the syncer receives its heartbeats."
QUORUM = "Learners that count towards the quorum, and how many a round needs (K)."
MERGED_SHARE = quantity("merged_share")
MERGES = "Completed and planned merges. Each merge updates one fragment."
SHARE = "Tokens merged / tokens processed so far; in steady state at most (H - tail) / H."
COUNTING = f"{SHARE} Still counting the tokens."
SETTINGS = "Current revision of the live settings, and the merge rule."


def metric_cards_at(moment: Moment, tokens: dict[str, float] | None) -> str:
    """Return the metric cards at a moment of a tape; ``tokens`` is None while they are being counted."""
    learners = [learner for learner in moment.learners if learner.expected]
    alive = sum(learner.alive for learner in learners)
    connected = sum(learner.connected for learner in learners)
    cards = [
        _make_loss_card(moment),
        style.metric_card("merges", f"{moment.merges:,}", f"{len(moment.rounds)} rounds in flight", MERGES),
        style.metric_card("alive / connected", f"{alive} / {connected}", f"of {len(learners)} learners", PARTICIPATION),
        _make_quorum_card(moment, connected, expected=len(learners)),
        _make_share_card(tokens),
        style.metric_card("settings", f"revision {moment.revision}", moment.settings.get("merge", ""), SETTINGS),
    ]
    return style.metric_cards(cards)


def _make_loss_card(moment: Moment) -> str:
    losses = []
    for learner in moment.learners:
        if learner.expected and learner.connected and not math.isnan(learner.loss):
            losses.append(learner.loss)
    mean_loss = "–"
    if losses:
        mean_loss = f"{sum(losses) / len(losses):.3f}"

    if moment.validation is None:
        return style.metric_card("loss", mean_loss, "nothing evaluated yet", LOSS)
    validation_loss = moment.validation[1]
    return style.metric_card("loss", mean_loss, f"validation {validation_loss:.3f}", LOSS)


def _make_quorum_card(moment: Moment, connected: int, expected: int) -> str:
    label = "✕ quorum lost" if moment.quorum_lost else "quorum"
    quorum = moment.settings.get("quorum")
    needed = ""
    if quorum is not None:
        needed = f"{quorum} needed"
    return style.metric_card(label, f"{connected} of {expected}", needed, QUORUM, bad=moment.quorum_lost)


def _make_share_card(tokens: dict[str, float] | None) -> str:
    if tokens is None:
        return style.metric_card(MERGED_SHARE.label, "…", "counting tokens", COUNTING)
    processed = tokens.get("tokens_processed", 0.0)
    merged = tokens.get("tokens_merged", 0.0)
    share = "–"
    if processed:
        share = f"{merged / processed:.0%}"
    return style.metric_card(MERGED_SHARE.label, share, "of tokens processed", SHARE)
