"""Paths and pieces of Markdown that all reference pages use."""

import inspect
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from workbench.config.completion import drop_offered_keywords
from workbench.utils.signatures import read_signature

DOCS = Path(__file__).parents[2]
DEMO = DOCS.parent / "data" / "demo-tape"
MADE = "This page is generated from the code by `make reference`."
DEFAULT_MAX = 40
"""Letters of a default value that are shown; a longer one is ``...``."""
CELL_WORDS_MAX = 30
"""Words of a meaning that a glossary shows whole in its cell."""


def _unwrap(text: str) -> str:
    return " ".join(text.split()).replace("``", "`")


def inline(text: str) -> str:
    """Return the text of a docstring or comment on one line, with Markdown's code marks, fit for a table's cell."""
    return _unwrap(text).replace("|", "\\|")


def sentence(thing: Any) -> str:
    """Return the first paragraph of a docstring on one line."""
    return inline((inspect.getdoc(thing) or "").split("\n\n")[0])


def listed(names: Iterable[object]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table after an empty line."""
    head, *body = (f"| {' | '.join(cells)} |" for cells in (columns, *rows))
    return "\n".join(["", head, "|---" * len(columns) + "|", *body])


def bullets(entries: Iterable[tuple[str, str]]) -> str:
    """Return a list of terms with their texts, after an empty line. A text keeps its paragraphs."""
    lines = [""]
    for term, text in entries:
        paragraphs = [_unwrap(paragraph) for paragraph in text.strip().split("\n\n")]
        lines.append(f"- {term}: " + "\n\n  ".join(paragraphs))
    return "\n".join(lines)


def code_list(meanings: Mapping[str, str]) -> str:
    """Return a list of codes with their meanings, for those that take several sentences to explain."""
    return bullets((f"`{code}`", meaning) for code, meaning in meanings.items())


def glossary(column: str, meanings: Mapping[str, str]) -> str:
    """Return a table of names and their meanings; a key may hold several names, as in ``low, high``.

    A long meaning has its first sentence in the table, and the rest in a note below it.
    """
    rows = []
    notes = []
    for names, meaning in meanings.items():
        term = listed(names.split(", "))
        summary, *rest = re.split(r"(?<=\.)\s+", meaning.strip(), maxsplit=1)
        if rest and len(meaning.split()) > CELL_WORDS_MAX:
            rows.append((term, f"{inline(summary)} See below."))
            notes.append((term, rest[0]))
        else:
            rows.append((term, inline(meaning)))
    text = table((column, "meaning"), rows)
    if notes:
        text += "\n" + bullets(notes)
    return text


def signature(function: Callable[..., Any], *, method: bool = False) -> str:
    """Return the parameters of a function with their defaults, without types."""
    original = drop_offered_keywords(read_signature(function))
    kept = [parameter.replace(annotation=parameter.empty) for parameter in original.parameters.values()][method:]
    kept = [
        parameter.replace(default=...) if len(repr(parameter.default)) > DEFAULT_MAX else parameter
        for parameter in kept
    ]
    return str(original.replace(parameters=kept, return_annotation=inspect.Signature.empty))
