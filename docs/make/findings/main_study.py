"""Sections of the main study: Decoupled DiLoCo against data parallel, with and without failures."""

import numpy as np
from scipy.interpolate import PchipInterpolator

from docs.make.findings import figures
from docs.make.findings.design import (
    CODECS,
    GAP_LEARNERS,
    LARGE_BATCH,
    LEARNERS,
    LENGTHS,
    SMALL_BATCH,
    STEPS,
    TOKEN_SCALE,
    UNTIL_ALL_TOKENS,
    UNTIL_ALL_TOKENS_UNTUNED,
    bf16_tuned_as,
    failure_sides,
    gap_sides,
    healthy,
)
from docs.make.findings.estimates import (
    Estimate,
    Gap,
    gap,
    loss,
    losses,
    mean_of,
    percent,
    table,
    token_share,
    tuned_values,
)
from docs.make.findings.results import Results
from docs.make.findings.section import Claim, Picture, Section, if_lower, if_no_cost
from docs.make.findings.sides import CURVE_POINTS, OUTAGE_SEEDS, STEP_S, Side

ELASTIC = "elastic data parallel"
DECOUPLED = f"Decoupled DiLoCo, M = {LEARNERS}"


def gap_at_equal_time(results: Results, steps: int, batch: int = LARGE_BATCH) -> Gap:
    elastic, decoupled = failure_sides(steps, batch)
    return gap(results, decoupled, elastic)


def gap_at_equal_tokens(results: Results, learners: int, steps: int, batch: int = LARGE_BATCH) -> Gap:
    return gap(results, healthy(learners, steps, batch), healthy(1, steps, batch))


def token_ratios(tokens: int, side_losses: np.ndarray, scale: dict[int, np.ndarray]) -> np.ndarray:
    """Return a side's tokens over those with which data parallel reaches the same loss, (seed,).

    ``scale`` has data parallel's losses (seed,) by its tokens. The logarithm of the tokens is interpolated over the
    loss, monotonically.
    """
    longest_first = sorted(scale, reverse=True)
    by_seed = np.array([scale[length] for length in longest_first]).T
    logs = [PchipInterpolator(curve, np.log(longest_first))(at) for curve, at in zip(by_seed, side_losses, strict=True)]
    return np.asarray(tokens / np.exp(logs))


def _token_ratio(results: Results, side: Side) -> Estimate:
    scale = {length.tokens: losses(results, length) for length in TOKEN_SCALE}
    return Estimate.of(token_ratios(side.tokens, losses(results, side), scale))


def _millions(tokens: float) -> str:
    return f"{tokens / 1e6:.1f}M"


def _failure_row(results: Results, steps: int, batch: int) -> list[str]:
    elastic, decoupled = failure_sides(steps, batch)
    difference = gap_at_equal_time(results, steps, batch)
    return [
        f"{batch:,}",
        f"{steps:,}",
        ", ".join(percent(token_share(results, side)) for side in (elastic, decoupled)),
        f"{loss(results, elastic)}",
        f"{loss(results, decoupled)}",
        f"{difference}",
        difference.verdict,
        "; ".join(tuned_values(results, side) for side in (elastic, decoupled)),
    ]


def main_figure(results: Results) -> str:
    """Draw the loss over wall time under failures, beside the gap at equal tokens."""
    hours = STEPS * STEP_S / 3600 * np.arange(1, CURVE_POINTS + 1) / CURVE_POINTS
    curves = {
        name: np.mean([result["curve"] for result in results.of(side)], axis=0)
        for name, side in zip((ELASTIC, DECOUPLED), failure_sides(STEPS), strict=True)
    }
    gaps = {
        f"M = {learners}": [gap_at_equal_tokens(results, learners, steps).relative for steps in LENGTHS]
        for learners in GAP_LEARNERS
    }
    return figures.main_result(hours, curves, [steps * LARGE_BATCH for steps in LENGTHS], gaps)


def failures(results: Results, picture: Picture) -> Section:
    cases = [(STEPS, LARGE_BATCH)]
    cases += [(STEPS, SMALL_BATCH)] * results.has(failure_sides(STEPS, SMALL_BATCH))
    head = ["tokens a step", "time [steps]", "goodput of each", ELASTIC, "Decoupled DiLoCo", "difference", "verdict"]
    head.append("learning rates, momentum and `inner.beta1` of each")
    cost, tuned_cost = (gap(results, side, healthy(LEARNERS)) for side in (UNTIL_ALL_TOKENS_UNTUNED, UNTIL_ALL_TOKENS))
    costs = [cost, tuned_cost]
    same_rates = ""
    healthy_alike = bf16_tuned_as(*CODECS[3])
    if results.of(healthy_alike) and results.best(healthy_alike) == results.best(UNTIL_ALL_TOKENS):
        costs.append(gap(results, UNTIL_ALL_TOKENS, healthy_alike))
        same_rates = f" Against a run without failures at those learning rates, in `bf16`, it differs by {costs[-1]}."
    worse_cost = max(costs, key=lambda each: each.largest_cost)
    extra_time = mean_of(results, UNTIL_ALL_TOKENS, "time_s") / mean_of(results, healthy(LEARNERS), "time_s") - 1
    alt = "Left: loss over wall time under failures. Right: the gap to data parallel over tokens, without failures"
    paragraphs = [
        f"""The outages are those of the paper's [cluster](../analyse/clusters.md) of 1.2M chips, drawn anew for
each of {len(OUTAGE_SEEDS)} seeds. Each of the {LEARNERS} learners pauses while it resizes, and trains on
a smaller batch while some of its slices are missing. The baseline, elastic data parallel, runs on the same chips
with a single optimiser state, so every failure pauses the whole job. Both methods get the same wall time, which the
table gives as a number of undisturbed steps of {STEP_S:g} s. The learning rate schedule of each run follows the
share of that time that has passed. The simulator is fitted to the paper's goodput, so only the
losses are new evidence.""",
        picture("findings-main", main_figure(results), alt),
        table(head, (_failure_row(results, *case) for case in cases)),
        f"""If Decoupled DiLoCo keeps training under failures until it has processed the tokens of {STEPS} steps, it
takes {percent(extra_time)} longer than without failures. With the same hyperparameters its loss then differs by
{cost}, and after retuning by {tuned_cost}.{same_rates} That rules out a cost above
{percent(max(0.0, worse_cost.largest_cost), 1)} of the loss. However, the run with failures also makes more global
steps and merges, which may help by itself. Even after retuning, its loss differs by
{gap(results, UNTIL_ALL_TOKENS, healthy(1))} from that of data parallel without failures.""",
    ]
    at_equal_time = {batch: gap_at_equal_time(results, steps, batch) for steps, batch in cases}
    verdicts = {batch: if_lower(difference) for batch, difference in at_equal_time.items()}
    overall = "; ".join(f"with {batch:,}, {verdict}" for batch, verdict in verdicts.items())
    if len(set(verdicts.values())) == 1:
        overall = verdicts[LARGE_BATCH]
    claims = (
        Claim(
            "Under failures, Decoupled DiLoCo gets further than elastic data parallel",
            "goodput 88 % against 58 %, at equal quality",
            "loss " + ", ".join(f"{each} with {batch:,} tokens a step" for batch, each in at_equal_time.items()),
            overall,
        ),
        Claim(
            "Failures cost no quality at equal tokens",
            "text score 69.8 with and without",
            f"loss {cost}, in {percent(extra_time)} more time",
            if_no_cost(worse_cost),
        ),
    )
    return Section("What do the failures of 1.2M chips cost?", paragraphs, claims)


def _gap_row(results: Results, steps: int, batch: int) -> list[str]:
    row = [f"{steps:,} x {batch:,}", _millions(steps * batch), f"{loss(results, healthy(1, steps, batch))}"]
    for learners in GAP_LEARNERS:
        difference = gap_at_equal_tokens(results, learners, steps, batch)
        in_tokens = f"{_token_ratio(results, healthy(learners, steps)):.2f}" if batch == LARGE_BATCH else ""
        row += [f"{difference}{', parity' * difference.is_parity}", in_tokens]
    return row


def _gap_claim(results: Results, learners: int) -> Claim:
    first, *_, last = LENGTHS
    short, long = (gap_at_equal_tokens(results, learners, steps) for steps in (first, last))
    return Claim(
        f"With enough tokens it matches data parallel, M = {learners}",
        f"text score {'0.7 lower at 26B tokens, 0.4 higher at 1.3T' if learners == 8 else '55.1 for both'}",
        f"loss {short} at {_millions(first * LARGE_BATCH)} tokens, {long} at {_millions(last * LARGE_BATCH)}, "
        f"where it needs {_token_ratio(results, healthy(learners, last)):.2f} times the tokens",
        if_no_cost(long),
    )


def equal_tokens(results: Results, picture: Picture) -> Section:
    cases = [(steps, LARGE_BATCH) for steps in LENGTHS]
    cases += [(STEPS, SMALL_BATCH)] * results.has(gap_sides(STEPS, SMALL_BATCH))
    head = ["steps x tokens", "tokens", "data parallel"]
    head += [name for learners in GAP_LEARNERS for name in (f"gap, M = {learners}", "token ratio")]
    scale = [side.steps for side in TOKEN_SCALE]
    paragraphs = [
        f"""These runs have no failures. The gap is the loss of Decoupled DiLoCo minus that of data parallel, which
makes each step on the same sequences as all learners together. The *token ratio* is the number of tokens that
Decoupled DiLoCo used, divided by the number that data parallel needs to reach the same loss. The latter is
interpolated for each seed between {len(scale)} tuned runs of data parallel, of {scale[0]} to {scale[-1]:,} steps.""",
        table(head, (_gap_row(results, *case) for case in cases)),
    ]
    small = healthy(1, STEPS * LARGE_BATCH // SMALL_BATCH, SMALL_BATCH)
    if results.of(small):
        paragraphs.append(
            f"""On {_millions(small.tokens)} tokens, reducing the batch size of data parallel from {LARGE_BATCH:,}
to {SMALL_BATCH:,} tokens a step changes its loss by {gap(results, small, healthy(1))}. The large batch represents a
cluster that needs such a batch to keep all of its chips busy."""
        )
    claims = tuple(_gap_claim(results, learners) for learners in GAP_LEARNERS)
    return Section("Does the gap to data parallel close?", paragraphs, claims)
