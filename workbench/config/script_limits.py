"""Settings that cannot act on a training script, and are refused so that no run ignores them silently.

A script has its own model, data, batch and inner optimiser. ``inner.learning_rate`` and ``inner.lr_scale`` reach it as
the factor ``learner.rate_scale``, if it reads that. A batch size and a length reach it through
`workbench.config.placeholders`.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from workbench.config.attention import XLA
from workbench.config.keys import SETTINGS, flatten, value_of
from workbench.config.methods import METHODS
from workbench.config.methods.data_parallel import DATA_PARALLEL, is_joint
from workbench.config.placeholders import (
    AS_TEXT,
    BATCH_ADVICE,
    PLACEHOLDERS,
    expanded_command,
    placeholder_keys,
    takes_batch,
)
from workbench.config.registry import read_part
from workbench.config.schema import RunConfig
from workbench.config.shared_data import SHARED_KEY
from workbench.errors import ConfigError

LR_SCALE = "inner.lr_scale"
NUMERICS = "model.numerics"
"""It decides how a script's statistics are sent and merged."""
RATE_SCALE_MIN = 0.01
"""A smaller ``inner.learning_rate`` is taken for a learning rate, such as the built-in trainer's default."""
OWNED_BY_SCRIPT = {
    "model.": "it builds its own model",
    "data.": "it reads its own data",
    "inner.": "it has its own optimiser, schedule and batch",
    "global_batch": "it chooses its own batch",
    "accumulation_max": "it chooses its own batch",
    "until.epochs": "the size of its data is unknown; allowed: until.tokens",
    "eval_batch": "its evaluate chooses the validation set",
}
"""Reasons why keys with these beginnings have no effect."""
_TIMING_POLICIES = ("fixed", "pipeline")
"""Work policies that assign neither a batch nor a deadline."""


def why_ignored(key: str) -> str:
    """Return why a setting has no effect on any script; "" if it has one."""
    if key in ("inner.learning_rate", LR_SCALE, NUMERICS, SHARED_KEY):
        return ""
    return next((reason for start, reason in OWNED_BY_SCRIPT.items() if key.startswith(start)), "")


def refuse_ignored(keys: Iterable[str]) -> None:
    """Raise `ConfigError` for the first of some keys that has no effect on a script."""
    for key in keys:
        if reason := why_ignored(key):
            raise _conflict(key, f"{key} has no effect on a training script: {reason}")


def check_script(config: RunConfig) -> None:
    """Refuse a method or a setting that a run with a script would ignore."""
    if not config.script.command:
        return
    has_batch = takes_batch(config.script)
    if config.chosen_method is not None and not takes_script(name := config.chosen_method.name, has_batch):
        if name == DATA_PARALLEL:
            raise _conflict("method", f"method {name} gives a training script a larger batch; {BATCH_ADVICE}")
        allowed = ", ".join(method for method in METHODS if takes_script(method, has_batch))
        raise _conflict(
            "method",
            f"method {name} needs gradients, batch sizes or the built-in optimiser, so it cannot train a script; "
            f"allowed: {allowed}",
        )
    _check_placeholders(config)
    values = flatten(config)
    if has_batch and is_joint(values):  # it counts the learners that the one process stands for
        del values["data.streams"]
    if config.model.attention == XLA:  # stored runs have this default of earlier releases
        del values["model.attention"]
    refuse_ignored(key for key, value in values.items() if value != SETTINGS[key].default)
    # A custom policy is judged by what it returns.
    if not (read_part(config.work).digest or _only_times_steps(config.work)):
        raise _conflict(
            "work",
            f"work = {read_part(config.work).name} sets batches or deadlines, which a training script does not "
            f"take; allowed: {', '.join(_TIMING_POLICIES)}",
        )


def _check_placeholders(config: RunConfig) -> None:
    present = placeholder_keys(config.script.command)
    for key, placeholder in PLACEHOLDERS.items():
        if key not in present and value_of(config, key) not in (SETTINGS[key].default, AS_TEXT):
            raise _conflict(key, f"{key} has no effect on this training script: its command has no {placeholder}")
    expanded_command(config.script)


def takes_script(method: str, has_batch: bool = False) -> bool:
    """Return whether a method can train a script; ``has_batch`` says that its command has a ``{batch:N}``."""
    if method == DATA_PARALLEL:
        return has_batch
    values = METHODS[method].values
    is_ignored = any(why_ignored(key) and value != SETTINGS[key].default for key, value in values.items())
    return not is_ignored and _only_times_steps(values.get("work", "fixed"))


def _only_times_steps(work: str) -> bool:
    part = read_part(work)
    return not part.digest and part.name in _TIMING_POLICIES


def check_abilities(config: RunConfig, *, evaluates: bool, reads_rate_scale: bool) -> None:
    """Refuse settings that need something which this script lacks; that is known once a copy has joined."""
    if config.until.loss and not evaluates:
        raise _conflict("until.loss", "until.loss needs a validation loss; give the script's join an evaluate=")
    check_script_rate(config.inner.learning_rate)
    if (key := find_scaling_key(config)) and not reads_rate_scale:
        raise rate_is_ignored(key)


def find_scaling_key(config: RunConfig) -> str | None:
    """Return a setting that scales a script's learning rate; None if both factors are 1."""
    return next((key for key in ("inner.learning_rate", LR_SCALE) if value_of(config, key) != 1.0), None)


def check_script_rate(learning_rate: float) -> None:
    """Refuse an ``inner.learning_rate`` for a script that seems to be meant as a learning rate, and not as a factor."""
    if 0 < learning_rate < RATE_SCALE_MIN:
        raise _conflict(
            "inner.learning_rate",
            f"inner.learning_rate = {learning_rate:g} looks like a learning rate, "
            "but for a script it is a factor on the script's own; "
            f"allowed: 1 (no change; script=[...] sets it), 0, or at least {RATE_SCALE_MIN:g}; "
            "give a smaller factor as inner.lr_scale",
        )


def check_changes(header: Mapping[str, Any], keys: Collection[str]) -> None:
    """Refuse keys whose change has no effect on the script of a run with this header, if it has one."""
    if not header.get("script"):
        return
    refuse_ignored(keys)
    for key in ("inner.learning_rate", LR_SCALE):
        if key in keys and not header["script"]["reads_rate_scale"]:
            raise rate_is_ignored(key)


def rate_is_ignored(key: str = "inner.learning_rate") -> ConfigError:
    return _conflict(
        key,
        f"{key} has no effect on this script: it is the factor learner.rate_scale (1 by default), "
        "which the script does not apply; multiply its learning rate by that, or neither set nor tune it (--no-tune)",
    )


def _conflict(key: str, line: str) -> ConfigError:
    return ConfigError(line, code="conflict", key=key)
