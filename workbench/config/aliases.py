"""Settings as users type them: other spellings of keys and choices, and several settings in one text."""

import dataclasses
import difflib
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

from workbench.config.data_paths import missing_paths
from workbench.config.declaration import Setting
from workbench.config.schema import RunConfig
from workbench.config.stored_keys import STORED_KEYS, documented_key
from workbench.errors import ConfigError


def _iter_declarations(group: Any, prefix: str = "") -> Iterator[tuple[str, Setting]]:
    """Yield the key and the declaration of each setting in a dataclass, and in its nested groups."""
    for field in dataclasses.fields(group):
        key = prefix + field.name
        if "setting" in field.metadata:
            yield key, field.metadata["setting"]
        elif "shared" in field.metadata:
            yield from _iter_declarations(field.default_factory, f"{key}.")


_DECLARATIONS = dict(_iter_declarations(RunConfig))

SLOT_KEYS = frozenset(key for key, setting in _DECLARATIONS.items() if setting.slot and "." not in key)
"""Settings that choose a part, which has options of its own."""


ALIASES: Mapping[str, tuple[str, ...]] = {
    key: setting.aliases for key, setting in _DECLARATIONS.items() if setting.aliases
}
"""Names of settings in the paper and in other trainers. Each also works with its key's group, as in ``inner.lr``."""


def _iter_alias_spellings() -> Iterator[tuple[str, str]]:
    """Yield each alias with its key: alone, and after its group, as in ``inner_lr``. A stored key is one too."""
    for key, stored in STORED_KEYS.items():
        yield stored.replace(".", "_"), key
    for key, aliases in ALIASES.items():
        group, _, _ = key.rpartition(".")
        for alias in aliases:
            yield alias, key
            if group:
                yield f"{group}_{alias}", key


_KEY_OF_ALIAS = dict(_iter_alias_spellings())

WORD_ALIASES: Mapping[str, str] = {"images": "pictures", "packet_loss": "loss"}
"""Other names of choices and of fault kinds."""

SEVERAL_MEANINGS: Mapping[str, str] = {
    "custom": "model.custom or data.custom",
    "momentum": "outer_momentum (the syncer's) or inner.beta1 (the learners')",
    "steps": "rounds (merges of the whole run) or sync_interval (steps between two rounds of a fragment)",
}
"""Ambiguous names, with the keys that they may mean."""

_SEPARATOR = re.compile(r"\s*[,;\s]\s*(?=(?P<name>[A-Za-z_][\w.-]*)\s*=)(?![^()]*\))")
"""Separator of two settings; not within the parentheses around a part's options."""
_QUOTED = re.compile(r"""\A(['"])(.*)\1\Z""", re.DOTALL)
_QUOTED_OR_COMMENTED = re.compile(r"""'[^']*'|"[^"]*"|[^=]*\s#.*""")
_PART_IN_FILE = re.compile(r"(?<=\.py):\w+(\(.*\))?$")
"""The text after the file in ``FILE.py:NAME(OPTIONS)``."""
_MESH = re.compile(r"((data|model)=\d+[,\s]*)+")
_FREE_TEXT = ("data.validation", "data.text_field", "data.eos_token")
"""Settings whose value may be any text, and names no file that could be looked for."""


def known_key(name: str, keys: Collection[str]) -> str:
    """Return the key for a name, or the name itself if there is none; refuse one that may mean two keys.

    A name below a slot, such as ``outer.rate``, may be an option of the slot's part. It is kept until the part is
    known (`workbench.config.keys.resolve_options`).

    >>> known_key("Outer-Rate", ["outer_learning_rate"]), known_key("lr", ["inner.learning_rate"])
    ('outer_learning_rate', 'inner.learning_rate')
    >>> known_key("outer.rate", ["outer", "outer_learning_rate"])
    'outer.rate'
    """
    if name in keys:
        return name
    normalized = _normalize(name)
    if meanings := SEVERAL_MEANINGS.get(normalized):
        raise ConfigError(f"{name} may mean {meanings}; type one of them", code="unknown_key", key=name)

    slot, _, _option = name.rpartition(".")
    if slot in SLOT_KEYS:
        return name
    if documented_key(slot) != slot:  # an option below a stored key
        return documented_key(name)

    without_dots = normalized.replace(".", "_")
    with_group = normalized.replace("_", ".", 1)
    for spelling in (normalized, without_dots, with_group, _KEY_OF_ALIAS.get(without_dots, name)):
        if spelling in keys:
            return spelling
    return name


def _normalize(word: str) -> str:
    return word.lower().replace("-", "_")


def with_known_keys(values: Mapping[str, Any], keys: Collection[str]) -> dict[str, Any]:
    """Return values by `known_key`; refuse two names of one setting."""
    names: dict[str, str] = {}
    for name in values:
        key = known_key(str(name), keys)
        if names.setdefault(key, name) != name:
            raise ConfigError(f"{names[key]} and {name} are the same setting; give one", code="conflict", key=key)
    return {key: values[name] for key, name in names.items()}


def each_setting(texts: Iterable[str], keys: Collection[str]) -> Iterator[str]:
    """Yield every ``KEY=VALUE``, also from texts with several; a key may be an option of another key's value.

    An unknown name is yielded as a setting too, so that its error names it, unless it is part of the value before it.

    >>> list(each_setting(["quorum=3,grace=fixed", "virtual.slow=1,2"], ["quorum", "grace", "virtual.slow"]))
    ['quorum=3', 'grace=fixed', 'virtual.slow=1,2']
    >>> list(each_setting(["merge=trimmed merge.trim=0.1"], ["merge"]))
    ['merge=trimmed', 'merge.trim=0.1']
    >>> list(each_setting(["inner.mesh=data=2,model=2 qourum=2"], ["inner.mesh", "quorum"]))
    ['inner.mesh=data=2,model=2', 'qourum=2']
    """
    for text in texts:
        rest = text.strip()
        while separator := _find_end_of_setting(rest, keys):
            yield rest[: separator.start()]
            rest = rest[separator.end() :]
        yield rest


def _find_end_of_setting(text: str, keys: Collection[str]) -> re.Match[str] | None:
    """Return the separator after the first setting of a text; None if the text is one setting."""
    # The setting ends before the next known key at the latest, or else with the text.
    possible_ends: list[re.Match[str] | None] = []
    for separator in _SEPARATOR.finditer(text):
        possible_ends.append(separator)
        key = known_key(separator["name"], keys)
        slot, _, _ = key.rpartition(".")
        if key in keys or slot in keys:
            break
    else:
        possible_ends.append(None)

    first_end, *later_ends = possible_ends
    for end in reversed(later_ends):  # the longest value that makes sense
        setting = text[: end.start()] if end else text
        name, _, value = setting.partition("=")
        if _is_one_value(known_key(name.strip(), keys), value.strip(), keys):
            return end
    return first_end


def _is_one_value(key: str, value: str, keys: Collection[str]) -> bool:
    """Return whether a value in which ``NAME=`` occurs is meant as it stands."""
    if _QUOTED_OR_COMMENTED.fullmatch(value):
        return True
    if key in ("inner.mesh", "inner.meshes"):
        return bool(_MESH.fullmatch(value))
    if key in _FREE_TEXT:
        return not any(nearest(separator["name"], keys) for separator in _SEPARATOR.finditer(value))
    return not missing_paths(_PART_IN_FILE.sub("", value))


def word_of(text: str, choices: Sequence[str]) -> str:
    """Return the choice that matches a text except for case, quotes and hyphens, or the text itself."""
    text = unquoted(text)
    if text in choices:
        return text
    word = _normalize(strip_comment(text))
    for spelling in (word, WORD_ALIASES.get(word)):
        for choice in choices:
            if _normalize(choice) == spelling:
                return choice
    return text


def nearest(word: str, words: Iterable[str]) -> str:
    """Return a hint at the word that resembles a wrong one, for its error; empty if none does."""
    matches = difflib.get_close_matches(word, list(words), n=1)
    return f"; nearest: {matches[0]}" if matches else ""


def unquoted(text: str) -> str:
    """Return a text without the pair of quotes around it, if any."""
    return _QUOTED.sub(r"\2", text)


def strip_comment(text: str) -> str:
    """Return a value without the spaces around it, and without a ``# comment`` after it."""
    return re.sub(r"\s+#.*", "", text).strip()
