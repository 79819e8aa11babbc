"""The placeholder ``{key:NAME}``, which a configuration has in the place of each key of a script's command.

NAME is an environment variable: the user's own if one has the key, and else one that is named after the key's digest.
The process that has read the key holds it in memory. Once the command may be executed, it sets that variable for the
processes of the run. Only the start of a script puts the key back into the command.
"""

import hashlib
import os
import re
from collections.abc import Iterator, Mapping, Sequence

from workbench.errors import ConfigError
from workbench.utils.environ import hand_to_children
from workbench.utils.keys.search import PLACEHOLDER, WORD_END, KeySpan, TextKind, find_keys, merge_spans
from workbench.utils.keys.variables import HIDDEN, KNOWN_LENGTH_MIN, find_names_by_key, is_file_name, is_plain_word

PREFIX = "WORKBENCH_KEY_"
"""Start of the variable of a key that none of the user's has."""
DIGEST_DIGITS = 8
COMMAND_KEYS_MAX = 100
"""Most keys of a command that are looked for elsewhere; each takes a pass over the text."""

_NO_KEY = re.compile(rf"\{{(?:folder|steps|batch:\d+)\}}|\A{HIDDEN}")
_held_keys: dict[str, str] = {}


def replace_keys(command: Sequence[str]) -> tuple[str, ...]:
    """Return a command with a placeholder for each of its keys, which this process then holds.

    >>> replace_keys(["train.py", "--pwd=open sesame", "--max-tokens", "512"])
    ('train.py', '--pwd={key:WORKBENCH_KEY_41EF4BB0}', '--max-tokens', '512')
    """
    if not command:
        return ()
    names_by_key = {key: name for key, name in find_names_by_key().items() if not name.startswith(PREFIX)}
    line = WORD_END.join(["", *command])
    # A configuration converts its command again at each change, so the result must have nothing left to replace.
    while spans := merge_spans(_find_plain_keys(line, names_by_key)):
        pieces = []
        position = 0
        for start, end in spans:
            key = line[start:end]
            name = names_by_key.get(key) or _hold_key(key)
            pieces += [line[position:start], f"{{key:{name}}}"]
            position = end
        line = "".join([*pieces, line[position:]])
    return tuple(line.split(WORD_END)[1:])


def list_key_variables(command: Sequence[str]) -> list[str]:
    """Return the variables that the placeholders of a command name, each once."""
    return list(dict.fromkeys(PLACEHOLDER.findall(WORD_END.join(command))))


def find_command_keys(command: Sequence[str]) -> dict[str, str]:
    """Return those keys of a command's placeholders that this process has, by variable."""
    keys = {name: os.environ.get(name) or _held_keys.get(name) for name in list_key_variables(command)}
    return {name: key for name, key in keys.items() if key}


def hand_over_keys(command: Sequence[str]) -> None:
    """Give the keys of a command to the processes that this one starts; `ConfigError` names a missing variable."""
    keys = find_command_keys(command)
    for word_before, word in zip(["", *command], command, strict=False):
        for name in PLACEHOLDER.findall(word):
            if name not in keys:
                raise ConfigError(
                    f"a run does not store the keys of its command; set the environment variable {name} to the one "
                    f"in {f'{word_before} {word}'.strip()[-120:]!r}",
                    code="missing_key",
                    key="script.command",
                )
    hand_to_children({name: key for name, key in keys.items() if name in _held_keys})


def fill_keys(word: str) -> str:
    """Return a word of a command with its keys, after `hand_over_keys`."""
    keys = find_command_keys([word])
    return PLACEHOLDER.sub(lambda placeholder: keys[placeholder[1]], word)


def drop_held_keys(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the environment of a script, which must not get the keys of other commands."""
    return {name: value for name, value in environment.items() if not name.startswith(PREFIX)}


def _hold_key(key: str) -> str:
    name = PREFIX + hashlib.sha256(key.encode(errors="replace")).hexdigest()[:DIGEST_DIGITS].upper()
    _held_keys[name] = key
    return name


def _find_plain_keys(line: str, names_by_key: Mapping[str, str]) -> Iterator[KeySpan]:
    """Yield the keys that are recognised, and each place where one of them or the key of a variable recurs."""
    without_placeholders = PLACEHOLDER.sub(lambda placeholder: WORD_END * len(placeholder[0]), line)
    spans = [span for span in find_keys(line, TextKind.COMMAND) if _is_key(without_placeholders[slice(*span)])]
    yield from spans
    recognised = [line[start:end] for start, end in spans[:COMMAND_KEYS_MAX] if end - start >= KNOWN_LENGTH_MIN]
    for key in {*recognised, *names_by_key}:
        pattern = re.escape(key)
        if is_plain_word(key):
            pattern = rf"(?<=[\0=]){pattern}(?![^\0])"
        yield from (match.span() for match in re.finditer(pattern, without_placeholders))


def _is_key(value: str) -> bool:
    return bool(value) and WORD_END not in value and not is_file_name(value) and not _NO_KEY.search(value)
