"""`baseline`: the configuration that trains on a run's tokens with data parallelism."""

import math

import xarray as xr

from workbench.analysis.compare.baseline_length import measure_step_tokens, plan_baseline_length
from workbench.analysis.compare.setting_history import Settings
from workbench.analysis.run_summary import summary
from workbench.analysis.tables import RunLike, config_of, opened, tables_of
from workbench.config import RunConfig
from workbench.config.capabilities import can_scale_batch
from workbench.config.changes import change_config
from workbench.config.checkpoint_schedule import has_preset_checkpoints
from workbench.config.derived import SCRIPT_CHECKPOINTS
from workbench.config.keys import SETTINGS, flatten
from workbench.config.methods import METHODS, joint_settings, merges_per_fragment
from workbench.config.placeholders import BATCH_ADVICE
from workbench.errors import ConfigError


def baseline(run: RunLike) -> RunConfig:
    """Return the configuration of a data-parallel baseline for a run.

    One process makes every step on the global batch of all learners, which gives the mean of their gradients. Merges
    only copy its parameters after each step. It processes the tokens that the run's steps have recorded. Sequences and
    evaluations are the same too, and so is the learning rate schedule over those tokens. The schedule stays in global
    steps if you set ``inner.decay_steps``, and for a run of ``rounds`` with built-in data.

    ``learners=1`` alone is not data parallel: it has the batch of one learner, and makes M times as many steps for the
    same tokens.

    In real processes without faults, ``workbench train --baseline`` may merge less often than after each step, which is
    faster. Pass ``method="data_parallel"`` to `workbench.launch` for the same, as in the example.

    Parameters
    ----------
    run : path or xarray.DataTree
        Run folder or open tape.

    Returns
    -------
    RunConfig
        The configuration, for `workbench.launch` or `workbench.train_virtual`. Nothing is trained.

    Raises
    ------
    ConfigError
        The run was imported, has made no whole step, or was trained by a script whose batch cannot be scaled.

    Examples
    --------
    >>> wb.launch(wb.baseline("runs/first"), method="data_parallel").wait()  # doctest: +SKIP
    """
    tape = opened(run)
    config = config_of(tape)
    if tape.attrs.get("imported") or not tape.attrs.get("config"):
        raise ConfigError(
            f"{tape.name} was imported from another trainer's logs, which do not describe its model and data"
        )
    if not can_scale_batch(config):
        raise ConfigError(
            f"{tape.name} was trained by a script, which needs a larger batch for a baseline; {BATCH_ADVICE}",
            code="conflict",
            key="script.command",
        )

    changes: Settings = {key: setting.default for key, setting in SETTINGS.items() if not setting.in_baseline}
    changes.update(METHODS["data_parallel"].values)
    changes.update(joint_settings(flatten(config)))
    changes.update(_match_length(tape))
    changes["eval_every"] = _convert_eval_interval(config)
    changes["checkpoint_every"] = config.checkpoint_every
    if has_preset_checkpoints(config):  # the user did not ask for them, and a baseline has no preset
        changes["checkpoint_every"] = 0
    changes[SCRIPT_CHECKPOINTS] = 0
    return change_config(config, {"sync_interval": 1}, derived=changes)


def _match_length(tape: xr.DataTree) -> Settings:
    """Return the settings with which a baseline processes a run's tokens, without those that were rolled back."""
    tables = tables_of(tape)
    totals = summary(tape)
    tokens = totals["tokens_processed"] - totals["tokens_rolled_back"]
    step_tokens = math.inf
    if tokens:
        step_tokens = measure_step_tokens(tables)
    if round(tokens / step_tokens) < 1:
        raise ConfigError(
            f"{tape.name} has processed {tokens:,.0f} tokens, less than one global batch; train it further"
        )
    return plan_baseline_length(tables, tokens, step_tokens)


def _convert_eval_interval(config: RunConfig) -> int:
    """Return a run's ``eval_every`` [merges] in steps, since a baseline merges once a step; 0 stays 0, for never."""
    if not config.eval_every:
        return 0
    fragment_merges = merges_per_fragment(config.pace, config.learners, config.quorum)  # in one sync interval
    steps = config.eval_every * config.sync_interval / config.fragments / fragment_merges
    return max(1, round(steps))
