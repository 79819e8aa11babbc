"""Settings as a user types them, read into values of the right type under their keys."""

import os
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from workbench.config import examples
from workbench.config.aliases import each_setting, known_key, nearest, with_known_keys, word_of
from workbench.config.chosen_method import ChosenMethod
from workbench.config.custom_code.bare_models import is_model_declaration
from workbench.config.custom_code.named_files import named_code, names_code, refuse_named_code
from workbench.config.custom_code.variable_keys import refuse_keys
from workbench.config.data_paths import missing_paths
from workbench.config.grace_window import is_grace_duration
from workbench.config.groups import InnerConfig, ScriptConfig
from workbench.config.hf.hub import HUB
from workbench.config.keys import CHOICES, COMMAND, GROUPS, METHOD, SETTINGS, convert, expand_grace, parse, slot_of
from workbench.config.methods import is_stored_key, method_name
from workbench.config.newer_settings import naming_newer_settings
from workbench.config.registry import from_file, is_optimizer
from workbench.config.script_trust import trust_command
from workbench.config.stored_keys import stored_key
from workbench.errors import ConfigError
from workbench.utils.files import dotted, read_text, read_toml
from workbench.utils.paths import local_path

TYPED = (*SETTINGS, METHOD)
"""Names that a user may set."""

NAMED_BY = {"model": "model.kind", "data": "data.source"}
"""Groups that may be given as one word, as in ``model=moe``, with the key of that word."""

SCRIPT = "script"
"""Group that may be given as a command, as in ``script=["python", "train.py"]``; only that form trusts a command."""

_OTHER_VALUES = {"model": "hf:OWNER/NAME, a run, a folder with published weights", "data": "a file, folder or glob"}


def read_settings(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return `convert_settings` of values that the user typed, which may name code as ``rules.py:trimmed``.

    This executes such a file. Never call it with values from a tape or a message.
    """
    return convert_settings({key: _read_code(key, value) for key, value in values.items()})


def _read_code(key: str, value: Any) -> Any:
    """Return `from_file` of a value, unless it is plain text for its setting, as a command or a path is."""
    if not names_code(value):
        return value
    key = known_key(key, TYPED)
    is_slot = key in SETTINGS and SETTINGS[key].slot
    if is_slot or key in (*NAMED_BY, examples.SPLIT_KEY):
        return from_file(value, _is_part)
    return value


def read_settings_file(path: Path, trust: bool) -> dict[str, Any]:
    """Return `read_settings` of a TOML file. One that names code as ``FILE.py:NAME`` is refused without ``trust``."""
    values = read_toml(read_text(path, "the configuration"), where=str(path))
    if not trust:
        refuse_named_code(path, named_code(values))
    with naming_newer_settings(values, str(path)):
        return read_settings(without_trust(with_known_keys(values, TYPED)))


def without_trust(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the values of a file with ``script = [...]`` under its dotted key, so that the command is not trusted."""
    values = dict(values)
    if values.get(SCRIPT, {}) != {}:
        values[COMMAND] = values.pop(SCRIPT)
    return values


def parse_sets(texts: Iterable[str]) -> dict[str, Any]:
    """Return the values of ``--set`` texts by key; each text may hold several settings."""
    return expand_grace(dict(map(parse_set, each_setting(texts, TYPED))))


def parse_set(text: str) -> tuple[str, Any]:
    """Return the key and the value of one ``KEY=VALUE``."""
    key, equals, value_text = text.partition("=")
    if not equals:
        raise ConfigError(f"--set {text} has no value; type --set KEY=VALUE, for example --set learners=4")

    key = known_key(key.strip(), TYPED)
    if key == METHOD:
        return key, method_name(value_text)
    if key in NAMED_BY:
        key = find_group_key(key, value_text)
    value = parse(key, value_text)
    if is_grace_duration(key, value):
        return key, value
    return key, read_settings({key: value})[key]


def find_group_key(group: str, value: Any) -> str:
    """Return the key that ``model=VALUE`` or ``data=VALUE`` sets, which depends on the value."""
    word_key = NAMED_BY[group]
    if group == "data" and isinstance(value, list | Path):
        return "data.path"
    if isinstance(value, str | Path):
        local_path(value, group)  # refuses a URL
    if isinstance(value, Path):
        return "model.pretrained"
    if not isinstance(value, str) or re.search(r"\.py:\w+$|@[0-9a-f]{16}$", value):
        return f"{group}.custom"

    words = CHOICES[word_key]
    if word_of(value, words) in words:
        return word_key
    exists = value and Path(value).exists()
    if group == "model" and (exists or value.startswith(HUB)):
        return "model.pretrained"
    if group == "data" and value and (exists or not missing_paths(value)):
        return "data.path"
    raise ConfigError(
        f"{group} = {value!r:.100} does not exist{nearest(value, words)}; allowed: {', '.join(words)} ({word_key}), "
        f"{_OTHER_VALUES[group]}, or a custom function as FILE.py:NAME ({group}.custom)",
        code="unknown_word",
        key=word_key,
    )


def convert_settings(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return values by key and in the types of their keys.

    ``model=``, ``data=`` and ``script=`` move to the keys that they stand for.

    >>> convert_settings({"sync_interval": "8", "model": "moe"})
    {'sync_interval': 8, 'model.kind': 'moe'}
    """
    by_key = {}
    for key, value in _with_typed_command(values).items():
        value = _store_examples(key, value)
        if key in NAMED_BY and _is_one_value(value):
            key = find_group_key(key, value)
        if slot_of(key) and isinstance(value, str):
            refuse_keys(slot_of(key), f"{key} = {value!r}")
        by_key[key] = value
    return convert_values(by_key)


def convert_values(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return `convert_settings` of values in the forms that a run stores: by dotted key, or in groups."""
    tree = {key: _unpack_group(value) for key, value in values.items()}
    converted = {}
    for key, value in expand_grace(with_known_keys(dotted(tree), TYPED)).items():
        if key == METHOD:
            converted[key] = method_name(value)
        elif is_stored_key(key):
            converted[key] = value
        elif key not in GROUPS or value != {}:  # an empty table changes nothing
            converted[key] = convert(key, value)
    return converted


def _is_part(value: Any) -> bool:
    return callable(value) or is_optimizer(value) or examples.is_examples(value)


def _is_one_value(value: Any) -> bool:
    """Return whether the value of ``model`` or ``data`` stands for one setting, and is no group of them."""
    return callable(value) or isinstance(value, str | tuple | list | Path) or is_model_declaration(value)


def _store_examples(key: str, value: Any) -> Any:
    """Replace examples in memory by their stored part, before a dict of arrays is read as a group of settings."""
    if isinstance(value, Mapping):
        is_group_with_examples = value.keys() & {"own", "custom"} or value.keys() == {"validation"}
        if key == "data" and is_group_with_examples:
            return {name: _store_examples(f"data.{name}", member) for name, member in value.items()}
        if known_key(key, TYPED) == examples.SPLIT_KEY:
            return examples.complete_split(value)
    if key in ("data", "data.custom", stored_key("data.custom")) and examples.is_examples(value):
        return examples.complete(value)
    return value


def _with_typed_command(values: Mapping[str, Any]) -> Mapping[str, Any]:
    """Replace ``script=[...]`` by the command and its working folder, and trust them.

    The folder is the current one unless it is given beside the command: that of a stored run may be a stranger's.
    """
    if isinstance(values.get(SCRIPT, {}), Mapping | ScriptConfig):
        return values

    others = dict(values)
    typed_command = others.pop(SCRIPT)
    if typed_command is None or not (command := convert(COMMAND, typed_command)):
        return others | {COMMAND: (), "script.cwd": ""}

    cwd = os.path.abspath(convert("script.cwd", others.get("script.cwd", "")))
    if not isinstance(typed_command, str):  # a text may come from a form or a URL
        trust_command(ScriptConfig(command, cwd))
    return others | {COMMAND: command, "script.cwd": cwd}


def _unpack_group(value: Any) -> Any:
    """Return a group of settings that was passed as an object as a dict by field, and any other value as it is."""
    if isinstance(value, InnerConfig):
        return vars(value.with_default_clipping(convert("inner.optimizer", value.optimizer)))
    if isinstance(value, (*GROUPS.values(), ChosenMethod)):
        return vars(value)
    return value
