"""Permission to execute the command of a training script.

A command is code, like a custom part, and is kept in the same registry (`workbench.config.registry`). One that the
user types after ``--`` or gives as ``script=[...]`` is trusted in that process. One from a run, a config file or a
message is not, until the user says so. The working folder counts too: it decides what ``python train.py`` means.
"""

import json
import shlex
from typing import Any

from workbench.config import registry
from workbench.config.groups import ScriptConfig
from workbench.config.script_folder import working_folder
from workbench.errors import ConfigError
from workbench.utils.formatting import printable
from workbench.utils.keys.command_keys import PREFIX, find_command_keys, hand_over_keys


def trust_command(script: ScriptConfig) -> None:
    """Allow this process, and the workers that it starts, to execute a command in its working folder."""
    if script.command:
        registry.keep_source(_source_of(script))


def admit_command(script: ScriptConfig, trust: Any) -> None:
    """Trust a command if ``trust`` is True; `ConfigError` if it is not trusted then, or has no folder to run in."""
    if trust is True:
        trust_command(script)
    prepare_command(script)
    if script.command:
        working_folder(script.cwd)


def prepare_command(script: ScriptConfig) -> None:
    """Hand over the keys of a command; `ConfigError` if this process may not execute it, or lacks one of them."""
    if script.command and command_digest(script) not in registry.trusted():
        raise ConfigError(
            f"this would execute a stored command: {describe_command(script)}; it is executed only if you trust it: "
            "give --trust (trust=True; for the pages: workbench serve --trust)",
            code="untrusted",
            key="script.command",
        )
    hand_over_keys(script.command)


def describe_command(script: ScriptConfig) -> str:
    """Return a command with its folder, for a person who decides whether to trust it."""
    text = f"{command_text(script)} (in {printable(shlex.quote(script.cwd))})"
    if any(name.startswith(PREFIX) for name in find_command_keys(script.command)):  # a file may hide code as a key
        text += ", whose keys are hidden here, but not in a file that spells them out"
    return text


def command_digest(script: ScriptConfig) -> str:
    """Return the digest under which the registry keeps a command."""
    return registry.digest_of(_source_of(script))


def command_text(script: ScriptConfig) -> str:
    r"""Return a command for people to read: whole, quoted as for a shell, and with control characters escaped.

    >>> print(command_text(ScriptConfig(("python", "my train.py", "\x1b[2K"))))
    python 'my train.py' '\x1b[2K'
    """
    return value_as_text(script.command)


def value_as_text(value: Any) -> str:
    """Return the value of a setting as `str` does, but a command as `command_text` does."""
    is_command = isinstance(value, list | tuple) and value and all(isinstance(word, str) for word in value)
    return printable(shlex.join(value)) if is_command else str(value)


def _source_of(script: ScriptConfig) -> str:
    return json.dumps([script.cwd, *script.command])
