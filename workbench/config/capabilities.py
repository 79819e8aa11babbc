"""The abilities of a run that depend on who supplies its model, its batches and its step.

Code asks for the ability that it needs, and not whether there is a script. ``make reference`` evaluates each function
for docs/reference/differences.md. There, the second paragraph of its docstring says what follows without the ability.
"""

from typing import TYPE_CHECKING

from workbench.config.examples import names_examples
from workbench.config.placeholders import takes_batch

if TYPE_CHECKING:
    from workbench.config.schema import RunConfig


def is_built_in_model(config: RunConfig) -> bool:
    """Return whether the settings describe the model.

    ``sample``, ``evaluate --tasks``, ``export --format hf`` and ``doctor --target`` are refused.
    ``--format safetensors`` keeps the model's own tensor names. A sweep needs ``virtual.bandwidth`` in place of
    ``transfer_steps``.
    """
    return not (config.model.custom or config.script.command)


def builds_model(config: RunConfig) -> bool:
    """Return whether the workbench builds the model, and so knows its tensors before the run starts.

    A sweep refuses ``tokens_per_parameter`` and an axis ``model_size``. The run stores its initial weights.
    """
    return not config.script.command


def knows_step_cost(config: RunConfig) -> bool:
    """Return whether the cost of a step follows from the settings.

    A sweep cannot estimate its duration in advance, and ``doctor --target`` cannot compile the step for a GPU.
    """
    return is_built_in_model(config) and makes_batches(config)


def opens_corpus(config: RunConfig) -> bool:
    """Return whether the settings name the data.

    The run stores no manifest of its data, and comparisons do not notice different training sets.
    """
    return not config.script.command


def makes_batches(config: RunConfig) -> bool:
    """Return whether the run makes the batches, and can resize them at any step.

    Only examples in memory have epochs. A learner that lacks slices of a simulated cluster makes longer steps instead
    of smaller batches. The fault ``shrink`` is refused, and so is a live change of ``inner.batch_size``.
    """
    return not (config.data.custom or config.script.command)


def follows_batch_size(config: RunConfig) -> bool:
    """Return whether ``inner.batch_size`` decides the size of a batch.

    A sweep over it is refused. With a data function, ``keep_global_batch`` can only accumulate whole batches, and
    ``global_batch`` needs an ``inner.batch_size`` that states their size.
    """
    return makes_batches(config) or names_examples(config.data.custom)


def can_scale_batch(config: RunConfig) -> bool:
    """Return whether one learner can take the batches of several.

    ``data_parallel`` and ``--baseline`` are refused. So is ``tune=True``, since the learning rate already suits the one
    batch size; name the keys to tune instead.
    """
    return not config.script.command or takes_batch(config.script)


def plans_tokens(config: RunConfig) -> bool:
    """Return whether the tokens of a step can be counted before the run starts.

    The ``total_steps`` of a sweep become merges instead of tokens, and a budget of tokens that is too small for a
    merge is not refused.
    """
    return not config.script.command


def sets_length(config: RunConfig) -> bool:
    """Return whether only the settings end a run.

    Unless you set a length, the run takes that of the script's own loop.
    """
    return not config.script.command


def sets_lr_schedule(config: RunConfig) -> bool:
    """Return whether the settings give the learning rate schedule.

    Only ``{steps}`` fits the schedule to the length of a run, and an effect has no equivalent in training.
    """
    return not config.script.command


def steps_in_process(config: RunConfig) -> bool:
    """Return whether the workbench makes the step itself, in JAX.

    Faults on grads or opt_state are refused, and so is ``bench``. Each learner needs a process even in virtual time.
    """
    return not config.script.command


def checkpoints_all_state(config: RunConfig) -> bool:
    """Return whether a checkpoint holds all state of a learner.

    Replays and what-ifs begin at the initial weights, since a prefetched batch or a counter may be missing. An effect
    begins at its fork if it can reproduce the run from there.
    """
    return not config.script.command
