"""The trial: a few steps of a script's first copy, which are dropped. They show what ``join`` cannot.

That is the loop's length, the cadence of its schedulers, and the buffers that training changes.

If the script determines the length of the run, the trial may be made twice.
"""

from copy import replace
from typing import cast

from workbench.config import RunConfig
from workbench.training.script import errors
from workbench.training.script.length import awaits_length
from workbench.training.script.process import LOOPS, ScriptProcess
from workbench.training.script.start import ScriptDescription
from workbench.training.script.trainer import step_order
from workbench_loop.message_heads import MessageHead
from workbench_loop.plan import LoopShape, LoopStart
from workbench_loop.script_warnings import read_stored_warnings

STEPS_MAX = 40
"""A trial has two steps, and goes on while a loss scaler skips the updates, and with them the scheduler."""


def after_trial(description: ScriptDescription, process: ScriptProcess, config: RunConfig) -> ScriptDescription:
    """Let a copy that has just joined make its trial; return the description with what that has shown."""
    first_step = make_trial_step(process, config, 1)
    if first_step["kind"] == "stopped":
        process.fail(errors.REFUSED, "leaves its loop before its first step; call learner.step before the break")
    report = _report(process, config)
    if not report["follows_run"] and awaits_length(config):
        process.fail(errors.REFUSED, f"has a loop that cannot end with the run's last merge; loop over {LOOPS}")
    local = description.local
    # The mean of indices or pointers would mean nothing, and a count would outweigh all gradients in a norm.
    counters = [name for name in report["changed"] if "int" in local[name][1]]
    statistics = {name: local[name] for name in report["changed"] if name not in counters}
    return replace(
        description,
        tensors=dict(sorted((description.tensors | {name: tuple(local[name][0]) for name in statistics}).items())),
        statistics=sorted([*description.statistics, *statistics]),
        local={name: entry for name, entry in local.items() if name not in statistics},
        counters=counters,
        shape=LoopShape(**report["shape"]),
        loop=LoopStart(**report["loop"]) if "loop" in report else None,
        cadences=cast(list[int], report["cadences"]),  # the trial has gone on until none is None
        sets_rates=report["sets_rates"],
        is_recurrent=report["is_recurrent"],
        first_batch=first_step["batch_digest"] if process.place.learner == 0 else None,
        warnings=read_stored_warnings(process.folder),
        device=report["device"],
        deterministic=report["deterministic"],
    )


def conclude_trial(process: ScriptProcess) -> dict[str, str]:
    """Let a copy refuse a new run; return digests of what may be its batches, unless it has said which they are."""
    return process.ask({"kind": "report", "is_new_run": True}, limit="startup_limit_s").head.get("inputs", {})


def make_trial_step(process: ScriptProcess, config: RunConfig, n: int) -> MessageHead:
    order = step_order(config, process.place.learner, n, n - 1, config.inner.learning_rate * config.inner.lr_scale)
    return process.ask(order, limit="startup_limit_s").head


def _report(process: ScriptProcess, config: RunConfig) -> MessageHead:
    for n in range(2, STEPS_MAX + 1):
        has_stopped = make_trial_step(process, config, n)["kind"] == "stopped"
        report = process.ask({"kind": "report"}, limit="startup_limit_s").head
        if None not in report["cadences"]:
            return report
        if has_stopped:
            process.fail(
                errors.REFUSED, "leaves its loop before its scheduler's cadence shows; let it make two updates"
            )
    process.fail(errors.REFUSED, f"has no finite gradient in its first {STEPS_MAX} steps; train in bfloat16 or float32")
