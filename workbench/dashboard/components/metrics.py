"""Metric cards: the numbers of a recorded run at the cursor, with definition, formula and unit on hover."""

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
    loss = [learner.loss for learner in learners if learner.connected and learner.loss == learner.loss]
    alive = sum(learner.alive for learner in learners)
    reachable = sum(learner.connected for learner in learners)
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
    processed = tokens.get("tokens_processed", 0.0)
    merged = tokens.get("tokens_merged", 0.0)
    return style.metric_card(
        MERGED_SHARE.label, f"{merged / processed:.0%}" if processed else "–", "of tokens processed", SHARE
    )
