"""Changes of settings with which a run needs less memory or disk, and the search for the mildest that is enough."""

from bisect import bisect_left
from collections.abc import Callable, Sequence
from functools import cache
from typing import Any

from workbench.config import RunConfig
from workbench.config.capabilities import is_built_in_model, steps_in_process
from workbench.config.requirements import has_rows
from workbench.errors import ConfigError
from workbench.host.cores import DATA, parse_mesh

Changes = dict[str, Any]
POLICIES = ("keep_matmuls", "keep_attention", "full")
"""Values of ``model.remat_policy``, from the most memory to the least."""


def smaller_steps(config: RunConfig) -> list[Changes]:
    """Return changes that keep a step's sequences, each with less memory and more time than the one before."""
    model = config.model
    inner = config.inner
    ladder = list[Changes]()
    if not model.custom and model.remat:
        ladder += [{"model.remat_policy": policy} for policy in POLICIES[POLICIES.index(model.remat_policy) + 1 :]]
    elif not model.custom:
        ladder += [{"model.remat": True} | ({} if model.remat_policy == "full" else {"model.remat_policy": "full"})]
    if config.data.custom or inner.batch_sizes:  # ``inner.batch_size`` does not decide the size of a batch
        return ladder
    least_kept = ladder[-1] if ladder else {}
    per_device = inner.batch_size // parse_mesh(inner.mesh).get(DATA, 1)
    for parts in range(2, per_device + 1):
        if per_device % parts == 0:
            changes = {
                "inner.batch_size": inner.batch_size // parts,
                "inner.gradient_accumulation_steps": inner.gradient_accumulation_steps * parts,
            }
            if config.global_batch:
                changes["accumulation_max"] = config.accumulation_max * parts
            ladder.append(least_kept | changes)
    return ladder


def fewer_learners(config: RunConfig, least: int = 1) -> list[Changes]:
    counts = range(config.learners - 1, least - 1, -1)
    return [limit_learners(config, count) for count in counts]


def limit_learners(config: RunConfig, most: int) -> Changes:
    """Return the changes with which a run has at ``most`` so many learners, and a quorum that they can reach."""
    counts = {"learners": config.learners, "quorum": config.quorum}
    return {key: most for key, count in counts.items() if count > most}


def smaller_runs(config: RunConfig) -> list[list[Changes]]:
    """Return the ladders that keep the model: smaller steps, fewer learners, and both."""
    steps = smaller_steps(config) if steps_in_process(config) else []
    learners = fewer_learners(config, least=2 if has_rows(config.topology) else 1)  # gossip needs a partner
    return [steps, learners, [steps[-1] | changes for changes in learners] if steps else []]


def fewer_layers(config: RunConfig) -> list[list[Changes]]:
    """Return the ladders that shrink a built-in model: with the smallest steps, and in the smallest run."""
    if not is_built_in_model(config) or config.model.pretrained:
        return []
    layers = [{"model.layers": count} for count in range(config.model.layers - 1, 0, -1)]
    smallest_run = next((ladder[-1] for ladder in reversed(smaller_runs(config)) if ladder), {})
    smallest_steps = next(reversed(smaller_steps(config)), {})
    return [[smallest | changes for changes in layers] for smallest in (smallest_steps, smallest_run)]


def without_checkpoints(config: RunConfig) -> list[Changes]:
    schedules = {
        "checkpoint_every": config.checkpoint_every,
        "checkpoint_every_s": config.checkpoint_every_s,
        "machine.autosave_s": config.machine.autosave_s,
    }
    return [{key: 0 for key, interval in schedules.items() if interval}]


def first_remedy(config: RunConfig, ladders: Sequence[Sequence[Changes]], fits: Callable[[RunConfig], bool]) -> Changes:
    """Return the `mildest` changes of the first ladder that has any."""
    return next(filter(None, (mildest(config, ladder, fits) for ladder in ladders)), {})


def mildest(config: RunConfig, ladder: Sequence[Changes], fits: Callable[[RunConfig], bool]) -> Changes:
    """Return the first changes of a ladder with which a run fits, or none; it bisects, since a try may compile."""

    @cache
    def is_enough(rung: int) -> bool:
        try:
            return fits(config.set(ladder[rung]))
        except ConfigError:  # these settings do not go with the others
            return False

    last = len(ladder) - 1
    return ladder[bisect_left(range(last), True, key=is_enough)] if ladder and is_enough(last) else {}


def as_flags(changes: Changes) -> str:
    """Return changes as they are typed.

    >>> as_flags({"model.remat": True, "inner.batch_size": 2})
    '--set model.remat=true --set inner.batch_size=2'
    """
    return " ".join(f"--set {key}={str(value).lower()}" for key, value in changes.items())
