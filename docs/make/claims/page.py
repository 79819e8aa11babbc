"""The study's part of the findings: its rows of the opening table, and its sections. Verdicts follow the intervals."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from statistics import fmean
from typing import NamedTuple

from docs.make.claims.runs import CURVE_POINTS, DATA_PARALLEL, DECOUPLED, METHODS, STEP_S, Side, steps_of
from docs.make.claims.study import SCAVENGED, Study
from workbench.analysis.statistics import mean_interval
from workbench.config.aliases import documented_key

NAMES = {DATA_PARALLEL: "data parallel", DECOUPLED: "Decoupled DiLoCo"}
NOT_MEASURED = "not measured yet"
CLAIM_HEAD = ("claim", "the paper", "here", "verdict")
Figure = Callable[[str, Mapping[str, Sequence[tuple[float, float]]], str, str], str]
"""Function that saves lines of points under a name, with the labels of both axes, and returns its Markdown."""


class Estimate(NamedTuple):
    """Mean over seeds and the half-width of its 95 % interval, NaN below two seeds."""

    mean: float
    half: float
    diverged: int = 0

    @classmethod
    def of(cls, by_seed: Mapping[int, float]) -> Estimate:
        diverged = sum(map(math.isnan, by_seed.values()))
        mean, low, _ = mean_interval([] if diverged else list(by_seed.values()))  # surviving seeds are the lucky ones
        return cls(mean, mean - low, diverged)

    @property
    def sign(self) -> int | None:
        """1 or -1 if the interval excludes 0, else 0; None without an interval."""
        if math.isnan(self.half):
            return None
        if abs(self.mean) <= self.half:
            return 0
        return 1 if self.mean > 0 else -1

    def __format__(self, sign: str) -> str:
        if self.diverged:
            return f"diverged in {self.diverged} of the seeds"
        return NOT_MEASURED if self.sign is None else f"{self.mean:{sign}.3f} ± {self.half:.3f}"


def losses(study: Study, side: Side) -> dict[int, float]:
    return {seed: result["val_loss"] or math.nan for seed, result in study.results_of(side).items()}


def minus(first: Mapping[int, float], second: Mapping[int, float]) -> dict[int, float]:
    return {seed: first[seed] - second[seed] for seed in first if seed in second}


def gaps(study: Study, side: Side) -> dict[int, float]:
    """Return the loss of Decoupled DiLoCo minus that of data parallel, by seed."""
    return minus(*(losses(study, side._replace(method=method)) for method in (DECOUPLED, DATA_PARALLEL)))


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in (head, ["---"] * len(head), *rows))


def _mean(study: Study, side: Side, name: str) -> float:
    values = [result[name] for result in study.results_of(side).values()]
    return fmean(values) if values else math.nan


def _millions(tokens: float) -> str:
    return f"{tokens / 1e6:.2f}M"


def _goodput(study: Study, method: str) -> float:
    return _mean(study, study.failure_side(method, "time"), "tokens") / study.size.failure_tokens


def _relative_time(study: Study, method: str, scavenged: int) -> float:
    with_extra, without = (_mean(study, study.scavenging_side(method, n), "time_s") for n in (scavenged, 0))
    return with_extra / without


def _scavenging_cost(study: Study, method: str, scavenged: int) -> Estimate:
    return Estimate.of(minus(*(losses(study, study.scavenging_side(method, n)) for n in (scavenged, 0))))


def _failure_cost(study: Study) -> Estimate:
    return Estimate.of(minus(*(losses(study, study.failure_side(DECOUPLED, ends)) for ends in ("tokens", ""))))


def _measured(study: Study, batch: int) -> list[Side]:
    return [side for side in study.gap_sides(batch) if len(gaps(study, side)) > 1]


def verdict(estimates: Iterable[Estimate], *, lower: str, undecided: str, higher: str) -> str:
    """Return the words for differences whose intervals are all below 0, or all above it, or neither."""
    signs = {estimate.sign for estimate in estimates}
    if None in signs or not signs:
        return "no verdict"
    if signs == {-1}:
        return lower
    return higher if signs == {1} else undecided


def claims(study: Study) -> Iterator[list[str]]:
    """Yield rows of claim, the paper's figures, ours, and the verdict."""
    for claim, paper, here, outcome in _claims(study):
        yield [claim, paper, NOT_MEASURED if NOT_MEASURED in here else here, outcome]


def _claims(study: Study) -> Iterator[list[str]]:
    ends = [(sides[0], sides[-1]) for batch in study.size.batches if len(sides := _measured(study, batch)) > 1]
    first, last = [gaps(study, side) for side, _ in ends], [gaps(study, side) for _, side in ends]
    still_open = verdict(
        (Estimate.of(minus(late, early)) for late, early in zip(last, first, strict=True)),
        lower="**partly**: it narrows, and stays open",
        undecided="**not reproduced**: it stays open",
        higher="**not reproduced**: it widens",
    )
    yield [
        "[The gap to data parallel closes with more tokens](#does-the-gap-to-data-parallel-close)",
        "text score 0.7 lower at 26B tokens, 0.4 higher at 1.3T",
        "; ".join(
            f"batch {early.batch}: gap {Estimate.of(gaps(study, early)):+} at {_millions(early.tokens)} tokens, "
            f"{Estimate.of(gaps(study, late)):+} at {_millions(late.tokens)}"
            for early, late in ends
        ),
        verdict(map(Estimate.of, last), lower="**reproduced**", undecided="not shown", higher=still_open),
    ]
    no_cost = {"lower": "**reproduced**", "undecided": "**consistent**: no cost shown"}
    yield [
        "[Failures cost no quality at equal tokens](#what-do-the-failures-of-12m-chips-cost)",
        "text score 69.8 with and without",
        f"loss {_failure_cost(study):+} with failures",
        verdict([_failure_cost(study)], **no_cost, higher="**not reproduced**"),
    ]
    at_equal_time = Estimate.of(gaps(study, study.failure_side(DECOUPLED, "time")))
    yield [
        "[Under failures it gets further than elastic data parallel](#what-do-the-failures-of-12m-chips-cost)",
        "goodput 88 % against 58 %, at equal quality",
        f"goodput {100 * _goodput(study, DECOUPLED):.0f} % against {100 * _goodput(study, DATA_PARALLEL):.0f} %; "
        f"loss {at_equal_time:+} at equal wall time",
        verdict(
            [at_equal_time],
            lower="**reproduced**",
            undecided="**partly**: in goodput; not shown in loss",
            higher="**partly**: in goodput, not in loss",
        ),
    ]
    cost = _scavenging_cost(study, DECOUPLED, SCAVENGED[-1])
    yield [
        "[Scavenged learners shorten the same training](#what-does-scavenging-gain)",
        "0.62 of the time with 300 % more learners",
        f"{_relative_time(study, DECOUPLED, SCAVENGED[-1]):.2f} of the time; loss {cost:+}",
        verdict([cost], **no_cost, higher="**partly**: in time, at a cost in loss"),
    ]


def gap_table(study: Study, batch: int) -> str:
    sides = _measured(study, batch)
    head = [f"{_millions(side.tokens)} tokens, {steps_of(side, study.size):,} steps" for side in sides]
    rows = [
        [name, *(f"{Estimate.of(losses(study, side._replace(method=method)))}" for side in sides)]
        for method, name in NAMES.items()
    ]
    rows.append(["gap", *(f"{Estimate.of(gaps(study, side)):+}" for side in sides)])
    return table([f"validation loss, {study.size.learners} learners with batch {batch}", *head], rows)


def sections(study: Study, figure: Figure) -> Iterator[str]:
    """Yield the paragraphs, tables and figures."""
    yield """## Does the gap to data parallel close?

No failures. Data parallel makes each step on the sequences of all learners. The gap is the loss of Decoupled DiLoCo
minus that of data parallel."""
    yield from (gap_table(study, batch) for batch in study.size.batches)
    yield from _failures(study, figure)
    yield from _scavenging(study)
    yield from _method(study)


def _failures(study: Study, figure: Figure) -> Iterator[str]:
    side = study.failure_side(DECOUPLED, "time")
    steps = steps_of(side, study.size)
    yield f"""## What do the failures of 1.2M chips cost?

The outages are those of the paper's [cluster](../analyse/clusters.md), drawn anew for each seed:
{side.learners} learners with
batch {side.batch}, for the wall time of {steps:,} steps of {STEP_S:g} s. A learner stands still while it resizes, and
has a smaller batch while it lacks slices. Elastic data parallel averages gradients and has one optimiser state, so
every failure of the same chips stops all of it. Each learning rate schedule ends with the steps that its run gets to
make."""
    names = {DATA_PARALLEL: "elastic data parallel", DECOUPLED: NAMES[DECOUPLED]}
    rows = [
        *((f"{name}, no failures", study.failure_side(method, "")) for method, name in NAMES.items()),
        *((f"{name}, failures", study.failure_side(method, "time")) for method, name in names.items()),
        (f"{NAMES[DECOUPLED]}, failures, until it has all tokens", study.failure_side(DECOUPLED, "tokens")),
    ]
    yield table(
        ["training", "wall time [h]", "tokens", "validation loss"],
        (
            [
                name,
                f"{_mean(study, row, 'time_s') / 3600:.2f}",
                _millions(_mean(study, row, "tokens")),
                f"{Estimate.of(losses(study, row))}",
            ]
            for name, row in rows
            if study.results_of(row)
        ),
    )
    hours = [steps * STEP_S / 3600 * (point + 1) / CURVE_POINTS for point in range(CURVE_POINTS)]
    lines = {}
    for method, name in names.items():
        results = study.results_of(study.failure_side(method, "time")).values()
        if results and all("curve" in result for result in results):
            means = map(fmean, zip(*(result["curve"] for result in results), strict=True))
            lines[name] = list(zip(hours, means, strict=True))
    if lines:
        yield figure("failures", lines, "wall time [h]", "validation loss [nats per byte]")


def _scavenging(study: Study) -> Iterator[str]:
    side = study.scavenging_side(DECOUPLED, 0)
    yield f"""## What does scavenging gain?

{side.learners} learners with batch {side.batch} train on {_millions(side.tokens)} tokens. For the middle half of the
tokens, more learners join; data parallel gets a batch that is as much larger. Exchanges and resizing are free here. In
the paper they are not: data parallel needs 1.02 and 0.80 of its time."""
    yield table(
        ["training", "extra learners", "relative time", "validation loss", "against no extra learners"],
        (
            [
                name,
                f"{100 * scavenged} %",
                f"{_relative_time(study, method, scavenged):.2f}",
                f"{Estimate.of(losses(study, study.scavenging_side(method, scavenged)))}",
                f"{_scavenging_cost(study, method, scavenged):+}" if scavenged else "",
            ]
            for method, name in NAMES.items()
            for scavenged in (0, *SCAVENGED)
            if study.results_of(study.scavenging_side(method, scavenged))
        ),
    )


def _method(study: Study) -> Iterator[str]:
    settings = " ".join(f"{documented_key(key)}={value}" for key, value in study.size.settings.items())
    minutes = sum(result["cpu_s"] for result in study.results.values()) / 60
    yield f"""## How these three studies were run

`python -m docs.make.claims` trains the runs that [{study.path.name}]({study.path.name}) lacks; after Ctrl-C it goes on.
The {len(study.results)} runs in it took {minutes:.0f} CPU minutes on x86-64. With `--large` the same study runs on
[Ray](../analyse/sweeps.md#on-several-machines), with 4 layers of width 128, 8 learners, H = P = 24 and
up to 34M tokens. That size has not been run; Ray has run only a tiny one.

The model reads Python's standard library as bytes: `{settings}`.
AdamW warms up for a tenth of the steps and decays by a cosine. Rounds follow the paper's rules, without late merges.

Each side is tuned on one seed that no comparison uses, until every neighbour of its point is worse. Neighbours have
half or twice the inner learning rate, an outer one 1.41 times lower or higher, or half or twice 1 - momentum.
A change of momentum moves the outer learning rate the other way. H is not tuned.
The other rows on failures take the values of their method.
One seed can mislead the search by as much as seeds differ, and the intervals do not include that."""
    if next(study.missing(), None):
        yield f"The study is not complete: it plans {study.size.seeds} seeds for each of these sides."
    rows = []
    for side in study.sides():
        if side.method == DECOUPLED and study.tuned_as(side) == side:
            pair = [side._replace(method=method) for method in METHODS]
            values = [_tuned_values(study, each) for each in pair]
            rows.append([_label(side), *values, str(min(len(study.results_of(each)) for each in pair))])
    yield table(
        ["side", "inner and outer learning rate, outer momentum", "learning rate of data parallel", "seeds"], rows
    )


def _tuned_values(study: Study, side: Side) -> str:
    runs = study.runs_of(side)
    return ", ".join(f"{value:g}" for _, value in runs[0].hyperparameters) if runs else "not tuned yet"


def _label(side: Side) -> str:
    if side.failures:
        return "failures"
    if side.scavenged:
        return f"{100 * side.scavenged} % extra learners"
    return f"batch {side.batch}, {_millions(side.tokens)} tokens"
