"""Keys in a custom part. The stored text looks up those of the environment, and a part with any other is refused."""

import os
import re

from workbench.errors import ConfigError
from workbench.utils.keys.search import TextKind, find_keys
from workbench.utils.keys.variables import KNOWN_LENGTH_MIN, find_names_by_key, is_file_name, is_plain_word

_WRITTEN_KEY = re.compile(r"(?![A-Z0-9]+_[A-Z0-9_]+\Z)(?=.*\d)(?=.*[A-Za-z])[^ {}<>|\[\]]+", re.DOTALL)
"""A value that is certain to be a key where a name says so: no word, special token, template or variable's name."""


def _make_pattern(key: str) -> str:
    """Return what counts as a key's occurrence. A plain word may be part of any text, so it must be the whole."""
    if is_plain_word(key):
        return rf"\A{re.escape(key)}\Z"
    return re.escape(key)


class TextWriter:
    """Writer of the texts in one value. It reads the environment once, and only if there is a text."""

    def __init__(self) -> None:
        self._names: dict[str, str] | None = None

    def write(self, value: str | bytes) -> str:
        """Return the literal of a text, or else an expression that joins its pieces with the variables of its keys."""
        if len(value) < KNOWN_LENGTH_MIN:
            return repr(value)
        if self._names is None:
            self._names = find_names_by_key()
        text = os.fsdecode(value)
        present_keys = [key for key in self._names if key in text]
        if not present_keys:
            return repr(value)
        pieces = re.split(f"({'|'.join(map(_make_pattern, present_keys))})", text)  # keys are at the odd places
        if len(pieces) == 1:
            return repr(value)

        terms = []
        for place, piece in enumerate(pieces):
            if place % 2:
                terms.append(f'__import__("os").environ[{self._names[piece]!r}]')
            elif piece:
                terms.append(repr(piece))
        if isinstance(value, bytes):
            return f'__import__("os").fsencode({" + ".join(terms)})'
        return f"({' + '.join(terms)})"


def refuse_variable_keys(part_name: str, text: str) -> None:
    """Raise `ConfigError` if a text that a run would store for a part has a key of the environment."""
    for key, name in find_names_by_key().items():
        if not is_plain_word(key) and (key in text or repr(key)[1:-1] in text):
            raise ConfigError(
                f"{part_name} holds the value of {name}, which would be stored with the run; read it inside the "
                f'function, as os.environ["{name}"]',
                code="holds_key",
            )


def refuse_keys(part_name: str, text: str) -> None:
    """Raise `ConfigError` if the code or the options of a part have a key, also one that no variable has."""
    refuse_variable_keys(part_name, text)
    for start, end in find_keys(text, TextKind.SOURCE):
        value = text[start:end]
        if len(value) >= KNOWN_LENGTH_MIN and _WRITTEN_KEY.fullmatch(value) and not is_file_name(value):
            raise ConfigError(
                f"{part_name} holds a key that begins with {value[:3]!r}, which would be stored with the run; put it "
                'into an environment variable, and read it inside the function, as os.environ["MY_API_KEY"]',
                code="holds_key",
            )
