"""The experiment as runs of `workbench.train_virtual`."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
import optax

import workbench as wb
from docs.make.findings.async_toy import problem
from docs.make.findings.async_toy.problem import BATCH_SIZE, LEARNERS, SYNC_INTERVAL, Examples, Params

SETTINGS: dict[str, Any] = {
    "learners": LEARNERS,
    "sync_interval": SYNC_INTERVAL,
    "fragments": 1,
    "outer": "heavy_ball",
    "outer_momentum": problem.OUTER_MOMENTUM,
    "eval_batches": 1,
    "data.shared": "validation",
    "inner.learning_rate": problem.PEAK_LR,
    "inner.min_lr_ratio": problem.FINAL_LR / problem.PEAK_LR,
    "inner.warmup_steps": 0,
    "virtual": {"step_s": 1.0, "slow": problem.STEP_S, "jitter": 0.0, "delay_s": 1e-4, "merge_s": 1e-4},
    "heartbeat_s": 1.5,  # few heartbeats, but enough that no waiting learner counts as stalled
    "heartbeat_limit_s": 100.0,
}
ASYNC_LOST_STEPS = 1
"""Steps before the first task: an asynchronous learner does not wait for the initial weights, which overwrite one."""


def adamw_per_task(learning_rate: float, *, lost_steps: int = 0) -> optax.GradientTransformation:
    """Return an AdamW whose opt_state begins anew with each task; the first task follows ``lost_steps``."""
    adamw = problem.adamw(learning_rate)

    def init(params: Params) -> Any:
        return optax.tree.set(adamw.init(params), count=jnp.int32(SYNC_INTERVAL - lost_steps))

    def update(grads: Params, opt_state: Any, params: Params) -> Any:
        is_over = optax.tree.get(opt_state, "count") == SYNC_INTERVAL
        opt_state = jax.tree.map(lambda new, old: jnp.where(is_over, new, old), adamw.init(params), opt_state)
        return adamw.update(grads, opt_state, params)

    return optax.GradientTransformation(init, update)


def deal_tasks(seed: int, step_s: Sequence[float], lost_steps: int) -> Callable[[int, int, int], Examples]:
    """Return a data function that gives each task to the learner that is next to begin one at these step times."""
    points, labels = problem.draw_examples(seed)
    tasks = problem.draw_tasks(seed)
    starts = np.outer(step_s, lost_steps + SYNC_INTERVAL * np.arange(len(tasks)))  # (learner, its task)
    ranks = starts.argsort(axis=None, kind="stable").argsort().reshape(starts.shape)

    def batch(seed: int, learner: int, n: int) -> Examples:
        if learner == -1:  # the notebook evaluates on the training set
            return points, labels
        turn, step = divmod(max(0, n - 1 - lost_steps), SYNC_INTERVAL)
        rows = tasks[ranks[learner, turn], step]
        return points[rows], labels[rows]

    return batch


def train(seed: int, out: Path, is_synchronous: bool) -> problem.Curve:
    """Train a run into ``out``, and return its curve."""
    tasks_per_eval = problem.EVAL_STEPS // SYNC_INTERVAL
    method: dict[str, Any]
    if is_synchronous:
        method = {"method": "diloco", "outer_learning_rate": 1.0, "eval_every": tasks_per_eval // LEARNERS}
        data = deal_tasks(seed, [1.0] * LEARNERS, lost_steps=0)
    else:
        method = {"method": "async_local_sgd", "dynamic_steps": False, "outer_learning_rate": problem.ASYNC_OUTER_LR}
        method |= {"eval_every": tasks_per_eval, "inner.optimizer.lost_steps": ASYNC_LOST_STEPS}
        data = deal_tasks(seed, problem.STEP_S, ASYNC_LOST_STEPS)
    params = problem.draw_params(seed)
    run = wb.train_virtual(
        out=out,
        seed=seed,
        model=(lambda key: params, problem.cross_entropy),
        data=data,
        optimizer=adamw_per_task,
        until_tokens=problem.TOTAL_STEPS * BATCH_SIZE,
        **SETTINGS | method,
    )
    evals = run.tape.wb.validation_curve()
    merged_steps = evals["tokens"] / BATCH_SIZE
    steps = range(problem.EVAL_STEPS, problem.TOTAL_STEPS + 1, problem.EVAL_STEPS)
    # Each is an evaluation of the run. The last one lacks the lost steps, which the budget counts.
    return {name: np.interp(steps, merged_steps, evals[name]).tolist() for name in ("loss", "time_s")}
