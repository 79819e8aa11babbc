"""Section on Adam's momentum, through which overwritten steps can still reach the model."""

import numpy as np

from docs.make.findings.design import BETA1S, GRACES, MOMENTUM_BATCH, MOMENTUM_STEPS, with_beta1
from docs.make.findings.estimates import Estimate, gap, loss, losses, mean_of, percent, table, tuned_values
from docs.make.findings.results import Results
from docs.make.findings.section import Picture, Section
from docs.make.findings.sides import FRESH_SEEDS


def estimate_interaction(results: Results) -> Estimate:
    """Return how much more loss the lack of a grace window costs without momentum than with it, paired by seed."""

    def measure_cost(beta1: float) -> np.ndarray:
        adaptive, no_grace = (losses(results, with_beta1(beta1, grace)) for grace in GRACES)
        return np.asarray(no_grace - adaptive)

    with_momentum, without_momentum = map(measure_cost, BETA1S)
    return Estimate.of(without_momentum - with_momentum)


def overwritten_steps(results: Results, picture: Picture) -> Section:
    def row(beta1: float) -> list[str]:
        sides = [with_beta1(beta1, grace) for grace in GRACES]
        adaptive, no_grace = sides
        return [
            f"{beta1:g}",
            f"{loss(results, adaptive)}",
            f"{gap(results, no_grace, adaptive)}",
            ", ".join(percent(mean_of(results, side, "merged_share")) for side in sides),
            "; ".join(tuned_values(results, side) for side in sides),
        ]

    head = ["`inner.beta1`", "loss with adaptive grace", "difference without grace"]
    paragraphs = [
        f"""At the paper's pace and without a grace window, most steps are overwritten before they are merged. A fold
leaves the opt_state alone, however, so their gradients stay in Adam's momentum. To test whether that matters, we repeat
the comparison with and without momentum, on the tokens of {MOMENTUM_STEPS} steps of {MOMENTUM_BATCH} tokens. The design
and the seeds, {FRESH_SEEDS[0]} to {FRESH_SEEDS[-1]}, were fixed before training. The outer learning
rates are those of the previous study.""",
        table([*head, "merged share of each", "learning rates of each"], map(row, BETA1S)),
        f"""Removing the momentum changes the cost of having no window by {estimate_interaction(results):+}, while the
merged shares stay the same. **The merged share therefore does not measure how much of the work is useful.** The result
fits the idea that momentum carries overwritten steps into later contributions, but `beta1` changes every other step
too. These runs are short, and we chose their small batch so that lost steps would matter.""",
    ]
    return Section("Are overwritten steps wasted?", paragraphs)
