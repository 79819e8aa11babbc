"""The search for keys in a text, in a time that is linear in its length.

A command is searched as one text, with `WORD_END` between its words.
"""

import re
from collections.abc import Iterable, Iterator
from enum import Enum, auto
from itertools import pairwise

from workbench.utils.keys.names import may_name_dict_key, names_key

WORD_END = "\0"
PLACEHOLDER = re.compile(r"\{key:([A-Za-z_][A-Za-z0-9_]{2,})\}")
"""Text that stands for a key in a stored command. The group is the key's environment variable."""
RANDOM_CHANGES_MIN = 0.35
"""Share of neighbouring characters that differ in kind (digit, small or capital letter), from which a word is random.

It is 0.6 on average for a generated token, and 0.25 for a name such as ``Meta-Llama-3-8B-Instruct``.
"""
NAME_SHARE_MIN = 0.6
"""Share of a word in pieces such as ``bs256`` or ``Instruct``, from which it is the name of a run or a model."""
CONTEXT_MAX = 16
"""Characters before a match that may tell what it is."""

type KeySpan = tuple[int, int]


class TextKind(Enum):
    """Kind of a text, which decides how much in it may be a key."""

    SOURCE = auto()  # Python: only string literals, since ``key = split(key)`` is code
    DATA = auto()  # also values without quotes, except numbers
    COMMAND = auto()  # also long numbers, and words that look generated


# A quote may be escaped for one or two outer shells, or for outer JSON texts.
_QUOTE = r"""(?:(?:'"){8}'|'"'"'|'\\''|\\{0,7}["'])"""
_NAME = re.compile(r"(?<![\w.+-])[\w.+-]++")
_AFTER_NAME = re.compile(rf"(?:{_QUOTE}\]?|: str)?[ \t]*+(?:=(?!=)|:(?!//)(?: [|>]-?\n)?)[ \t]*+")
_AFTER_FLAG = re.compile(rf"(?:{_QUOTE},\s*+|\0|(?:[ \t]|\\\n)++)(?!--|-\w\b|[|&;<>])")
_SCHEME = re.compile(r"(?:Bearer|Basic|Token) +", re.IGNORECASE)
_OPENING = re.compile(rf'"""|{_QUOTE}')
_IN_QUOTES = {"'": re.compile(r"""(?:'"'"'|'\\''|\\[^\0]|[^'\0])*+"""), '"': re.compile(r'(?:\\[^\0]|[^"\0])*+')}
_TABLE = re.compile(r"""\{(?:[\s"'\\}]|\w{1,80}[:=}])""")
_IN_BRACKETS = re.compile(r"[^\])\0]*+")
_REST_OF_WORD = re.compile(r"[^\0]*+")
_REST_OF_LINE = re.compile(r"""(?:(?!, |\\+["'n])[^\0\n"'}])*+""")
_PUNCTUATION = r",;&)}\]\\"
_BARE = re.compile(
    rf"""(?:[^\s\0"'{_PUNCTUATION}]|\\ |[{_PUNCTUATION}](?![\s\0"'{_PUNCTUATION}]|$|[\w.-]{{1,40}}[=:]))*+"""
)
_BEFORE_PROGRAM = re.compile(r"\0-[a-z]{0,3}c\0$")
_NO_KEY = re.compile(r"|(?i:true|false|none|null)|\d{1,3}|\d?\.\d{1,4}|<[^<>]*>|\$[A-Z_]+|\$[({].*|\{\w+\}|\(.*\)")
_NUMBER = re.compile(r"-?[\d.]+(?:e[+-]?\d+)?")
_FIELD = re.compile(r"[a-z_./]{1,24}")
_TENSOR_NAME = re.compile(r"(?=.*[._/]\d)(?:(?:[A-Za-z]{1,24}+(?:\d[A-Za-z]{0,16}+)?|\d{1,2})(?:[._/-]|\Z))++")
"""Words and at least one index, as in ``layers.0.mlp`` or ``MoeBlock_0``."""

_GAP = r"[ \0]"
_WORDS = r"[^\n;|&]{0,200}?"
_BEFORE_KEY = re.compile(
    rf"\b(?:Bearer +|wandb{_GAP}login{_GAP}(?:--relogin{_GAP})?(?!-)|sshpass{_GAP}-p{_GAP}?"
    rf"|(?:az|docker|oc|podman|registry){_GAP}login{_WORDS}{_GAP}-p{_GAP}|mysql(?:dump)?(?={_GAP}){_WORDS} -p"
    rf"|redis-cli{_WORDS}{_GAP}-a{_GAP}|curl{_WORDS}{_GAP}(?:-u|--user){_GAP}"
    rf"|aws_(?:secret_access_key|session_token){_GAP}(?![=:]))"
)
_FORMS = (
    re.compile(r"""://[^\s\0/:"']*+:(?!\d+/)([^\s\0"']{1,256}?)@(?![^\s\0/@"',]{0,256}@)"""),
    re.compile(r"""https?://([^\s\0/:@"']++)@"""),
    re.compile(r"(?:hooks\.slack\.com/services|discord\.com/api/webhooks)/([\w/-]+)"),
    re.compile(r"PRIVATE KEY-----(?=(?:\s|\\+n)*+[A-Za-z0-9+/]{16})([A-Za-z0-9+/=\s\\]++)"),
    re.compile(
        r"(?<![\w-])((?:hf|gh[pousr]|gsk|npm|r8|[sr]k_live)_[A-Za-z0-9]{16,}|A[KS]IA[A-Z0-9]{16}"
        r"|(?:sk-|glpat-|github_pat_|wandb_v1_|xox[abprs]-|nvapi-|pypi-Ag|AIza|ya29\.)[\w-]{16,}|eyJ[\w.=-]{30,})"
    ),
)
_LONG_WORD = re.compile(r"(?<![\w/@.+-])[A-Za-z0-9_+-]{20,}+(?![\w/.=])")
_NAME_PIECE = re.compile(r"[A-Z]?[a-z]{0,12}(?:\d{1,6}[A-Za-z]?)?")
_HEXADECIMAL = re.compile(r"[0-9a-f]{32,}")
_BEFORE_DIGEST = re.compile(r"(?:checkout|commit|digest|hash|id|md5|name|ref|rev|revision|sha\d*|sum)\W+$", re.I)


def find_keys(text: str, kind: TextKind) -> Iterator[KeySpan]:
    """Yield the start and end of each key in a text; they are in no order, and may overlap."""
    yield from _find_named(text, kind)
    yield from _find_announced(text)
    for form in _FORMS:
        yield from (match.span(1) for match in form.finditer(text))
    if kind is TextKind.COMMAND:
        yield from _find_generated(text)


def merge_spans(spans: Iterable[KeySpan]) -> list[KeySpan]:
    """Return spans in their order, with one for all that overlap."""
    merged: list[KeySpan] = []
    for start, end in sorted(spans):
        if merged and start < merged[-1][1]:
            start, earlier_end = merged.pop()
            end = max(end, earlier_end)
        merged.append((start, end))
    return merged


def _find_named(text: str, kind: TextKind) -> Iterator[KeySpan]:
    position = 0
    while name := _NAME.search(text, position):
        position = name.end()
        separator = _AFTER_NAME.match(text, position)
        if separator is None and name[0].startswith("-"):
            separator = _AFTER_FLAG.match(text, position)
        if separator is None or not names_key(name[0]):
            continue
        if kind is TextKind.SOURCE and not (
            _OPENING.match(text, separator.end()) or _before(name).endswith(("?", "&"))
        ):
            continue
        start, position = _find_value(text, separator.end(), _choose_extent(name, separator[0]))
        if _is_key(name[0], text[start:position], kind):
            yield start, position


def _choose_extent(name: re.Match[str], separator: str) -> re.Pattern[str]:
    """Return the pattern of a name's value, if that has no quotes."""
    before = _before(name)
    begins_word = before.endswith(WORD_END) and not _BEFORE_PROGRAM.search(before)
    if begins_word and separator == "=":
        return _REST_OF_WORD
    is_header_or_yaml = ":" in separator and before.rstrip(" ").endswith((WORD_END, "\n", "'", '"'))
    is_quoted_flag = separator == "=" and name[0].startswith("-") and before.endswith(("'", '"'))
    return _REST_OF_LINE if is_header_or_yaml or is_quoted_flag else _BARE


def _find_value(text: str, start: int, extent: re.Pattern[str]) -> KeySpan:
    """Return the value at ``start`` without its quotes. That of a table is empty: its fields have their own names."""
    if _TABLE.match(text, start):
        return start, start
    if text[start - 1] == WORD_END:
        extent = _REST_OF_WORD
    elif quote := _OPENING.match(text, start):
        start = quote.end()
        extent = _IN_QUOTES.get(quote[0]) or re.compile(rf"(?:(?!{re.escape(quote[0])})[^\0])*+")
    elif extent is not _REST_OF_WORD and text.startswith(("[", "("), start):
        start += 1
        extent = _IN_BRACKETS
    if scheme := _SCHEME.match(text, start):
        start = scheme.end()
    value = extent.match(text, start)
    assert value is not None  # each extent may be empty
    return value.span()


def _is_key(name: str, value: str, kind: TextKind) -> bool:
    if name.lstrip("-") == "key" and _FIELD.fullmatch(value):  # of a dict, as in key="loss"
        return False
    if may_name_dict_key(name) and _TENSOR_NAME.fullmatch(value):
        return False
    if kind is not TextKind.COMMAND and _NUMBER.fullmatch(value):
        return False
    return not _NO_KEY.fullmatch(value)


def _find_announced(text: str) -> Iterator[KeySpan]:
    """Yield the keys after ``Bearer``, and after the short flags of programs in which those mean nothing else."""
    position = 0
    while announcement := _BEFORE_KEY.search(text, position):
        if announcement[0].startswith("Bearer") and _OPENING.match(text, announcement.end()):  # "Bearer " + token
            position = announcement.end()
            continue
        start, position = _find_value(text, announcement.end(), _BARE)
        if not _NO_KEY.fullmatch(text, start, position):
            yield start, position


def _find_generated(text: str) -> Iterator[KeySpan]:
    for word in _LONG_WORD.finditer(text):
        if (_HEXADECIMAL.fullmatch(word[0]) or is_random(word[0])) and not _BEFORE_DIGEST.search(_before(word)):
            yield word.span()


def _before(match: re.Match[str]) -> str:
    return match.string[max(0, match.start() - CONTEXT_MAX) : match.start()]


def is_random(word: str) -> bool:
    """Return whether a word mixes digits, small and capital letters as a generated token does."""
    kinds = [(letter.isdigit(), letter.isupper()) for letter in word if letter.isalnum()]
    changes = sum(a != b for a, b in pairwise(kinds))
    return len(set(kinds)) == 3 and changes >= RANDOM_CHANGES_MIN * len(word) and not _is_run_name(word)


def _is_run_name(word: str) -> bool:
    """Return whether a word joins names and numbers, as ``gpt2_124M_H30_lr6e-4`` does."""
    pieces = re.split("[_-]", word)
    named_length = sum(len(piece) for piece in pieces if _NAME_PIECE.fullmatch(piece))
    return named_length >= NAME_SHARE_MIN * sum(map(len, pieces))
