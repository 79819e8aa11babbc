"""The replacement of keys in texts, commands and plain data."""

import hashlib
import re
import shlex
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from workbench.utils.keys.command_keys import COMMAND_KEYS_MAX, find_command_keys, replace_keys
from workbench.utils.keys.names import find_variable_keys
from workbench.utils.keys.search import PLACEHOLDER, WORD_END, KeySpan, TextKind, find_keys, merge_spans
from workbench.utils.keys.variables import HIDDEN, KNOWN_LENGTH_MIN, is_plain_word

TAG_DIGITS = 6
MARK = re.compile(rf"{HIDDEN}(?:#[0-9a-f]{{{TAG_DIGITS}}})?")
"""Text that stands in the place of a key."""
COMMAND_FIELDS = ("command", "script.command")

_PLAIN_WORDS = re.compile(r"[a-z_]{0,18}")  # most texts of a tape
_WITHOUT_TEXT = frozenset({int, float, bool, type(None)})
_JOINED_WORD = re.compile(r"""(?:'[^']*+'|"'"|[^ ])++""")


class KeyRedactor:
    """Replaces keys by `HIDDEN`, and leaves all else as it is.

    A key is recognised by its name or its form, or as the value of an environment variable with such a name.

    Parameters
    ----------
    secrets : iterable of str
        Further texts to hide.
    command : sequence of str
        The command of the run. Its keys are hidden wherever they recur, as in an error message.
    is_tagged : bool
        Add a short digest of each key, so that settings which differ stay different.

    Examples
    --------
    >>> KeyRedactor().command(["train.py", "--pwd", "open sesame", "--max-tokens", "512"])
    ['train.py', '--pwd', '…', '--max-tokens', '512']
    """

    def __init__(self, secrets: Iterable[str] = (), command: Sequence[str] = (), is_tagged: bool = False) -> None:
        keys = [*find_command_keys(replace_keys(command)).values()][:COMMAND_KEYS_MAX]
        keys += find_variable_keys().values()
        self._known = {*filter(None, secrets), *(key for key in keys if len(key) >= KNOWN_LENGTH_MIN)}
        self._is_tagged = is_tagged

    def text(self, text: str, kind: TextKind = TextKind.DATA) -> str:
        if kind is not TextKind.COMMAND and _PLAIN_WORDS.fullmatch(text):
            return text
        spans = [*find_keys(text, kind), *self._find_known(text, kind)]
        spans += [placeholder.span() for placeholder in PLACEHOLDER.finditer(text)]  # its name may have a digest
        if not spans:
            return text
        pieces = []
        position = 0
        for start, end in merge_spans(spans):
            pieces += [text[position:start], self._mark(text[start:end])]
            position = end
        return "".join([*pieces, text[position:]])

    def command(self, words: Sequence[str]) -> list[str]:
        return self.text(WORD_END.join(["", *words]), TextKind.COMMAND).split(WORD_END)[1:]

    def data(self, value: Any, field: Any = "") -> Any:
        """Return plain data with every text redacted; below one of `COMMAND_FIELDS` there is a command."""
        if isinstance(value, str):
            return self._joined_command(value) if field in COMMAND_FIELDS else self.text(value)
        if type(value) in (list, tuple):
            if _WITHOUT_TEXT.issuperset(map(type, value)):  # as the clocks in a tape, which has millions
                return type(value)(value)
            is_command = field in COMMAND_FIELDS and all(isinstance(word, str) for word in value)
            if is_command:
                return type(value)(self.command(value))
            return type(value)([member if type(member) in _WITHOUT_TEXT else self.data(member) for member in value])
        if isinstance(value, dict):
            return {
                name: member if type(member) in _WITHOUT_TEXT else self.data(member, name)
                for name, member in value.items()
            }
        return value

    def _joined_command(self, line: str) -> str:
        """Redact a result of `shlex.join`; `shlex.split` would take quadratic time."""
        words = [word[1:-1].replace("'\"'\"'", "'") if word[0] == "'" else word for word in _JOINED_WORD.findall(line)]
        redacted = self.command(words)
        return line if redacted == words else shlex.join(redacted)

    def _find_known(self, text: str, kind: TextKind) -> Iterator[KeySpan]:
        for key in self._known:
            # In data, a plain word is more likely a setting's value or a folder, which must stay readable.
            if key in text and (kind is TextKind.COMMAND or not is_plain_word(key)):
                yield from (match.span() for match in re.finditer(re.escape(key), text))

    def _mark(self, key: str) -> str:
        if not self._is_tagged:
            return HIDDEN
        if MARK.fullmatch(key):
            return key
        return f"{HIDDEN}#{hashlib.sha256(key.encode(errors='replace')).hexdigest()[:TAG_DIGITS]}"
