"""Sections on stale contributions: with nothing else changed, and behind real links."""

from itertools import takewhile

from docs.make.findings.design import DROPPED, LAGS, SMALL_BATCH, STALE_STEPS, STALENESS, lagging, stale
from docs.make.findings.estimates import Gap, gap, loss, mean_of, percent, table, tuned_values
from docs.make.findings.results import Results
from docs.make.findings.section import Picture, Section


def against_dropping(results: Results) -> dict[int, Gap]:
    return {staleness: gap(results, stale(staleness), DROPPED) for staleness in STALENESS}


def last_that_pays(results: Results) -> int:
    """Return the staleness up to which merging is shown to beat dropping; -1 if not even fresh work does."""
    gaps = against_dropping(results)
    return max(takewhile(lambda staleness: gaps[staleness].difference.sign < 0, gaps), default=-1)


def held_back(results: Results, picture: Picture) -> Section:
    gaps = against_dropping(results)
    rows = (
        [f"{s}", tuned_values(results, stale(s)), f"{loss(results, stale(s))}", f"{gaps[s]}", gaps[s].verdict]
        for s in STALENESS
    )
    head = ["staleness [versions]", "learning rates, momentum", "loss", "against dropping", "merging is"]
    paragraphs = [
        f"""Four learners make {STALE_STEPS} steps in lock-step, with a global batch of {SMALL_BATCH:,} tokens. The
outer gradients of two learners are delayed by s merges of their fragment. Each merge therefore has two fresh
contributions and two of staleness s, all covering 11 steps and all of equal weight. The start and the end of a run
put stale work at a disadvantage: in the first s of a fragment's 64 merges the stale contributions are zero, and the
last s stale contributions are never merged. The baseline drops those two learners, and so trains on half of the
tokens. Its loss is {loss(results, DROPPED)}.""",
        table(head, rows),
        f"""Merging stale work is measurably better than dropping it up to a staleness of {last_that_pays(results)},
which is the default of `max_staleness`. This limit applies to this batch size and training length, with stale work
merged at full weight. One version here is a merge of all learners, which corresponds to about M arrivals in the
papers on asynchronous methods.""",
    ]
    return Section("How stale is too stale?", paragraphs)


def far_learners(results: Results, picture: Picture) -> Section:
    def row(lag: str) -> list[str]:
        dropping = lagging(lag, 0)
        merging = lagging(lag, 1)
        difference = gap(results, merging, dropping)
        return [
            lag,
            ", ".join(f"{mean_of(results, side, 'learners_per_merge'):.1f}" for side in (dropping, merging)),
            percent(mean_of(results, merging, "stale_share")),
            f"{loss(results, dropping)}",
            f"{difference}",
            difference.verdict,
        ]

    head = ["two learners are", "learners in a merge, at 0 and at 1", "stale contributions at 1"]
    head += ["loss at `max_staleness=0`", "difference at `max_staleness=1`", "merging stale work is"]
    paragraphs = [
        f"""The same four learners run the default method for the time of {STALE_STEPS} steps, with `max_staleness`
at 0 and at 1. Unlike in the previous study, staleness has the side effects that it has in practice: there are fewer
contributions, and they differ in their steps and weights. A learner's distance is the one-way latency of its link,
measured in steps.""",
        table(head, map(row, LAGS)),
        """Slow learners join nearly every merge with either bound, so that row does not test staleness.""",
    ]
    return Section("What is a far learner worth?", paragraphs)
