"""Further trials of a script whose command has placeholders. Each varies one value, to see that the script obeys it.

A flag that a script ignores would otherwise give a study an arm that is not what its name says.

Each trial makes three steps from the initial weights, and the command is refused unless they show the following:

- If the factor on ``{batch:N}`` is not 1, the update changes, and the tokens of a step change by that factor: within
  2 %, or 35 % if they vary between steps.
- Twice the value of ``{steps}`` changes the length of the loop, or the update in the last steps. The validation loss
  stays the same. A script that resumes must add the steps that are done, unless the run ends with its loop.
- If the command has ``{batch:N}`` and ``inner.learning_rate`` is set or tuned, half of ``rate_scale`` changes the size
  of the update. A script that makes no update in those steps passes.
"""

import math
from contextlib import closing
from copy import replace
from functools import partial
from statistics import median
from typing import NamedTuple

import numpy as np

from workbench.algorithms.flat_tensors import tensors_by_name
from workbench.config import ScriptConfig
from workbench.config.placeholders import AS_TEXT, BATCH_SCALE, STEPS, takes_batch, takes_steps, with_typed_batch
from workbench.config.script_limits import find_scaling_key, rate_is_ignored
from workbench.errors import ConfigError
from workbench.training.script.file_view.protection import FileProtection, with_most_protection
from workbench.training.script.program import EVALUATION_SEED, ScriptProgram
from workbench.training.script.trainer import step_order
from workbench.training.trainer import Program
from workbench_loop.message_heads import MessageHead
from workbench_loop.plan import FIRST_REVISION, LoopShape

TRIAL_STEPS = 3
ROUNDING = 1e-5
"""Relative difference of two losses or norms that kernels which are not deterministic may cause."""
OTHER_RATE_SCALE = 0.5
RATE_EFFECT_MIN = 0.02
"""Least share by which the update must change under `OTHER_RATE_SCALE`."""
TOKENS_TOLERANCE = 0.02
UNEVEN_TOKENS_TOLERANCE = 0.35
"""Relative errors of the factor on a step's tokens; the second holds if their number varies from step to step."""
LIMIT = "startup_limit_s"


class TrialOutcome(NamedTuple):
    """Measurements of a copy that has trained from the run's initial weights.

    tokens, losses: of each step
    update_norm: distance that the trainable params moved in all steps
    loop_steps: length of the loop [global steps]; 0 if it has none
    val_loss: validation loss of the initial weights [nat]; NaN if it was not measured
    """

    tokens: list[int]
    losses: list[float]
    update_norm: float
    loop_steps: int
    val_loss: float

    def has_update_of(self, other: TrialOutcome, tolerance: float) -> bool:
        """Return whether both moved equally far. A warmup or a loss scaler may leave no update to tell by."""
        return self.update_norm > 0 and math.isclose(self.update_norm, other.update_norm, rel_tol=tolerance)


def check_placeholders(program: Program) -> None:
    """Raise `ConfigError` unless the batch, the length and the learning rate that a new run gives reach its script."""
    if not isinstance(program, ScriptProgram):
        return
    script = program.config.script
    typed = with_typed_batch(script)
    scaling_key = find_scaling_key(program.config) if takes_batch(script) else None
    if script == typed and not takes_steps(script) and not scaling_key:
        return
    if program.description.revision == FIRST_REVISION:
        raise _refusal("script.command", "the script's copy of workbench_loop is too old for placeholders; remove it")
    plain = _trial(program, typed)
    if script != typed:
        check_batch(plain, _trial(program, script), script.batch_scale)
    if takes_steps(script):
        _check_steps(program, plain)
    if scaling_key and plain.has_update_of(_trial(program, typed, rate_scale=OTHER_RATE_SCALE), RATE_EFFECT_MIN):
        raise rate_is_ignored(scaling_key)


def check_batch(plain: TrialOutcome, scaled: TrialOutcome, batch_scale: float) -> None:
    """Raise `ConfigError` unless the second trial trained on ``batch_scale`` times the batch of the first."""
    # The median is not that of an epoch's short last batch.
    before = median(plain.tokens)
    after = median(scaled.tokens)
    is_even = len(set(plain.tokens)) == 1 and len(set(scaled.tokens)) == 1
    tolerance = TOKENS_TOLERANCE if is_even else UNEVEN_TOKENS_TOLERANCE
    if before == after or not math.isclose(after, batch_scale * before, rel_tol=tolerance):
        raise _refusal(
            BATCH_SCALE,
            f"with {batch_scale:g} times the N of {{batch:N}}, a step of the script has {after:,.0f} tokens, and "
            f"should have {batch_scale:g} times {before:,.0f}; put it on either the batch size or the accumulation, "
            "and give learner.step the tokens of all micro-batches",
        )
    if plain.losses == scaled.losses and plain.has_update_of(scaled, ROUNDING):
        raise _refusal(
            BATCH_SCALE,
            "{batch:N} changes the tokens that the script reports, but not its update; put it on the flag that "
            "decides how many examples a step reads",
        )


def _check_steps(program: ScriptProgram, plain: TrialOutcome) -> None:
    script = program.config.script
    assert script.steps
    loop = program.description.loop
    if loop and loop.first > 1 and program.steps < script.steps and not program.description.ends_with_script:
        raise _refusal(
            STEPS,
            f"the script resumes at {loop.first}, so its loop has only {program.steps:,} of the {script.steps:,} steps "
            "that {steps} asks for; let the script add the steps that are done to that flag",
        )
    longer = replace(script, steps=2 * script.steps)
    outcome = _trial(program, with_typed_batch(longer))
    if math.isfinite(plain.val_loss) and not math.isclose(plain.val_loss, outcome.val_loss, rel_tol=ROUNDING):
        raise _refusal(
            STEPS,
            f"with another value of {{steps}}, the same weights have a validation loss of {outcome.val_loss:.6g} "
            f"instead of {plain.val_loss:.6g}; seed the validation set, and make it independent of that flag",
        )
    if outcome.loop_steps != plain.loop_steps:
        return
    # It may still be the length of a schedule, which shows only after the warmup.
    late_step = max(0, script.steps - TRIAL_STEPS)
    first, second = (_trial(program, each, first_step=late_step) for each in (script, longer))
    if math.isclose(first.update_norm, second.update_norm, rel_tol=ROUNDING):
        raise _refusal(
            STEPS,
            "{steps} changes neither the length of the script's loop nor its schedule; put it on the flag that gives "
            f"the n of learner.steps(n), or keep it as text with --set {STEPS}={AS_TEXT}",
        )


def _trial(program: ScriptProgram, script: ScriptConfig, rate_scale: float = 1.0, first_step: int = 0) -> TrialOutcome:
    """Let a new copy make `TRIAL_STEPS` from the initial weights, beginning at the global step ``first_step``."""
    return with_most_protection(partial(_measure, program, script, rate_scale, first_step), program.trial_protection)


def _measure(
    program: ScriptProgram, script: ScriptConfig, rate_scale: float, first_step: int, protection: FileProtection
) -> TrialOutcome:
    config = program.config
    params = tensors_by_name(program.fragmentation, program.initial_weights(config))
    params = {name: values for name, values in params.items() if name not in program.description.statistics}
    with closing(program.trial_copy(script, is_late=first_step > 0, protection=protection)) as process:
        process.ask({"kind": "read", "read": []}, params, limit=LIMIT)
        val_loss = math.nan
        # Evaluation may advance the script's own generators, so all trials of a command have it, or none.
        if takes_steps(script) and program.evaluates:
            order: MessageHead = {"kind": "evaluate", "seed": EVALUATION_SEED}
            val_loss = process.ask(order, limit=LIMIT).head["loss"]
        tokens = []
        losses = []
        for step in range(TRIAL_STEPS):
            stepped = process.ask(step_order(config, 0, step + 1, first_step + step, rate_scale), limit=LIMIT).head
            if stepped["kind"] == "stopped":
                break
            tokens.append(stepped["tokens"])
            losses.append(stepped["loss"])
        shape = LoopShape(**process.ask({"kind": "report"}, limit=LIMIT).head["shape"])
        trained = process.read(list(params))
        update_norm = math.hypot(*(float(np.linalg.norm(trained[name] - params[name])) for name in params))
    return TrialOutcome(tokens, losses, update_norm, shape.total_steps(config.learners), val_loss)


def _refusal(key: str, line: str) -> ConfigError:
    return ConfigError(line, code="conflict", key=key)
