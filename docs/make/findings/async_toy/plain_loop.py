"""The asynchronous run without the engine, with switches for two ways in which the engine differs from the notebook."""

import math
from typing import Any

import jax
import jax.numpy as jnp
import optax

from docs.make.findings.async_toy import problem
from docs.make.findings.async_toy.problem import LEARNERS, SYNC_INTERVAL, Examples, Params

GRACE_S = 0.5
"""Time after an arrival in which the notebook merges further ones, before it restarts all of their learners [s]."""
SCHEDULE = optax.cosine_decay_schedule(
    problem.PEAK_LR, problem.TOTAL_STEPS // LEARNERS, alpha=problem.FINAL_LR / problem.PEAK_LR
)


@jax.jit
def train_task(start: Params, first_params: Params, batches: Examples, task: int) -> Params:
    """Train with a new AdamW, and return the learner's params.

    Parameters
    ----------
    start : Params
        The syncer's params, to which the steps are added.
    first_params : Params
        The params at which the first step is computed.
    batches : Examples
        Arrays (step, example, ...).
    task : int
        The task's number. The schedule counts the steps on its shard, but as in the notebook, the first step has the
        peak learning rate.
    """
    shard_steps = task // LEARNERS * SYNC_INTERVAL + jnp.arange(SYNC_INTERVAL)
    learning_rates = jnp.asarray(SCHEDULE(shard_steps)).at[0].set(problem.PEAK_LR)
    optimizer = problem.adamw(lambda count: learning_rates[count])

    def step(carry: Any, batch: Examples) -> tuple[Any, None]:
        params, grad_params, opt_state = carry
        grads = jax.grad(problem.cross_entropy)(grad_params, batch)
        updates, opt_state = optimizer.update(grads, opt_state, grad_params)
        params = optax.apply_updates(params, updates)
        return (params, params, opt_state), None

    (end, _, _), _ = jax.lax.scan(step, (start, first_params, optimizer.init(start)), batches)
    return dict(end)


def train(seed: int, grace_s: float = GRACE_S, waits: bool = True, steps: int = problem.TOTAL_STEPS) -> problem.Curve:
    """Train by the notebook's rules, unless an argument changes one, and return the curve.

    Parameters
    ----------
    seed : int
        Seed of the data, their order and the initial params.
    grace_s : float
        Length of the grace window [s].
    waits : bool
        Whether a learner waits for the syncer's params. Otherwise it makes one step from its own meanwhile, as in the
        engine. That step is lost at the start of the run, and later counts toward the next task.
    steps : int
        Merged local steps after which it stops. The schedule keeps its length.
    """
    points, labels = problem.draw_examples(seed)
    tasks = enumerate(problem.draw_tasks(seed))
    params = problem.draw_params(seed)
    outer = optax.sgd(problem.ASYNC_OUTER_LR, problem.OUTER_MOMENTUM)
    outer_state = outer.init(params)
    learner_params = [params] * LEARNERS
    outer_grads: dict[int, Params] = {}
    arrival_s: dict[int, float] = {}
    now_s = 0.0
    window_end_s = 0.0
    curve: problem.Curve = {"loss": [], "time_s": []}
    for merged_steps in range(SYNC_INTERVAL, steps + 1, SYNC_INTERVAL):
        if min(arrival_s.values(), default=math.inf) >= window_end_s:
            idle_learners = [learner for learner in range(LEARNERS) if learner not in arrival_s]
            for learner in idle_learners:
                task, rows = next(tasks)
                first_params = params if waits else learner_params[learner]
                learner_params[learner] = train_task(params, first_params, (points[rows], labels[rows]), task)
                outer_grads[learner] = optax.tree.sub(params, learner_params[learner])
                lost_steps = int(not waits and task < LEARNERS)
                arrival_s[learner] = now_s + (lost_steps + SYNC_INTERVAL) * problem.STEP_S[learner]
            window_end_s = min(arrival_s.values()) + grace_s
        learner = min(arrival_s, key=arrival_s.__getitem__)
        now_s = arrival_s.pop(learner)
        updates, outer_state = outer.update(outer_grads[learner], outer_state)
        params = optax.apply_updates(params, updates)
        if merged_steps % problem.EVAL_STEPS == 0:
            curve["loss"].append(float(problem.cross_entropy(params, (points, labels))))
            curve["time_s"].append(now_s)
    return curve
