"""Warnings about a script that follow from its trial. The manual prints the docstring of each ``*_warning``."""

from workbench.config import RunConfig
from workbench.host.apple import MPS
from workbench.training.script.length import length_warning
from workbench.training.script.start import ScriptDescription
from workbench_loop.plan import FIRST_REVISION


def start_warnings(config: RunConfig, description: ScriptDescription) -> list[str]:
    """Return a line for each way in which the run differs from the script alone."""
    lines = [
        old_client_warning(description) or length_warning(config, description.shape.total_steps(config.learners)),
        mps_warning(config, description),
        *description.warnings,
        recurrent_warning(description),
        counters_warning(description),
    ]
    return [line for line in lines if line]


def old_client_warning(description: ScriptDescription) -> str:
    """Return a line if the script imports an older copy of ``workbench_loop``, else "".

    Remove that copy.
    """
    if description.revision != FIRST_REVISION:
        return ""
    return "the script imports an older copy of workbench_loop, which observes nothing; remove it"


def mps_warning(config: RunConfig, description: ScriptDescription) -> str:
    """Return a line if the script takes a Mac's GPU despite ``machine.accelerator=cpu``, else "".

    That GPU cannot be hidden, so choose the CPU in the script.
    """
    if config.machine.accelerator != "cpu" or description.device != MPS:
        return ""
    return (
        "the script trains on mps despite machine.accelerator = cpu, because a Mac's GPU cannot be hidden; "
        "choose the CPU in the script, as with TrainingArguments(use_cpu=True)"
    )


def recurrent_warning(description: ScriptDescription) -> str:
    """Return a line if the model has a recurrent state, else "".

    No change is needed, but a restart resets that state.
    """
    if not description.is_recurrent:
        return ""
    return (
        "the model takes a state from one batch to the next, so learner.batches gives each learner one stretch "
        "of an epoch; that state begins anew after a kill, and lacks the batches that a slow learner skips"
    )


def counters_warning(description: ScriptDescription) -> str:
    """Return a line if an integer buffer changes, and the script passes ``evaluate=``, else "".

    Name the buffer in ``statistics=`` if the loss depends on it.
    """
    counters = [name for name in description.counters if not name.endswith("num_batches_tracked")]
    if not (counters and description.evaluates):
        return ""
    return (
        f"training changes the integers in {counters[0]}, but validation has their first values; "
        f"if the loss depends on them, join with statistics={counters!r}"
    )
