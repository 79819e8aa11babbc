"""Fields of a line that a trainer printed to its console.

This module finds where a value begins and ends. `workbench.importers.numbers` reads it, as it reads a table's cell.
"""

import math
import re
from collections.abc import Iterator
from typing import Any

from workbench.importers.notation import COMMA, POINT
from workbench.importers.numbers import (
    UNIT_WORDS_S,
    PrintedDuration,
    keep_if_ambiguous,
    parse_cell,
    parse_duration,
    parse_number,
)
from workbench.utils.decimals import scale_decimal

AFTER_LAST_STEP = "val loss after the last step"
"""Field for a validation loss that stands alone on its line, without the number of a step."""

_GROUPED = r"\d{1,3}(?:,\d{3})+(?!\d|,\d)"
_DECIMAL_COMMA = r"\d+,\d+(?![\d.]|,\d)"
_DIGITS = rf"[-+]?(?:(?:{_GROUPED}|{_DECIMAL_COMMA}|\d+)(?:\.\d*)?(?:[eE][-+]?\d+)?|(?:nan|inf)\b)"
_NUMBER = rf"(?P<digits>{_DIGITS})(?P<size>(?-i:[kKMBG])\b(?![:=]))?"
_SIZES = {"k": 10**3, "K": 10**3, "M": 10**6, "B": 10**9, "G": 10**9}

_TIME = re.compile(r"\d{4}-\d\d-\d\d[ T]\d\d:\d\d:\d\d(?:[.,]\d{1,9})?(?:Z|[+-]\d\d:?\d\d)?")
_RANK = re.compile(r"\brank[ _=:]*(\d{1,9})\b", re.IGNORECASE)
_EPOCH = re.compile(r"\bepoch \[?(\d{1,9})\b", re.IGNORECASE)
_COUNTER = re.compile(
    r"\b(global step|iteration|iter|step)\s+(\d{1,3}(?:,\d{3})+(?!\d)|\d+)(?=\s*[/|,:\s])", re.IGNORECASE
)
_PAIR = re.compile(
    rf"(?P<name>(?<![A-Za-z])[A-Za-z][\w./]{{0,160}}+(?:[ ][\w./()%]{{1,160}}+){{0,5}})\s*+[:=]\s*+{_NUMBER}",
    re.IGNORECASE,
)
"""A name of up to six words, and its number. Words are bounded, or each letter of a long one would read to its end."""
_USUAL_PAIR = re.compile(
    r"(?<![A-Za-z] )(?<![\w./-])"
    r"(?P<name>(?:(?:train|training|val|valid|validation|eval|test)[ _/])?loss|time|dt|iter_dt)"
    rf"(?:\s*[:=]\s*|\s+){_NUMBER}",
    re.IGNORECASE,
)
"""Names that are understood without a colon, and right after another number."""
_VALIDATION = re.compile(
    r"\b(?:val|valid|validate|validation|eval|evaluation)\]?:? (?:loss at )?(?:step|iter\w*)[\s:=]+(\d+)", re.IGNORECASE
)
_MAXTEXT_STEP = "completed step"
_MAXTEXT_PROFILED_STEP = "completed profiler activation/deactivation step"
_MAXTEXT_VALIDATION = re.compile(r"\beval (?:metrics after step:|after train step) (\d+)")
_TRIPLE = re.compile(rf"^(?P<step>\d+) (?P<split>train|val) {_NUMBER}", re.IGNORECASE | re.MULTILINE)
"""A whole line of build-nanogpt's ``log.txt``: step, split and loss."""
_BARE_VALIDATION = re.compile(rf"(?:val|valid|validation|eval)[ _]loss:?\s+{_NUMBER}", re.IGNORECASE)
_DICT_KEY = re.compile(r"'([\w/.]+)': '?")
_COLOUR = re.compile(r"\x1b\[[0-9;]*m")

_SPACE = "[ \N{NO-BREAK SPACE}\N{NARROW NO-BREAK SPACE}]"
_NAME_OF_TIME = re.compile(r"time(?!step)|timing|took|duration|elapsed|seconds|dt$")
_CLOCK = re.compile(r"(?:\d+(?: days?,? |-))?\d+(?::\d+)+(?:[.,]\d+)?")
_TERM = re.compile(
    rf"(?P<separator>,? and |,?{_SPACE})?(?=[-+]?\d)(?>{_DIGITS})"
    rf"(?P<gap>{_SPACE})?(?P<unit>[^\W\d_]++)(?(gap)(?![\w:=]))",
    re.IGNORECASE,
)
"""A number and a word, which may be its unit. The ``h`` of ``2.5 h: 3`` or ``2.5 h1: 3`` is none."""
_BARE_TERM = re.compile(r"\d+| \d[\d.]*(?=\s*(?:[|,;]|$))")
"""The ``30`` of ``1h30`` or of ``1m 30``."""
_ATTACHED_WORD = re.compile(r"[^\W\d_]\w*")
_NEXT_NAME = re.compile(r" (?:[a-z]+(?=[/.-]\w)|(?!m?s\b)[a-z]+(?= [^|,;\s]))", re.IGNORECASE)
"""The word after the number in ``loss 2.5 ms/batch 12`` and in ``loss 2.5 min 2.1``."""
_MINIMUM = re.compile(r" min ([a-z]\w*)", re.IGNORECASE)
_LOOK_BACK = 1000  # characters in which a name is looked for again
_MILLISECONDS = re.compile(r"[\d.,e+-]+\s?ms", re.IGNORECASE)


def has_fields(text: str) -> bool:
    """Return whether a text holds a name with a number."""
    return bool(_PAIR.search(_COLOUR.sub("", text)) or _COUNTER.search(text) or _TRIPLE.search(text))


def parse_line(line: str) -> dict[str, Any]:
    """Return the numbers of a line by name, with its ``time`` and ``rank``.

    A duration is in seconds, and keeps its text. It has a second field, whose name ends in ``(ms)`` or ``(s)``.

    >>> parse_line("iter 7: loss 3.9, dt 1m 30s")
    {'iter': 7, 'loss': 3.9, 'dt': 90.0, 'dt (s)': 90.0, 'step': 7}
    """
    line = _COLOUR.sub("", line)
    line = _DICT_KEY.sub(r"\1: ", line)
    if triple := _TRIPLE.fullmatch(line.strip()):
        return {"step": int(triple["step"]), f"{triple['split'].lower()} loss": _parse_digits(triple["digits"])}
    if bare := _BARE_VALIDATION.fullmatch(line.strip()):
        return {AFTER_LAST_STEP: _parse_digits(bare["digits"])}

    pairs = [*_find_pairs(_USUAL_PAIR, line), *_find_pairs(_PAIR, line)]
    steps = {value for name, value in pairs if name == "step"}
    if len(steps) > 1:
        return {}  # steps of several replicas, as in torchft's quorums

    row: dict[str, Any] = {}
    for name, digits in _COUNTER.findall(line):
        row[name.lower()] = _parse_digits(digits)
    row.update(pairs)
    for name in ("iter", "iteration"):  # nanoGPT trains by iter, and evaluates by step
        if name in row:
            row.setdefault("step", row[name])
    if validation := _VALIDATION.search(line):
        row["step"] = int(validation[1])
        for name in ("loss", "lm loss value"):
            if name in row:
                row["val loss"] = row.pop(name)
    if _MAXTEXT_PROFILED_STEP in row:
        row[_MAXTEXT_STEP] = row.pop(_MAXTEXT_PROFILED_STEP)
    if "loss" in row and (validation := _MAXTEXT_VALIDATION.search(line)):
        row = {_MAXTEXT_STEP: int(validation[1]), "val loss": row["loss"]}

    if time := _TIME.search(line):
        row["time"] = time[0]
    if row.keys() <= {"step", "iter", "iteration"}:
        return {}  # a message or source code that mentions a step
    if "step" in row and (epoch := _EPOCH.search(line)):
        row.setdefault("epoch", int(epoch[1]))
    if (rank := find_rank(line)) is not None:
        row["rank"] = rank
    return row


def find_rank(line: str) -> int | None:
    rank = _RANK.search(line)
    return int(rank[1]) if rank else None


def _find_pairs(pattern: re.Pattern[str], line: str) -> Iterator[tuple[str, Any]]:
    """Yield the names, in lower case, and the values that a pattern finds in a line."""
    position = 0
    while pair := pattern.search(line, position):
        name = pair["name"].lower()
        duration = _find_duration(name, pair)
        if duration is None:
            yield name, _parse_amount(pair["digits"], pair["size"])
            position = pair.end()
        else:
            yield from _name_duration(name, duration).items()
            position = pair.start("digits") + len(duration)


def _find_duration(name: str, pair: re.Match[str]) -> str | None:
    """Return the whole text of a duration that begins with the number of a pair; None if that has no unit of time."""
    line = pair.string
    start, digits_end = pair.span("digits")
    is_time = _NAME_OF_TIME.search(name) is not None
    if pair["size"] and not is_time:
        return None
    clock = _CLOCK.match(line, start)
    if clock and (is_time or parse_duration(clock[0])):
        return clock[0]

    end, last_unit_s = _find_end_of_terms(line, start)
    if end == start:
        unknown_unit = _ATTACHED_WORD.match(line, digits_end)
        if is_time and unknown_unit:
            return line[start : unknown_unit.end()]
        return None

    next_name = _NEXT_NAME.match(line, digits_end)
    if next_name and next_name.end() == end and not is_time:
        return None
    minimum = _MINIMUM.match(line, digits_end)
    if minimum and minimum[1] in line[max(0, start - _LOOK_BACK) : start]:  # as in "loss: 2.5 time: 1.5 min loss: 2.1"
        return None
    if last_unit_s > 1 and (bare_term := _BARE_TERM.match(line, end)):
        end = bare_term.end()
    return line[start:end]


def _find_end_of_terms(line: str, start: int) -> tuple[int, float]:
    """Return the end of numbers with ever smaller units, such as ``1h 30m``, and the last unit [s].

    The end is ``start`` if the first number has no unit of time.
    """
    end = start
    last_unit_s = math.inf
    while term := _TERM.match(line, end):
        unit_s = UNIT_WORDS_S.get(term["unit"].lower(), math.inf)
        stands_apart = COMMA in (term["separator"] or "") or line.startswith("/", term.end())
        if unit_s >= last_unit_s or (last_unit_s <= 1 and stands_apart):  # as in "2s, 250ms/batch"
            break
        end = term.end()
        last_unit_s = unit_s
    return end, last_unit_s


def _name_duration(name: str, text: str) -> dict[str, Any]:
    """Return the fields of a duration. One that has no reading stays text, which is refused if its field is used."""
    readings_s = parse_duration(text)
    value: PrintedDuration | str = text
    if readings_s:
        value = PrintedDuration(next(iter(readings_s.values())))
        value.text = text

    if name == "time" and (":" in text or not readings_s):  # it may be the time of day
        return {name: value}
    if _MILLISECONDS.fullmatch(text):
        return {name: value, f"{name} (ms)": value}
    return {name: value, f"{name} (s)": value}


def _parse_amount(digits: str, size: str | None) -> float | str:
    """Return a number that may have a suffix of `_SIZES`, as ``12M`` has."""
    number = _parse_digits(digits)
    if size is None:
        return number
    if isinstance(number, str):
        number = parse_number(number)[COMMA]
    return float(scale_decimal(str(number), _SIZES[size]))


def _parse_digits(text: str) -> float | str:
    """Return a number; one with a decimal comma stays text, from which its field learns the spelling."""
    if COMMA not in text:
        return parse_cell(text)
    readings = parse_number(text)
    if not readings:  # a list, such as 1,2.5
        return parse_cell(text.partition(COMMA)[0])
    if POINT not in readings:
        return text
    return keep_if_ambiguous(readings[POINT], text)
