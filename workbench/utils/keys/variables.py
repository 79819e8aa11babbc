"""The keys in this process's environment, as they recur in a text."""

import re

from workbench.utils.keys.names import find_variable_keys

HIDDEN = "…"
KNOWN_LENGTH_MIN = 8
"""Shortest key of a variable or a command that is looked for elsewhere; a shorter one would match by chance."""
WORD_LENGTH_MAX = 19
"""Most letters of a plain word."""

_FILE_NAME = re.compile(r"[\w./~-]*\.(?:cfg|csv|env|ini|json|jsonl|key|npy|pem|pt|py|toml|txt|ya?ml)")


def is_file_name(value: str) -> bool:
    """Return whether a value, such as that of ``--credentials``, only says where a key is."""
    return _FILE_NAME.fullmatch(value) is not None


def is_plain_word(key: str) -> bool:
    """Return whether a key may as well be part of any text."""
    return key.isalpha() and len(key) <= WORD_LENGTH_MAX


def find_names_by_key() -> dict[str, str]:
    """Return the variable of each key that is too long to occur by chance; the longest key comes first."""
    variables = sorted(find_variable_keys().items())
    names = {key: name for name, key in variables if len(key) >= KNOWN_LENGTH_MIN and not is_file_name(key)}
    return {key: names[key] for key in sorted(names, key=len, reverse=True)}


def list_distinct_keys() -> list[str]:
    """Return the keys that are such wherever they occur; the longest comes first."""
    return [key for key in find_names_by_key() if not is_plain_word(key)]


def hide_variable_keys(text: str) -> str:
    """Return the message of an error without the keys that it repeats."""
    for key in list_distinct_keys():
        text = text.replace(key, HIDDEN)
    return text
