"""Settings as a flat table of dotted keys, made from their declarations: names, types, ranges, values."""

import contextlib
import dataclasses
import datetime
import difflib
import json
import math
import numbers
import operator
import os
import re
import types
from collections.abc import Callable, Mapping
from typing import Any, get_type_hints

from workbench.config import examples, inner_optimizers, outer_schedule, registry
from workbench.config.aliases import (
    ALIASES,
    SLOT_KEYS,
    known_key,
    nearest,
    unquoted,
    word_of,
)
from workbench.config.custom_code.bare_models import refuse_bare_model
from workbench.config.data_paths import join_paths
from workbench.config.declaration import Setting, declared
from workbench.config.grace_window import GRACE, GRACE_S, is_grace_duration
from workbench.config.length import NO_LIMIT, is_limit
from workbench.config.schema import RunConfig
from workbench.config.stored_keys import stored_key
from workbench.config.typed_numbers import is_in_seconds, number_of, unquoted_numbers
from workbench.errors import ConfigError
from workbench.utils.keys.command_keys import replace_keys

METHOD = "method"
"""Name that a configuration accepts in addition to its keys; it sets several of them (`workbench.config.methods`)."""
COMMAND = "script.command"
"""The one setting that is a list of texts."""
ROUNDS = "rounds"
"""The one setting that users spell ``none`` while it holds a number, `NO_LIMIT`."""
CHOSEN_METHOD = "chosen_method"
"""The one field of `RunConfig` that is no setting, and its table in TOML."""

_TYPES = get_type_hints(RunConfig)
GROUPS: Mapping[str, Any] = types.MappingProxyType(
    {name: kind for name, kind in _TYPES.items() if dataclasses.is_dataclass(kind)}
)
"""Nested groups of keys, such as ``model``, with their dataclasses."""


def _collect_settings() -> dict[str, Setting]:
    settings = {}
    for field in dataclasses.fields(RunConfig):
        if group := GROUPS.get(field.name):
            annotations = get_type_hints(group)
            for member in dataclasses.fields(group):
                settings[f"{field.name}.{member.name}"] = declared(member, annotations[member.name], field)
        elif "setting" in field.metadata:
            settings[field.name] = declared(field, _TYPES[field.name])
    return settings


def _list_choices(setting: Setting) -> tuple[str, ...]:
    if setting.slot and not setting.choices:
        return tuple(registry.members(setting.slot))
    return setting.choices


SETTINGS: Mapping[str, Setting] = types.MappingProxyType(_collect_settings())
"""Declaration of every setting by its dotted key, in the order of the dataclasses."""

CHOICES: Mapping[str, tuple[str, ...]] = types.MappingProxyType(
    {key: words for key, setting in SETTINGS.items() if (words := _list_choices(setting))}
)
"""Allowed words of each key that has choices."""


def slot_of(key: str) -> str:
    """Return the key of the slot whose part has the option ``key``: ``merge`` for ``merge.trim``; else an empty one."""
    slot, _, _option = key.rpartition(".")
    if slot in SETTINGS and SETTINGS[slot].slot:
        return slot
    return ""


def resolve_options(values: Mapping[str, Any], present: Callable[[str], str]) -> dict[str, Any]:
    """Read ``outer.rate`` as ``outer_learning_rate``, and so on, unless the chosen part has an option of that name.

    The chosen part is that of ``values``, or else the ``present`` one of its slot.
    """
    resolved = dict(values)
    for name in filter(slot_of, values):
        slot = slot_of(name)
        key = known_key(name.replace(".", "_"), SETTINGS)
        if key in SETTINGS and name not in options_of(slot, values.get(slot) or present(slot)):
            resolved[key] = convert(key, resolved.pop(name))
    return resolved


def with_options(values: Mapping[str, Any], present: Callable[[str], str]) -> dict[str, Any]:
    """Move options of parts, such as ``merge.trim``, into the value of their slot, or into its ``present`` one."""
    merged = {key: value for key, value in values.items() if not slot_of(key)}
    for key in values.keys() - merged.keys():
        slot, _, option = key.rpartition(".")
        if _is_constant_rate(slot, merged.get(slot, present(slot))):
            raise ConfigError(
                f"{slot} is a number, so it has no option {option!r}; give it a schedule with one",
                code="unknown_key",
                key=key,
            )
        chosen = merged.get(slot) or present(slot)
        if not chosen:
            line = f"{slot} is not set, so it has no option {option!r}; give it a function with one"
            raise ConfigError(line, code="unknown_key", key=key)
        part = registry.read_part(chosen)
        merged[slot] = str(part.changed({option: values[key]}))
    return merged


def options_of(slot: str, value: str | float) -> dict[str, Any]:
    """Return the options of a slot's part by dotted key; a number in place of a schedule has none."""
    if _is_constant_rate(slot, value):
        return {}
    return {f"{slot}.{name}": option for name, option in registry.read_part(str(value)).options.items()}


def _is_constant_rate(key: str, value: Any) -> bool:
    """Return whether a value is meant as a number for the outer learning rate, whose slot may also hold a schedule."""
    return key == "outer_learning_rate" and not outer_schedule.is_schedule(value)


def live_keys(*classes: str) -> tuple[str, ...]:
    """Return the keys that may change during a run, of some classes (`Setting.live`) or of all."""
    return tuple(key for key, setting in SETTINGS.items() if setting.live and (not classes or setting.live in classes))


_LIVE_KEYS = live_keys()
_all_values = operator.attrgetter(*SETTINGS)


def value_of(config: Any, key: str) -> Any:
    return operator.attrgetter(key)(config)


def flatten(config: RunConfig) -> dict[str, Any]:
    """Return all values by dotted key, in the order of the dataclasses."""
    return dict(zip(SETTINGS, _all_values(config), strict=True))


def as_typed(key: str, value: Any) -> Any:
    """Return the value of a setting as a user types and reads it: ``rounds`` that are no limit as ``none``.

    >>> as_typed("rounds", NO_LIMIT), as_typed("rounds", 60)
    ('none', 60)
    """
    is_unlimited = key == ROUNDS and isinstance(value, numbers.Integral) and not is_limit(int(value))
    return "none" if is_unlimited else value


def all_as_typed(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return `as_typed` of some values by dotted key."""
    return {key: as_typed(key, value) for key, value in values.items()}


def setting_of(key: str) -> Setting | None:
    """Return the declaration of a key, None for an option of a part; refuse an unknown one with the nearest names."""
    if key in SETTINGS or slot_of(key):
        return SETTINGS.get(key)
    if key == METHOD:
        raise ConfigError(
            "method stands for several settings, which hold for a whole run; train another run with it", key=key
        )
    group, _, _name = key.partition(".")
    keys_in_group = ", ".join(known for known in SETTINGS if known.startswith(f"{group}."))
    if key in GROUPS:
        raise ConfigError(f"{key} is a group of keys, not a key; allowed: {keys_in_group}", code="unknown_key", key=key)

    line = f"unknown key {key!r}"
    if similar_keys := _find_similar_keys(key):
        line += f"; nearest: {', '.join(similar_keys)}"
    slot, _, option = key.partition("_")
    if slot in SLOT_KEYS and option:
        line += f"; an option of {slot} has a dot, as in {f'{slot}.{option}'!r}"
    if group in GROUPS:
        line += f"; allowed: {keys_in_group}"
    else:
        line += "; all keys: workbench train --keys"
    raise ConfigError(line, code="unknown_key", key=key)


def _find_similar_keys(key: str) -> list[str]:
    """Return up to three keys of which a spelling resembles ``key``, as a whole or by its last word."""
    key = key.lower()
    keys_by_spelling = {
        spelling: known for known in SETTINGS for spelling in (stored_key(known), known, *ALIASES.get(known, ()))
    }
    last_word = key.split(".")[-1]
    spellings = [spelling for spelling in keys_by_spelling if spelling.split(".")[-1] == last_word]
    spellings += difflib.get_close_matches(key, keys_by_spelling)
    return list(dict.fromkeys(keys_by_spelling[spelling] for spelling in spellings))[:3]


WORDS: Mapping[type, str] = types.MappingProxyType(
    {int: "a whole number", float: "a number", bool: "true or false", str: "text"}
)
"""Names of types in messages."""

NUMBERS: Mapping[type, type] = types.MappingProxyType({int: numbers.Integral, float: numbers.Real})
"""Accepted types of numbers, which include numpy's scalars."""

INT_MAX = 2**63 - 1
"""Largest whole number in a tape or a message."""
SHOWN_MAX = 60
"""Most characters of a value in a message."""
_TRUTH_VALUES = {"true": True, "false": False}


def quote_value(value: Any) -> str:
    """Return a value for a message; a long one is shortened.

    >>> quote_value("soon"), quote_value(10**5000)
    ("'soon'", 'a whole number of more digits than can be written')
    """
    try:
        text = repr(_as_python(value))
    except ValueError:  # Python converts only a few thousand digits
        return "a whole number of more digits than can be written"
    if len(text) > SHOWN_MAX:
        return f"{text[:SHOWN_MAX]}… ({len(text):,} characters)"
    return text


def _as_python(value: Any) -> Any:
    """Return a scalar or a vector of numpy, JAX or xarray as a Python value or a list; all else as it is."""
    ndim = getattr(value, "ndim", None)
    if ndim == 0 and str(getattr(value, "dtype", "")).startswith("timedelta64"):
        value = value.astype("timedelta64[us]")  # in nanoseconds, ``item`` would return a bare number
    if ndim == 0 and hasattr(value, "item"):
        return value.item()
    if ndim == 1:
        return [_as_python(element) for element in value]
    return value


def span(key: str) -> str:
    """Return the range of a number, "" for other keys."""
    setting = SETTINGS.get(key)
    if setting is None or not math.isfinite(setting.low):
        return ""
    if key == ROUNDS:
        return f"{setting.low} or more, or none"
    return f"{_write_limit(setting.low)} to {_write_limit(setting.high)}"


def _write_limit(limit: float) -> str:
    if isinstance(limit, int):
        return str(limit)
    return f"{limit:g}"


def allowed(key: str) -> str:
    """Return the allowed values of a key in words.

    >>> allowed("grace"), allowed("overlap"), allowed("lead"), allowed("guard_cosine")
    ('none, fixed, adaptive, all', '0 to 1000000', '0 to 1000000000, or none', 'true or false')
    """
    if key == COMMAND:
        return "a list of words"
    words = ", ".join(CHOICES.get(key, ())) or span(key) or WORDS[SETTINGS[key].kind]
    if SETTINGS[key].optional:
        words += ", or none"
    return words


def convert(key: str, value: Any) -> Any:
    """Return a value in the type of its key; refuse one that the key cannot have beside any others."""
    setting = setting_of(key)
    if setting is None:
        return value
    is_default = type(value) is type(setting.default) and value == setting.default
    if is_default and not setting.slot:  # most of the values of every configuration
        return value
    if key == COMMAND:
        return _convert_command(value)
    if key == ROUNDS and (value is None or (isinstance(value, str) and value.strip().lower() == "none")):
        return NO_LIMIT

    if isinstance(value, os.PathLike):
        value = os.fspath(value)
    if isinstance(value, list | tuple):
        if key == "data.path" and all(isinstance(path, str | os.PathLike) for path in value):
            value = join_paths(value)
        elif key == "model.frozen" and all(isinstance(glob, str) for glob in value):
            value = ",".join(value)
    if key == "model.custom":
        refuse_bare_model(value)
    if key == "data.custom" and examples.is_examples(value):
        return examples.complete(value)
    if key == examples.SPLIT_KEY:
        return _convert_validation(value)

    value = _as_python(value)
    if isinstance(value, datetime.timedelta) and is_in_seconds(key):
        value = value.total_seconds()
    if key == "outer_learning_rate":
        if outer_schedule.is_schedule(value):
            return outer_schedule.complete(value)
    elif setting.slot and (callable(value) or isinstance(value, str | tuple) or registry.is_optimizer(value)):
        if key in (inner_optimizers.OPTIMIZER, "inner.lr_schedule"):
            return inner_optimizers.complete(key, setting.choices, value)
        return registry.complete(setting.slot, key, value)
    return _convert_plain_value(key, setting, value)


def _convert_plain_value(key: str, setting: Setting, value: Any) -> Any:
    """Return a number, a truth value, a word or a list of numbers in the type of its key; it may be given as text."""
    if isinstance(value, str) and (setting.kind is not str or key in CHOICES):
        value = _read_text(key, setting, value.strip())
    if value is None and setting.optional:
        return None
    if not setting.several:
        return _check_value(key, setting, value)
    if not isinstance(value, list | tuple):
        raise _make_value_error(key, value, "is not a list; allowed: a list of numbers")
    return tuple(_check_value(key, setting, member) for member in unquoted_numbers(value))


def _make_value_error(key: str, value: Any, problem: str, code: str = "wrong_type") -> ConfigError:
    return ConfigError(f"{key} = {quote_value(value)} {problem}", code=code, key=key)


def expand_grace(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return values by key, with a duration as ``grace`` replaced by the two settings that it stands for.

    >>> expand_grace({"quorum": 2, "grace": "200ms"})
    {'quorum': 2, 'grace': 'fixed', 'grace_s': 0.2}
    """
    duration = _as_python(values.get(GRACE))
    if not is_grace_duration(GRACE, duration):
        return dict(values)

    try:
        window_s = convert(GRACE_S, duration)
    except ConfigError as error:
        problem = f"is no possible duration; allowed: {span(GRACE_S)} s, as in 0.2 or 200ms"
        raise _make_value_error(GRACE, duration, problem, error.code) from None
    if convert(GRACE_S, values.get(GRACE_S, window_s)) != window_s:
        problem = f"and grace_s = {quote_value(values[GRACE_S])} are two durations; give one"
        raise _make_value_error(GRACE, duration, problem, "conflict")
    return {**values, GRACE: "fixed", GRACE_S: window_s}


def require_live(key: str) -> None:
    """Raise `ConfigError`, with the allowed keys, unless ``key`` may change during a run."""
    if (slot_of(key) or key) in _LIVE_KEYS:
        return
    allowed = f"live settings: {', '.join(_LIVE_KEYS)}"
    if key not in SETTINGS:
        hint = nearest(str(key), _LIVE_KEYS)
        raise ConfigError(f"unknown key {quote_value(key)}{hint}; {allowed}", code="unknown_key", key=key)
    raise ConfigError(f"{key} cannot change while a run goes on; {allowed}", key=key)


def live_value(key: str, value: Any) -> Any:
    """Return ``value`` in the type of a live setting; raise `ConfigError` if no run could accept it."""
    require_live(key)
    return convert(key, value)


def _convert_validation(value: Any) -> str:
    """Return the value of ``data.validation`` for a glob, for examples, or for None."""
    if value is None:
        return ""
    if not isinstance(value, str):
        return examples.complete_split(value)
    registry.refuse_file_name(examples.SPLIT_KEY, value)
    return value


def _convert_command(value: Any) -> tuple[str, ...]:
    """Return the words of a command, given as a list or as the JSON text of one, with placeholders for its keys."""
    words = value
    if isinstance(value, str):
        with contextlib.suppress(ValueError, RecursionError):
            words = json.loads(value)
    if not isinstance(words, list | tuple) or not all(isinstance(word, str | os.PathLike) for word in words):
        raise _make_value_error(
            COMMAND,
            value,
            "is not a list of texts; type the command after --, as in -- python train.py; in Python: "
            'script=["python", "train.py"]',
        )
    command = tuple(map(os.fsdecode, words))
    if command[:1] == ("",) or re.search("[\0\ud800-\udfff]", "".join(command)):
        raise _make_value_error(COMMAND, value, "cannot be executed; allowed: a program and its arguments, in UTF-8")
    return replace_keys(command)


def _check_value(key: str, setting: Setting, value: Any) -> Any:
    """Return a single value in the type of its key; refuse another type, a number out of range and an unknown word."""
    kind = setting.kind
    if kind is int and isinstance(value, float) and value.is_integer():
        value = int(value)  # such as 1e3 in a file

    if kind in NUMBERS and isinstance(value, NUMBERS[kind]) and not isinstance(value, bool):
        with contextlib.suppress(OverflowError):  # a whole number beyond the range of floats
            number = kind(value)
            if setting.low <= number <= setting.high:
                return number
        problem = "is out of range"
        code = "out_of_range"
    elif kind not in NUMBERS and isinstance(value, kind):
        if key not in CHOICES or value in CHOICES[key]:
            return value
        problem = f"is unknown{nearest(str(value), CHOICES[key])}"
        code = "unknown_word"
    else:
        problem = f"is not {WORDS[kind]}"
        code = "wrong_type"
        if isinstance(value, list):
            problem += f" (to compare several values, sweep {{{key!r}: [...]}})"

    problem += f"; allowed: {allowed(key)}"
    if key == GRACE:
        problem += ", or a duration"
    raise _make_value_error(key, value, problem, code)


def split_values(text: str) -> list[str]:
    """Split several typed values at semicolons if there are any, and otherwise at the commas outside parentheses."""
    separator = r",(?![^()]*\))"
    if ";" in text:
        separator = ";"
    return [word.strip() for word in re.split(separator, text) if word.strip()]


def parse(key: str, text: str) -> Any:
    """Return the value in a text as typed in a shell or a form; the name of a part may still be that of a file."""
    setting = setting_of(key)
    text = text.strip()
    if setting is None:
        return _read_option(text)
    if setting.slot and not _is_constant_rate(key, text):
        return word_of(text, CHOICES.get(key, ()))
    if key == examples.SPLIT_KEY:
        return unquoted(text)
    if is_grace_duration(key, text):  # `expand_grace` makes two settings of it where they are applied
        return expand_grace({key: text})[GRACE_S]
    if key not in CHOICES:
        text = unquoted(text)
    return convert(key, text)


def _read_option(text: str) -> Any:
    """Return the number, truth value or string that a text spells."""
    for kind in (int, float):
        with contextlib.suppress(ValueError):
            return kind(text)
    return _TRUTH_VALUES.get(text.lower(), unquoted(text))


def _read_text(key: str, setting: Setting, text: str) -> Any:
    """Return what a text stands for; a text that stands for nothing is returned as it is, for its error."""
    if setting.optional and text.lower() == "none":
        return None
    if setting.several:
        members = map(str.strip, text.removeprefix("[").removesuffix("]").split(","))
        return [_read_scalar(key, setting.kind, member) for member in members if member]
    return _read_scalar(key, setting.kind, text)


def _read_scalar(key: str, kind: type, text: str) -> Any:
    if kind is str:
        return word_of(text, CHOICES[key])
    if kind is bool:
        return _TRUTH_VALUES.get(unquoted(text).lower(), text)
    try:
        return number_of(key, text, kind)
    except ConfigError:  # also a ValueError, but it says more
        raise
    except ValueError, OverflowError:
        return text
