"""Section on scavenging: further learners join a run for half of its tokens."""

from docs.make.findings.design import (
    ELASTIC,
    PAPER,
    SCAVENGED,
    SCAVENGING_BATCH,
    SCAVENGING_LEARNERS,
    STEPS,
    scavenging,
)
from docs.make.findings.estimates import gap, loss, mean_of, percent, table, tuned_values
from docs.make.findings.results import Results
from docs.make.findings.section import Picture, Section
from docs.make.findings.sides import STEP_S

NAMES = {PAPER: "Decoupled DiLoCo", ELASTIC: "elastic data parallel"}
PAPERS_TIMES = {PAPER: {0: 1.0, 1: 0.75, 3: 0.62}, ELASTIC: {0: 1.0, 1: 1.02, 3: 0.80}}
"""Relative training times in the paper, by method and further learners."""


def _time_steps(results: Results, method: str, scavenged: int) -> float:
    return mean_of(results, scavenging(method, scavenged), "time_s") / STEP_S


def _relative_time(results: Results, method: str, scavenged: int) -> float:
    return _time_steps(results, method, scavenged) / _time_steps(results, method, 0)


def _training_share(results: Results, method: str, scavenged: int) -> float:
    """Return the steps that the further learners made, over those that they would make if joining took no time."""
    possible_steps = SCAVENGING_LEARNERS * scavenged * STEPS / 2 / (1 + scavenged)
    return mean_of(results, scavenging(method, scavenged), "scavenged_steps") / possible_steps


def _row(results: Results, method: str, scavenged: int) -> list[str]:
    side = scavenging(method, scavenged)
    return [
        NAMES[method],
        f"{SCAVENGING_LEARNERS * scavenged}",
        f"{_time_steps(results, method, scavenged):,.0f}",
        f"{_relative_time(results, method, scavenged):.2f}",
        f"{PAPERS_TIMES[method][scavenged]:.2f}",
        percent(_training_share(results, method, scavenged)) if scavenged else "",
        f"{gap(results, side, scavenging(method, 0))}" if scavenged else f"{loss(results, side)}",
    ]


def time_saved(results: Results, picture: Picture) -> Section:
    most = SCAVENGED[-1]
    ideal_times = " and ".join(f"{0.5 + 0.5 / (1 + scavenged):.2f}" for scavenged in SCAVENGED[1:])
    speedup = _time_steps(results, ELASTIC, most) / _time_steps(results, PAPER, most)
    head = ["method", "further learners", "time [steps]", "relative time", "in the paper"]
    head += ["share of their stay in training", "loss, or its change"]
    paragraphs = [
        f"""{SCAVENGING_LEARNERS} learners train on the tokens of {STEPS} steps of {SCAVENGING_BATCH:,} tokens. For the
middle half of those tokens further learners join, each with a batch of its own, and then leave again. Every link needs
the time of one step to carry all params, and a learner that joins first fetches its state from a peer over such links.
Step times do not vary, so the times are the same for every seed. The learning rates were tuned without
further learners: {tuned_values(results, scavenging(PAPER, 0))} (inner, outer) for Decoupled DiLoCo, and
{tuned_values(results, scavenging(ELASTIC, 0))} for the baseline.""",
        table(head, (_row(results, method, scavenged) for method in NAMES for scavenged in SCAVENGED)),
        f"""**These times follow from assumptions, so they give no verdict on the paper.** If joining is free, the
relative times are {ideal_times}, which are the paper's for Decoupled DiLoCo. Ours are longer, because fetching params
and an opt_state takes a noticeable part of so short a stay. Our baseline does not pause when learners join, so its
relative time is close to that ideal, unlike in the paper. However, it waits for its ring all-reduce in every step,
with or without further learners, and so takes {speedup:.1f} times as long as Decoupled DiLoCo.""",
        """The saved time is not free here. Further learners enlarge the global batch, so the same tokens give fewer
steps, and the loss of both methods rises.""",
    ]
    return Section("How much time do scavenged learners save?", paragraphs)
