"""The placeholders ``{batch:N}`` and ``{steps}``, through which a run gives a script its batch size and its length.

``{batch:N}`` becomes N times ``script.batch_scale``, and ``{steps}`` becomes ``script.steps``. By default that is the
global steps of ``rounds``; with only a budget of tokens or seconds, it must be set.

All other braces stay text, including ``${steps}`` and ``{{steps}}``. To keep ``{steps}`` or ``{batch:N}`` as text, set
its setting to 0. A run stores both values, so a resume, replay, what-if or effect starts the same command. ``{steps}``
counts the run's own steps, so a script that loads a checkpoint must add it to the step at which it begins.
"""

import math
import re
from collections.abc import Sequence
from copy import replace

from workbench.config.groups import ScriptConfig
from workbench.errors import ConfigError
from workbench.utils.keys.command_keys import find_command_keys, list_key_variables

BATCH_SCALE = "script.batch_scale"
STEPS = "script.steps"
PLACEHOLDERS = {BATCH_SCALE: "{batch:N}", STEPS: "{steps}"}
"""The placeholder that each setting fills."""
AS_TEXT = 0
"""Value of either setting with which its placeholder stays text."""
BATCH_ADVICE = "write its batch size or its accumulation as {batch:N} in the command, as in --batch-size {batch:32}"
UNFITTED_SCHEDULE_CLAUSES = (
    "the arms make different numbers of steps in the same time, so they end at different stages of the script's "
    "learning rate schedule",
    "if that decays, write its length as {steps} in the command",
)
UNFITTED_SCHEDULE = "; ".join(UNFITTED_SCHEDULE_CLAUSES)

# ``${steps}`` belongs to a shell or to Hydra, and ``{{steps}}`` to a template.
_PATTERNS = {
    BATCH_SCALE: re.compile(r"(?<![${])\{batch:([1-9][0-9]{0,11})\}"),
    STEPS: re.compile(r"(?<![${])\{steps\}"),
}


def placeholder_keys(command: Sequence[str]) -> list[str]:
    """Return the settings whose placeholders occur in a command."""
    return [key for key, pattern in _PATTERNS.items() if any(map(pattern.search, command))]


def takes_batch(script: ScriptConfig) -> bool:
    return script.batch_scale != AS_TEXT and BATCH_SCALE in placeholder_keys(script.command)


def takes_steps(script: ScriptConfig) -> bool:
    return script.steps != AS_TEXT and STEPS in placeholder_keys(script.command)


def key_variables(script: ScriptConfig) -> list[str]:
    """Return the variables of the placeholders ``{key:NAME}`` (`workbench.utils.keys.command_keys`)."""
    return list_key_variables(script.command)


def script_keys(script: ScriptConfig) -> dict[str, str]:
    """Return the keys of a command by variable, for a process on another machine."""
    return find_command_keys(script.command)


def expanded_command(script: ScriptConfig) -> list[str]:
    """Return the command with numbers for its placeholders. Raises ConfigError: a batch is no whole number.

    >>> expanded_command(ScriptConfig(("train", "--batch={batch:8}", "{steps}", "{epoch}"), batch_scale=4, steps=100))
    ['train', '--batch=32', '100', '{epoch}']
    """

    def batch(match: re.Match[str]) -> str:
        size = int(match[1]) * script.batch_scale
        if not math.isclose(size, round(size)):
            line = f"{match[0]} times {script.batch_scale:g} is {size:g}; choose an N that gives a whole number"
            raise ConfigError(line, code="conflict", key=BATCH_SCALE)
        return str(round(size))

    words = list(script.command)
    if script.batch_scale:
        words = [_PATTERNS[BATCH_SCALE].sub(batch, word) for word in words]
    if script.steps:
        words = [_PATTERNS[STEPS].sub(str(script.steps), word) for word in words]
    return words


def with_typed_batch(script: ScriptConfig) -> ScriptConfig:
    """Return the script with N for each ``{batch:N}``."""
    return replace(script, batch_scale=1.0) if takes_batch(script) else script
