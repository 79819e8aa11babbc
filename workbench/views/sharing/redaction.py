"""Removal of paths, URLs, keys and error messages from the texts of a file that leaves this machine."""

import os
import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from markupsafe import Markup, escape

from workbench.utils.keys.redactor import MARK, KeyRedactor
from workbench.utils.keys.search import TextKind, is_random
from workbench.utils.keys.variables import HIDDEN

_STOP = r"""\s"'<>,;()"""
"""Characters that end a path in a text, for use in a character class."""
_STOP_CHARACTER = re.compile(f"[{_STOP}]")
_URL = re.compile(r"\b([a-z][a-z0-9+]{0,31})://[^\s\"'<>]*[^\s\"'<>.,;:)]", re.IGNORECASE)
"""A URL without any punctuation that follows it. The group is its scheme."""
_PATH = re.compile(rf"(?<![\w…/<)\]%.~])(?:~\w*|\.\.?)?/+[^{_STOP}/…][^{_STOP}]*")
"""A path that begins with a slash, a tilde or dots. A slash within a word, as in "tokens/s", begins none."""
_QUOTED_MARK = re.compile(rf"""(["']?){MARK.pattern}\1""")
"""The mark that `KeyRedactor` leaves in place of a key, with any quotes around it."""
_DIGEST = re.compile(r"\b[0-9a-f]{32,}")
_LONG_WORD = re.compile(r"[A-Za-z0-9_+-]{20,}")
# A label may be cut off anywhere, so the closing quote, the bracket and the digest are optional.
_QUOTED = r"""(?:"(?:[^"\\]|\\.)*+"?|'(?:[^'\\]|\\.)*+'?)"""
_PART_OPTIONS = re.compile(rf"""(?<=\w)\(\w+=(?:{_QUOTED}|[^()"'])*+""")
"""The options in the label of a custom part, such as ``rule(power=2.0, table='x')``."""
_PART_DIGEST = re.compile(r"@[0-9a-f]{16}\b")
_PLAIN_OPTION = re.compile(r"""["'][a-z_]{0,16}["']""")
"""A quoted option that is kept: a short word in lower case."""
_ERROR_TYPE = re.compile(r"\b[A-Z][A-Za-z]*(?:Error|Exception)\b|\bSystemExit\b")
_TEXT_IN_MARKUP = re.compile(r'(?<=>)[^<]+|(?<= title=")[^"]+|(?<= aria-label=")[^"]+')
"""Text between tags, a tooltip, or a label for screen readers."""


class Redactor:
    """A filter that hides in texts whatever belongs to this machine.

    A path keeps its last part, a URL its scheme, and a custom part its name and its plain options. Keys are hidden as
    in an export. No program reads these texts, so digests and generated names go too.

    Parameters
    ----------
    paths : iterable of str
        Paths that may occur. Other paths are recognised too, but only up to their first space.
    secrets, command
        As for `KeyRedactor`.

    Examples
    --------
    >>> Redactor().text("read /data/c4/train.jsonl at 9 tokens/s, see s3://lab/run?token=abc")
    'read …/train.jsonl at 9 tokens/s, see s3://…'
    """

    def __init__(self, paths: Iterable[str] = (), secrets: Iterable[str] = (), command: Sequence[str] = ()) -> None:
        self._home = os.path.expanduser("~")
        known_paths = {*paths, self._home, os.getcwd()}
        # `_PATH` would match only the start of these. The longest comes first, since it may contain another.
        paths_with_stops = [path for path in known_paths if "/" in path and _STOP_CHARACTER.search(path)]
        self._paths_with_stops = sorted(paths_with_stops, key=len, reverse=True)
        self._keys = KeyRedactor(secrets, command)

    def text(self, text: str) -> str:
        """Return a text without access keys, quoted options of custom parts, URLs, paths, digests and random words."""
        text = self._keys.text(text, TextKind.COMMAND)
        text = _QUOTED_MARK.sub(HIDDEN, text)
        text = _PART_DIGEST.sub("", text)
        text = _PART_OPTIONS.sub(_redact_options, text)
        text = _URL.sub(rf"\1://{HIDDEN}", text)
        for path in self._paths_with_stops:  # with "_" for spaces and the like, `_PATH` matches all of it
            text = text.replace(path, _STOP_CHARACTER.sub("_", path))
        text = _PATH.sub(self._shorten_path, text)
        text = _DIGEST.sub(HIDDEN, text)
        return _LONG_WORD.sub(lambda word: HIDDEN if is_random(word[0]) else word[0], text)

    def data(self, value: Any) -> Any:
        """Return plain data, such as that of a timeline, with every text redacted."""
        if isinstance(value, str):
            return self.text(value)
        if isinstance(value, Mapping):
            return {key: self.data(item) for key, item in value.items()}
        if isinstance(value, list | tuple):
            return [self.data(item) for item in value]
        return value

    def markup(self, markup: Markup) -> Markup:
        """Return HTML or SVG with its texts and tooltips redacted. It must not contain scripts."""
        return Markup(_TEXT_IN_MARKUP.sub(self._redact_escaped_text, markup))

    def _redact_escaped_text(self, match: re.Match[str]) -> str:
        """Redact a text of HTML, which is escaped. White space between tags shrinks to one space."""
        escaped = match[0]
        if escaped.isspace():
            return " "
        text = Markup(escaped).unescape()
        redacted = self.text(text)
        if redacted == text:
            return escaped
        return str(escape(redacted))

    def _shorten_path(self, match: re.Match[str]) -> str:
        """Return the last part of a path. A home folder is named after its user, so nothing of it is kept."""
        path = Path(match[0])
        if path.parent.name in ("home", "Users") or match[0].rstrip("/.:") == self._home:
            return HIDDEN
        return f"{HIDDEN}/{path.name}"


def error_type(message: str) -> str:
    """Return the type of exception that a message names, else ""; the rest may hold anything, and is never shared.

    >>> error_type("rule.py, line 3: ValueError: wrong password hunter2"), error_type("out of memory")
    ('ValueError', '')
    """
    match = _ERROR_TYPE.search(message)
    if match is None:
        return ""
    return match[0]


def _redact_options(options: re.Match[str]) -> str:
    """Return the options of a custom part with every quoted value hidden, unless it is a plain word."""
    return re.sub(_QUOTED, lambda text: text[0] if _PLAIN_OPTION.fullmatch(text[0]) else HIDDEN, options[0])
