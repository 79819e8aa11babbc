"""Keys from the environment in a custom part. The stored text looks their variables up, and holds no value."""

import os
import re

from workbench.errors import ConfigError
from workbench.utils.keys.names import find_variable_keys
from workbench.utils.keys.redactor import KNOWN_LENGTH_MIN


def _find_names_by_key() -> dict[str, str]:
    """Return the variable of each key that is too long to occur by chance; the longest key comes first."""
    names = {key: name for name, key in sorted(find_variable_keys().items()) if len(key) >= KNOWN_LENGTH_MIN}
    return {key: names[key] for key in sorted(names, key=len, reverse=True)}


def _make_pattern(key: str) -> str:
    """Return what counts as a key's occurrence. A plain word may be part of any text, so it must be the whole."""
    if key.isalpha():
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
            self._names = _find_names_by_key()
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
    for key, name in _find_names_by_key().items():
        if not key.isalpha() and (key in text or repr(key)[1:-1] in text):
            raise ConfigError(
                f"{part_name} holds the value of {name}, which would be stored with the run; read it inside the "
                f'function, as os.environ["{name}"]',
                code="holds_key",
            )
