"""Section on the experiment: our losses beside the published ones, and the causes of the early gap."""

from docs.make.findings.async_toy import problem
from docs.make.findings.async_toy.plain_loop import GRACE_S
from docs.make.findings.async_toy.study import ASYNC, LOOP, NAME, NO_GRACE, NO_WAITING, SEEDS, SYNC, Curves
from docs.make.findings.estimates import Estimate, Gap, table
from docs.make.findings.section import Section

PUBLISHED_SYNC = (0.40, 0.22, 0.09, 0.04, 0.02)
PUBLISHED_ASYNC = (0.24, 0.07, 0.01, 0.00, 0.00)
"""Losses at each evaluation, read from the last figure of the notebook in google-deepmind/asyncdiloco e783a30."""
PUBLISHED_ASYNC_S = (209.0, 406.4, 603.8, 801.4, 999.0)
"""Times of these evaluations [s]. The notebook prints them for a larger model with the same step times."""


def estimate_early_gap(curves: Curves, arm: str, reference: str) -> Gap:
    """Return the paired difference of two arms at their first evaluation."""
    return Gap.of(curves.read(arm)[:, 0], curves.read(reference)[:, 0])


def _tabulate_losses(curves: Curves) -> str:
    def row(arm: str) -> list[str]:
        return [arm, *(f"{Estimate.of(by_seed)}" for by_seed in curves.read(arm).T)]

    steps = range(problem.EVAL_STEPS, problem.TOTAL_STEPS + 1, problem.EVAL_STEPS)
    rows = [
        ["*synchronous, published*", *(f"{loss:.2f}" for loss in PUBLISHED_SYNC)],
        row(SYNC),
        ["*asynchronous, published*", *(f"{loss:.2f}" for loss in PUBLISHED_ASYNC)],
        row(ASYNC),
        row(LOOP),
    ]
    return table(["training loss after local steps", *(f"{step:,}" for step in steps)], rows)


def _tabulate_causes(curves: Curves) -> str:
    rows = [
        [
            f"Learners that arrive within {GRACE_S} s all restart from the params after the last of them.",
            "There is no grace window at this pace.",
            f"{estimate_early_gap(curves, NO_GRACE, LOOP)}",
        ],
        [
            "A learner waits for the syncer's params.",
            "It makes a step meanwhile, also at the start, which reorders the arrivals.",
            f"{estimate_early_gap(curves, NO_WAITING, NO_GRACE)}",
        ],
    ]
    return table(["in the notebook", "in the engine", f"change of the loss after {problem.EVAL_STEPS} steps"], rows)


def compare_with_published(curves: Curves) -> Section:
    time_error_s = abs(curves.read(LOOP, "time_s") - PUBLISHED_ASYNC_S).max()
    sync_errors = curves.read(SYNC) - PUBLISHED_SYNC
    sync_error = sync_errors.mean(axis=0).max()
    closest_seed_error = abs(sync_errors).max(axis=1).min()
    early_losses = curves.read(LOOP)[:, 0]
    paragraphs = [
        f"""The [notebook](https://github.com/google-deepmind/asyncdiloco) of
[arXiv 2401.09135](https://arxiv.org/abs/2401.09135) ends with a small experiment. An MLP with {problem.HIDDEN} hidden
units classifies {problem.EXAMPLES:,} points from {problem.CLASSES} Gaussians. Its {problem.LEARNERS} learners take
{min(problem.STEP_S)} to {max(problem.STEP_S)} s for a step, and sync every {problem.SYNC_INTERVAL} steps, either
together or as each arrives. We run it as `diloco` and as `async_local_sgd` without `dynamic_steps`, with the notebook's
hyperparameters. The outer optimiser is `heavy_ball`, which the notebook's code uses although its legend says Nesterov.
The published losses are of one run, and are read from its figure to about 0.01. Each of our {len(SEEDS)} seeds draws
new data and initial params.""",
        _tabulate_losses(curves),
        f"""**The asynchronous run leads as published, but the engine's loss is higher early on.** The synchronous mean
is up to {sync_error:.2f} above the published run, and our closest seed is within {closest_seed_error:.2f} of it.""",
        f"""To find the cause of the early gap,
we wrote the notebook's rules as a plain loop, whose times differ from the published ones
by {time_error_s:.1f} s. After {problem.EVAL_STEPS} steps its seeds range from {early_losses.min():.2f} to
{early_losses.max():.2f}, and the engine differs from it by {estimate_early_gap(curves, ASYNC, LOOP)}. We then gave the
loop two rules of the engine's [pace by arrivals](../design/protocol.md#pace-by-arrivals), one after the other:""",
        _tabulate_causes(curves),
        f"""With both, the engine differs from the loop by {estimate_early_gap(curves, ASYNC, NO_WAITING)}. The
remainder includes the learning rate schedule, which the notebook keeps for each shard of the data.
These sizes apply to this one
set of step times. `python -m docs.make.findings {NAME} --retrain` trains the runs again without Ray, and
[{curves.path.name}]({curves.path.name}) holds their numbers.""",
    ]
    return Section("Does a published asynchronous experiment reproduce?", paragraphs)
