"""The module ``workbench/config/keywords.py``: the table of settings in the form that editors read."""

import subprocess
import sys
import textwrap
from collections.abc import Iterable, Iterator, Sequence

from docs.make.reference.markdown import DOCS
from workbench.config import PRESETS
from workbench.config.aliases import ALIASES, SEVERAL_MEANINGS, known_key
from workbench.config.keys import CHOICES, GROUPS, METHOD, SETTINGS, live_keys
from workbench.config.methods import METHODS
from workbench.config.stored_keys import stored_key
from workbench.config.typed_numbers import is_in_seconds
from workbench.config.typed_settings import TYPED
from workbench.replay.what_if.changes import ARITHMETIC_KEYS, SCHEDULE_KEYS, TWIN_KEYS

MODULE = DOCS.parent / "workbench" / "config" / "keywords.py"
DOCSTRING_WIDTH = 108

HEADER = '''"""Settings as typed keywords, for editors and kernels (see `workbench.config.completion`).

This file is generated from the declarations of the settings by ``make reference``.
"""

from collections.abc import Callable, Iterable, Sequence
from datetime import timedelta
from os import PathLike
from typing import Any, Literal, SupportsFloat, TypedDict

from workbench.config.completion import collect_keywords

type Duration = SupportsFloat | str | timedelta
"""Seconds, or a text with a unit, such as ``"200ms"``."""
type Part = str | Callable[..., Any] | tuple[Any, ...]
"""A name with options, a custom function, or several functions such as an optax optimiser."""
type Text = str | PathLike[str]
'''

WIDER_TYPES = {
    "preset": "PresetName | str",
    "rounds": "SupportsFloat | str | None",
    "until.tokens": "SupportsFloat | str",
    "outer_learning_rate": "SupportsFloat | Part",
    "model.custom": "Any",
    "model.frozen": "str | Sequence[str]",
    "data.custom": "Any",
    "data.path": "Text | Sequence[Text]",
    "data.validation": "Any",
    "script.command": "Sequence[Text]",
}
"""Types of the settings that accept more than their declaration says."""


def make_module() -> str:
    """Return the source of the module as it should be now."""
    what_if_keys = {*ARITHMETIC_KEYS, *SCHEDULE_KEYS, *TWIN_KEYS}
    kinds = [
        ("LiveKeywords", "collect_live_settings", "that can change during a run", live_keys()),
        ("WhatIfKeywords", "collect_what_if_settings", "that a what-if or an effect can change", what_if_keys),
        ("RunKeywords", "collect_run_settings", "of a new run", TYPED),
    ]
    lines = [HEADER, f"type PresetName = {_literal(PRESETS)}"]
    keys_by_class: dict[str, list[str]] = {}
    for class_name, function_name, which, members in kinds:
        keys = [key for key in TYPED if key in members]
        bases = {name: base_keys for name, base_keys in keys_by_class.items() if set(base_keys) <= set(keys)}
        keys_by_class[class_name] = keys
        lines += _typed_dict(class_name, f"Settings {which}.", keys, bases)
        lines += _collector(function_name, keys)

    command = [sys.executable, "-m", "ruff", "format", "--stdin-filename", str(MODULE)]
    return subprocess.run(command, input="\n".join(lines), capture_output=True, encoding="utf-8", check=True).stdout


def keyword_of(key: str) -> str:
    """Return a key as a keyword: ``inner_learning_rate`` for ``inner.learning_rate``."""
    return key.replace(".", "_")


def _other_keywords(key: str) -> list[str]:
    """Return the stored key and the aliases of a setting as keywords; the paper's symbols also as capitals."""
    group = key.rpartition(".")[0]
    aliases = ALIASES.get(key, ())
    names = [stored_key(key).replace(".", "_"), *aliases]
    names += [alias.upper() for alias in aliases if len(alias) == 1]
    names += [f"{group}_{alias}" for alias in aliases if group]
    accepted = [name for name in names if name not in SEVERAL_MEANINGS and known_key(name, TYPED) == key]
    return [name for name in dict.fromkeys(accepted) if name != keyword_of(key)]


def _groups_of(keys: Sequence[str]) -> list[str]:
    return [group for group in GROUPS if any(key.startswith(f"{group}.") for key in keys)]


def _literal(words: Iterable[str]) -> str:
    return f"Literal[{', '.join(map(repr, words))}]"


def _type_of(key: str) -> str:
    """Return the hint of a setting. Beside its choices it has ``str``, which is the type of a loop's variable."""
    if key == METHOD:
        return f"{_literal(METHODS)} | str"
    if key in WIDER_TYPES:
        return WIDER_TYPES[key]

    setting = SETTINGS[key]
    types = [_literal(CHOICES[key])] if key in CHOICES else []
    if setting.slot:
        types.append("Part")
    elif setting.several:
        types.append("Iterable[SupportsFloat] | str")
    elif key == "grace" or is_in_seconds(key):
        types.append("Duration")
    elif key in CHOICES:
        types.append("str")
    else:
        types.append({int: "SupportsFloat", float: "SupportsFloat", bool: "bool", str: "Text"}[setting.kind])
    if setting.optional:
        types.append('Literal["none"] | None')
    return " | ".join(types)


def _typed_dict(name: str, docstring: str, all_keys: Sequence[str], bases: dict[str, list[str]]) -> Iterator[str]:
    """Yield a class with those of ``all_keys`` that it does not inherit; ``bases`` has each base's keys."""
    inherited = [key for base_keys in bases.values() for key in base_keys]
    keys = [key for key in all_keys if key not in inherited]
    yield f'class {name}({", ".join(reversed(bases)) or "TypedDict"}, total=False):\n    """{docstring}"""\n'
    for key in keys:
        yield f"    {keyword_of(key)}: {_type_of(key)}"
        if key in SETTINGS:
            meaning = "\n    ".join(textwrap.wrap(SETTINGS[key].help, DOCSTRING_WIDTH))
            yield f'    """{meaning}"""'
    yield "    # Whole groups"
    yield from (f"    {group}: Any" for group in _groups_of(keys) if group not in _groups_of(inherited))
    yield "    # Stored keys and aliases"
    for key in keys:
        yield from (f"    {keyword}: {_type_of(key)}" for keyword in _other_keywords(key))


def _collector(name: str, keys: Sequence[str]) -> Iterator[str]:
    keywords = ", ".join(f"{keyword}: Any = ..." for keyword in [*map(keyword_of, keys), *_groups_of(keys)])
    yield f"@collect_keywords\ndef {name}(*, {keywords}, **others: Any) -> Any:"
    yield '    """Return the given settings as a dict."""'
