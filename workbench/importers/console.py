"""Fields of a line that a trainer printed to its console."""

import re
from typing import Any

from workbench.importers.numbers import UNIT_WORDS_S, keep_if_ambiguous, parse_cell, parse_number
from workbench.utils.decimals import scale_decimal

_GROUPED = r"\d{1,3}(?:,\d{3})+(?!\d|,\d)"
_DECIMAL_COMMA = r"\d+,\d+(?![\d.]|,\d)"
_DIGITS = rf"[-+]?(?:(?:{_GROUPED}|{_DECIMAL_COMMA}|\d+)(?:\.\d*)?(?:[eE][-+]?\d+)?|(?:nan|inf)\b)"
_LONG_UNIT = r"(?:[un]s|secs?|seconds?|mins?|minutes?|h|hours?)"
_UNIT = rf"(?: ?m?s|{_LONG_UNIT}| {_LONG_UNIT}(?! ?[a-z])|(?-i:[kKMBG]))\b(?![:=])"
"""Unit or size after a number. The ``min`` of ``2.5 min loss: 2.1`` is none."""
_NUMBER = rf"({_DIGITS})({_UNIT})?"
_SIZES = {"k": 10**3, "K": 10**3, "M": 10**6, "B": 10**9, "G": 10**9}
_TIME = re.compile(r"\d{4}-\d\d-\d\d[ T]\d\d:\d\d:\d\d(?:[.,]\d{1,9})?(?:Z|[+-]\d\d:?\d\d)?")
_RANK = re.compile(r"\brank[ _=:]*(\d+)\b", re.IGNORECASE)
_COUNTER = re.compile(
    r"\b(global step|iteration|iter|step)\s+(\d{1,3}(?:,\d{3})+(?!\d)|\d+)(?=\s*[/|,:\s])", re.IGNORECASE
)
_PAIR = re.compile(rf"([A-Za-z][\w./]*(?:[ ][\w./()%]+){{0,5}})\s*[:=]\s*{_NUMBER}", re.IGNORECASE)
_USUAL_PAIR = re.compile(
    r"(?<![A-Za-z] )(?<![\w./-])((?:(?:train|training|val|valid|validation|eval|test)[ _/])?loss|time|dt|iter_dt)"
    rf"(?:\s*[:=]\s*|\s+){_NUMBER}",
    re.IGNORECASE,
)
"""Names that are understood without a colon, and right after another number."""
_VALIDATION = re.compile(
    r"\b(?:val|valid|validate|validation|eval|evaluation)\]?:? (?:loss at )?(?:step|iter\w*)[\s:=]+(\d+)", re.IGNORECASE
)
_TRIPLE = re.compile(rf"^(\d+) (train|val) {_NUMBER}", re.IGNORECASE | re.MULTILINE)
"""A whole line of build-nanogpt's ``log.txt``: step, split and loss."""
_BARE_VALIDATION = re.compile(rf"(?:val|valid|validation|eval)[ _]loss:?\s+{_NUMBER}", re.IGNORECASE)
AFTER_LAST_STEP = "val loss after the last step"
"""Field for a validation loss that stands alone on its line, without the number of a step."""
_DICT_KEY = re.compile(r"'([\w/.]+)': '?")
_NAME_OF_TIME = re.compile(r"time|took|duration|elapsed|dt$")
_COLOUR = re.compile(r"\x1b\[[0-9;]*m")


def has_fields(text: str) -> bool:
    """Return whether a text holds a name with a number."""
    return bool(_PAIR.search(_COLOUR.sub("", text)) or _COUNTER.search(text) or _TRIPLE.search(text))


def fields_of(line: str) -> dict[str, Any]:
    """Return the numbers of a line by name, with its ``time`` and ``rank``; one with a unit also under that unit.

    >>> fields_of("iter 7: loss 3.9, dt 250ms")
    {'iter': 7, 'loss': 3.9, 'dt': 250, 'dt (ms)': 250, 'step': 7}
    """
    line = _DICT_KEY.sub(r"\1: ", _COLOUR.sub("", line))
    if triple := _TRIPLE.fullmatch(line.strip()):
        return {"step": int(triple[1]), f"{triple[2].lower()} loss": _number(triple[3])}
    if bare := _BARE_VALIDATION.fullmatch(line.strip()):
        return {AFTER_LAST_STEP: _number(bare[1])}
    pairs = [*_USUAL_PAIR.findall(line), *_PAIR.findall(line)]
    if len({value for name, value, _ in pairs if name.lower() == "step"}) > 1:
        return {}  # steps of several replicas, as in torchft's quorums
    row: dict[str, Any] = {name.lower(): _number(value) for name, value in _COUNTER.findall(line)}
    for name, value, unit in pairs:
        row |= _read_pair(name.lower(), value, unit.strip())
    for name in ("iter", "iteration"):  # nanoGPT trains by iter, and evaluates by step
        if name in row:
            row.setdefault("step", row[name])
    if validation := _VALIDATION.search(line):
        row["step"] = int(validation[1])
        for name in ("loss", "lm loss value"):
            if name in row:
                row["val loss"] = row.pop(name)
    if row.keys() <= {"step", "iter", "iteration"} and not _TIME.search(line):
        return {}  # a message or source code that mentions a step
    if time := _TIME.search(line):
        row["time"] = time[0]
    if rank := _RANK.search(line):
        row["rank"] = int(rank[1])
    return row


def _read_pair(name: str, text: str, unit: str) -> dict[str, Any]:
    """Return the fields of one name with its number; times in another unit than ms become seconds."""
    number = _number(text)
    if not unit:
        return {name: number}
    if isinstance(number, str):
        number = parse_number(number)[","]
    if unit in _SIZES:
        return {name: float(scale_decimal(str(number), _SIZES[unit]))}
    if unit.lower() == "ms":
        return {name: number, f"{name} (ms)": number}
    if unit.lower() == "s":
        return {name: number, f"{name} (s)": number}
    if not _NAME_OF_TIME.search(name):  # as in "loss 2.5 min 2.1"
        return {name: number}
    number_s = number * UNIT_WORDS_S[unit.lower()]
    return {name: number_s, f"{name} (s)": number_s}


def _number(text: str) -> float | str:
    """Return a number; one with a decimal comma stays text, from which its field learns the spelling."""
    if "," not in text:
        return parse_cell(text)
    readings = parse_number(text)
    if not readings:  # a list, such as 1,2.5
        return parse_cell(text.partition(",")[0])
    return keep_if_ambiguous(readings["."], text) if "." in readings else text
