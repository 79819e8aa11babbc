"""Settings as typed by users: other spellings of keys and values, numbers with units, several settings in one text."""

from __future__ import annotations

import dataclasses
import difflib
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from workbench.config.data_paths import missing_paths
from workbench.config.declaration import Setting
from workbench.config.schema import RunConfig
from workbench.errors import ConfigError


def _declarations() -> Iterator[tuple[str, Setting]]:
    """Yield each stored key with its declaration."""
    for field in dataclasses.fields(RunConfig):
        if "setting" in field.metadata:
            yield field.name, field.metadata["setting"]
        elif "shared" in field.metadata:
            for member in dataclasses.fields(field.default_factory):  # type: ignore[arg-type]
                yield f"{field.name}.{member.name}", member.metadata["setting"]


_DECLARATIONS = dict(_declarations())

SLOT_KEYS = frozenset(key for key, setting in _DECLARATIONS.items() if setting.slot and "." not in key)
"""Settings that choose a part, which has options of its own."""

ALIASES: Mapping[str, tuple[str, ...]] = {
    key: names
    for key, setting in _DECLARATIONS.items()
    if (names := tuple(filter(None, (setting.name, *setting.aliases))))
}
"""Names of settings in the paper and in other trainers. Each also works with its key's group, as in ``inner.lr``."""

_KEY_OF_ALIAS = {
    spelling: key
    for key, aliases in ALIASES.items()
    for alias in aliases
    for spelling in (alias, f"{key.rpartition('.')[0]}_{alias}".lstrip("_"))
}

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
_QUOTED_OR_COMMENTED = re.compile(r"""'[^']*'|"[^"]*"|[^=]*\s#.*""")
_MESH = re.compile(r"((data|model)=\d+[,\s]*)+")
_FREE_TEXT = ("data.validation", "data.text_field", "data.eos_token")
"""Settings whose value may be any text, and names no file that could be looked for."""

_FACTORS = {"": 1, "k": 1_000, "K": 1_000, "M": 1_000_000}
_THOUSANDS = re.compile(r"[+-]?\d{1,3}(,\d{3})+")


def documented_key(key: str) -> str:
    """Return the documented spelling of a stored key; any other text is returned as it is.

    >>> [documented_key(key) for key in ("inner.rate", "snapshot_every", "quorum")]
    ['inner.learning_rate', 'checkpoint_every', 'quorum']
    """
    if key.startswith("outer_rate."):  # an option of its schedule
        return key.replace("outer_rate", documented_key("outer_rate"), 1)
    if key not in _DECLARATIONS or not _DECLARATIONS[key].name:
        return key
    group, dot, _ = key.rpartition(".")
    return group + dot + _DECLARATIONS[key].name


def documented_keys(keys: Iterable[str]) -> str:
    """Return stored keys as a list for a message, in their documented spelling."""
    return ", ".join(map(documented_key, keys))


_SLOT_OF_NAME = {documented_key(key): key for key, setting in _DECLARATIONS.items() if setting.slot and setting.name}
"""Stored keys of slots by their documented spelling, below which their options are typed: ``model.custom.width``."""


def known_key(name: str, keys: Collection[str]) -> str:
    """Return the key for a name, or the name itself if there is none; refuse one that may mean two keys.

    A name below a slot, such as ``outer.rate``, may be an option of the slot's part. It is kept until the part is
    known (`workbench.config.keys.resolve_options`).

    >>> known_key("Outer-Rate", ["outer_rate"]), known_key("lr", ["inner.rate"])
    ('outer_rate', 'inner.rate')
    >>> known_key("outer.rate", ["outer", "outer_rate"])
    'outer.rate'
    """
    if name in keys:
        return name
    plain = name.lower().replace("-", "_")
    if plain in SEVERAL_MEANINGS:
        raise ConfigError(f"{name} may mean {SEVERAL_MEANINGS[plain]}; type one of them", code="unknown_key", key=name)
    slot, _, option = name.rpartition(".")
    if slot in SLOT_KEYS:
        return name
    if slot in _SLOT_OF_NAME:
        return f"{_SLOT_OF_NAME[slot]}.{option}"
    flat = plain.replace(".", "_")
    for spelling in (plain, flat, plain.replace("_", ".", 1), _KEY_OF_ALIAS.get(flat, "")):
        if spelling in keys:
            return spelling
    return name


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
        while separator := _end_of_setting(rest, keys):
            yield rest[: separator.start()]
            rest = rest[separator.end() :]
        yield rest


def _end_of_setting(text: str, keys: Collection[str]) -> re.Match[str] | None:
    """Return the separator after the first setting of a text; None if the text is one setting."""
    candidates: list[re.Match[str] | None] = []
    for separator in _SEPARATOR.finditer(text):
        candidates.append(separator)
        key = known_key(separator["name"], keys)
        if key in keys or key.rpartition(".")[0] in keys:
            break
    else:
        candidates.append(None)
    for end in reversed(candidates[1:]):
        name, _, value = text[: end.start() if end else None].partition("=")
        if _is_one_value(known_key(name.strip(), keys), value.strip(), keys):
            return end
    return candidates[0]


def _is_one_value(key: str, value: str, keys: Collection[str]) -> bool:
    """Return whether a value in which ``NAME=`` occurs is meant as it stands."""
    if _QUOTED_OR_COMMENTED.fullmatch(value):
        return True
    if key == "inner.mesh":
        return bool(_MESH.fullmatch(value))
    if key in _FREE_TEXT:
        return not any(nearest(separator["name"], keys) for separator in _SEPARATOR.finditer(value))
    file = re.sub(r"(?<=\.py):\w+(\(.*\))?$", "", value)
    return not missing_paths(file)


def word_of(text: str, choices: Sequence[str]) -> str:
    """Return the choice that matches a text except for case, quotes and hyphens, or the text itself."""
    text = unquoted(text)
    if text in choices:
        return text
    plain = re.sub(r"\s+#.*", "", text).strip().lower().replace("-", "_")
    if WORD_ALIASES.get(plain) in choices and plain not in choices:
        return WORD_ALIASES[plain]
    return next((choice for choice in choices if choice.lower().replace("-", "_") == plain), text)


def nearest(word: str, words: Iterable[str]) -> str:
    """Return a hint at the word that resembles a wrong one, for its error; empty if none does."""
    near = difflib.get_close_matches(word, list(words), 1)
    return f"; nearest: {near[0]}" if near else ""


def unquoted(text: str) -> str:
    """Return a text without the pair of quotes around it, if any."""
    return text[1:-1] if len(text) >= 2 and text[0] == text[-1] and text[0] in "\"'" else text


def unquoted_numbers(value: Any) -> Any:
    """Return a value with each text that spells a number as that number, also inside lists and tables.

    >>> unquoted_numbers({"seeds": ["2", "1k"], "margin": "0.01", "budget": "time"})
    {'seeds': [2, 1000], 'margin': 0.01, 'budget': 'time'}
    """
    if isinstance(value, Mapping):
        return {key: unquoted_numbers(item) for key, item in value.items()}
    if type(value) in (list, tuple):
        return type(value)(map(unquoted_numbers, value))
    if isinstance(value, str) and value.count(",") == 1 and _THOUSANDS.fullmatch(value.strip()):
        return value  # "1,500" may mean 1.5 or 1500
    if isinstance(value, str) and re.search(r"\d", value):  # "nan" is a kind of fault
        for kind in (int, float):
            with suppress(ValueError, OverflowError):
                return number_of("", value, kind)
    return value


def number_of(key: str, text: str, kind: type) -> float | int:
    """Return the number (``int`` or ``float``) in a text for a setting; a duration accepts units of time.

    It raises `ValueError` for other texts, and `ConfigError` for one that may mean two numbers.

    >>> number_of("rounds", "1k", int), number_of("rounds", "1e3", int), number_of("grace_s", "200ms", float)
    (1000, 1000, 0.2)
    """
    text = re.sub(r"\s+#.*", "", unquoted(text)).strip()
    if kind is int:
        try:
            return int(text)
        except ValueError:
            digits = text.replace(",", "") if _THOUSANDS.fullmatch(text) else text
            match = re.fullmatch(r"(.*?)\s*([kKM]?)", digits)
            number = float(match[1]) * _FACTORS[match[2]] if match else float(text)
            if not number.is_integer():
                raise
            return int(number)
    if _THOUSANDS.fullmatch(text):
        point = text.replace(",", ".", 1)
        whole = text.replace(",", "")
        line = f"{documented_key(key)} = {text!r} may mean {float(point):g} or {whole}; type it without a comma"
        raise ConfigError(line, code="wrong_type", key=key)
    if re.fullmatch(r"[1-9]\d{0,2},\d{3}\s*ms", text):
        line = f"{documented_key(key)} = {text!r} has a comma, which may separate decimals or thousands; leave it out"
        raise ConfigError(line, code="wrong_type", key=key)
    text = re.sub(r"^([+-]?\d+),(\d+)", r"\1.\2", text)
    try:
        return float(text)
    except ValueError:
        if not is_in_seconds(key):
            raise
        return seconds_of(text)


def is_in_seconds(key: str) -> bool:
    return key.endswith(("_s", ".seconds"))


SECONDS = {
    "ns": 1e-9,
    **dict.fromkeys(("us", "µs"), 1e-6),
    "ms": 1e-3,
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1.0),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60.0),
    **dict.fromkeys(("h", "hour", "hours"), 3600.0),
    **dict.fromkeys(("d", "day", "days"), 86400.0),
}
"""Seconds in a unit of time."""


def seconds_of(text: str) -> float:
    """Return the seconds in a length of time such as ``40``, ``40s``, ``200 ms`` or ``1h``; else raise `ValueError`.

    >>> seconds_of("200ms"), seconds_of("1.5 h"), seconds_of("40")
    (0.2, 5400.0, 40.0)
    """
    match = re.fullmatch(r"\s*([+-]?[\d.]+(?:[eE][+-]?\d+)?)\s*([a-zµ]*)\s*", text)
    if match and match[2] in ("", *SECONDS):
        return float(match[1]) * (SECONDS[match[2]] if match[2] else 1.0)
    if re.fullmatch(r"\s*\d+,\d+\s*[a-zµ]*\s*", text):
        raise ValueError(f"{text!r} has a comma; type a decimal point, as in {text.strip().replace(',', '.')}")
    raise ValueError(f"{text!r} is not a length of time; type seconds, or a unit: 200ms, 40s, 5m, 1h")
