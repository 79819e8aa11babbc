"""Construction of a `RunConfig` from a preset, a TOML file, ``--set KEY=VALUE`` and keyword arguments, in that order.

All sources have the same dotted keys (``learners``, ``model.width``). A later source overrides an earlier one.
"""

from __future__ import annotations

import logging
import os
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Unpack

from workbench.config import examples
from workbench.config.adapted_defaults import (
    chooses_clipping,
    implied_fragments,
    preset_rounds_of,
    stored_preset_rounds,
    with_adapted_defaults,
)
from workbench.config.aliases import documented_key, each_setting, known_key, nearest, with_known_keys, word_of
from workbench.config.attention import XLA, depends_on_device
from workbench.config.checkpoint_schedule import CHECKPOINT_EVERY
from workbench.config.chosen_keys import EVAL_BATCHES, chosen_keys, infer_chosen_keys
from workbench.config.chosen_method import ChosenMethod
from workbench.config.clipping import (
    MAX_GRAD_NORM,
    default_max_grad_norm,
    has_chosen_clipping,
    lacks_clip,
    settle_clipping,
)
from workbench.config.completion import offer_keywords_of
from workbench.config.custom_code.bare_models import is_model_declaration
from workbench.config.custom_code.named_files import announce_code, named_code
from workbench.config.data_paths import missing_paths
from workbench.config.derived import (
    HUB,
    SCRIPT_CHECKPOINTS,
    SCRIPT_DEFAULTS,
    add_implied_settings,
    implied_changes,
    implied_numerics,
    needs_completing,
)
from workbench.config.grace_window import is_grace_duration
from workbench.config.groups import InnerConfig, ScriptConfig
from workbench.config.keys import (
    CHOICES,
    COMMAND,
    GROUPS,
    METHOD,
    SETTINGS,
    convert,
    expand_grace,
    flatten,
    parse,
    quote_value,
    resolve_options,
    value_of,
    with_options,
)
from workbench.config.keywords import PresetName, RunKeywords, collect_run_settings
from workbench.config.length import NO_LIMIT, RunLength
from workbench.config.methods import (
    METHODS,
    SettingLayers,
    apply_changes,
    changed_by_method,
    chosen_method_toml,
    current_method,
    described_settings,
    is_stored_key,
    is_whole,
    layers_of,
    method_name,
    method_of,
    note_given,
    split_chosen_method,
)
from workbench.config.newer_settings import naming_newer_settings
from workbench.config.placeholders import AS_TEXT, PLACEHOLDERS, placeholder_keys
from workbench.config.presets import PRESETS, warn_of_unused_preset
from workbench.config.registry import from_file, is_optimizer
from workbench.config.schema import RunConfig
from workbench.config.script_limits import refuse_ignored
from workbench.config.script_trust import trust_command
from workbench.errors import ConfigError
from workbench.utils.files import dotted, read_text, read_toml, write_toml
from workbench.utils.logs import log_notes
from workbench.utils.paths import local_path

logger = logging.getLogger(__name__)

TYPED = (*SETTINGS, METHOD)
"""Names that a user may set."""

NAMED_BY = {"model": "model.kind", "data": "data.source"}
"""Groups that may be given as one word, as in ``model=moe``, with the key of that word."""

SCRIPT = "script"
"""Group that may be given as a command, as in ``script=["python", "train.py"]``; only that form trusts a command."""


def load(
    preset: str | None = None, toml: str | Path | None = None, sets: Iterable[str] = (), **overrides: Any
) -> RunConfig:
    """Build a configuration from several sources; a later one overrides an earlier one.

    Parameters
    ----------
    preset : str, optional
        Name of a preset; without it, that of the file counts.
    toml : path, optional
        TOML file of settings. A stored ``config.toml`` is changed by later sources as by `RunConfig.set`, and so is a
        file that is of another method than they name.
    sets : iterable of str
        ``KEY=VALUE`` texts, as after ``--set``.
    **overrides
        Values by key. Nested keys are ``**{"model.width": 64}`` or ``model={"width": 64}``.

    Examples
    --------
    >>> load("tiny-4", sets=["grace=none"], learners=3).learners
    3
    """
    file, *later = _resolved(toml, {"preset": preset} if preset else {}, parse_sets(sets), _as_asked(overrides))
    typed = {key: value for source in later for key, value in source.items()}
    if {**file, **typed}.get(COMMAND):
        file = _beside_a_script(file, typed)
    base = _base_of({**file, **typed})
    layers = _complete_layers(layers_of(base, file, typed))
    is_clipping_chosen = chooses_clipping(layers.changes, otherwise=chooses_clipping(layers.described))
    if METHOD not in layers.changes and not layers.described:
        values = {**base, **layers.changes}
        config = _build(values | implied_fragments(values, chosen=layers.changes), ChosenMethod())
        settle_clipping(config.inner, is_clipping_chosen)
        return with_adapted_defaults(config, layers.changes, base["rounds"], chosen={*file, *typed})
    before, stored = described_settings(base, layers.described)
    config = _build(*apply_changes(before, stored, _replacing_stored_tokens(layers)))
    settle_clipping(config.inner, is_clipping_chosen)
    if toml is not None:
        log_notes(logger, _method_notes(toml, file, layers, before, config))
        log_notes(logger, _schedule_notes(toml, layers, config))

    if is_whole(layers.described):
        chosen = infer_chosen_keys(before, stored).union(layers.changes)
        return with_adapted_defaults(config, layers.changes, stored_preset_rounds(before, stored), chosen)
    changes = {**layers.described, **layers.changes}
    return with_adapted_defaults(config, changes, base["rounds"], chosen={*file, *typed})


def _replacing_stored_tokens(layers: SettingLayers) -> Mapping[str, Any]:
    """Return the changes, in which epochs replace the tokens of a stored run, since it stores its epochs as tokens."""
    if is_whole(layers.described) and layers.changes.get("until.epochs"):
        return {"until.tokens": 0, **layers.changes}
    return layers.changes


def _beside_a_script(file: dict[str, Any], typed: Mapping[str, Any]) -> dict[str, Any]:
    """Refuse keys that a script ignores, also with their default value; return the file's values for a script.

    A stored configuration spells out every key, so there only other values than the defaults are choices.
    """
    for source in (file, typed):
        refuse_ignored(() if is_whole(source) else source)
    if not is_whole(file) or file.get(COMMAND):
        return file
    unchosen = (key for key in SCRIPT_DEFAULTS if file.get(key) in (None, SETTINGS[key].default))
    return file | {key: SCRIPT_DEFAULTS[key] for key in unchosen}


def _base_of(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return all settings of the preset that some values name, or the defaults."""
    return flatten(build(preset_values(values.get("preset", ""))))


def _complete_layers(layers: SettingLayers) -> SettingLayers:
    """Add the settings that follow from the model and the data of both layers together."""
    values = add_implied_settings({**layers.described, **layers.changes})
    if not layers.described:
        return SettingLayers({}, values)
    changes = {key: values.pop(key) for key in layers.changes}
    return SettingLayers({**layers.described, **values}, changes)


def _method_notes(
    toml: str | Path, file: Mapping[str, Any], layers: SettingLayers, before: Mapping[str, Any], config: RunConfig
) -> Iterator[str]:
    """Yield a line for each way in which a file and the method disagree, so that neither loses silently."""
    after = flatten(config)
    name = config.method

    def listed(keys: Iterable[str]) -> str:
        return ", ".join(f"{documented_key(key)} = {str(after[key]).partition('(')[0]}" for key in keys)

    changed_keys = changed_by_method(before, after, layers.changes)
    replaced = [key for key in changed_keys if key in file and file[key] != after[key]]
    if replaced:
        yield f"method {name} changes values of {toml}: {listed(replaced)}"
    if not layers.described and METHOD not in file:
        plain = METHODS[name].values
        if kept := [key for key in METHODS[name].usual if key in file and file[key] == after[key] != plain[key]]:
            yield f"{toml} overrides values of method {name}: {listed(kept)}"
    if METHOD not in layers.changes and (spelled := method_of(before)) not in ("", name):
        yield f"{toml} has the settings of {spelled}; the name {name} in it changes none, but --method {name} does"


def _schedule_notes(toml: str | Path, layers: SettingLayers, config: RunConfig) -> Iterator[str]:
    """Yield a line if a stored run's schedule stays in steps beside a budget.

    Baselines and earlier releases store a length that they derived, and the file does not tell it from a chosen one.
    """
    is_stored = is_whole(layers.described) and "inner.horizon" not in layers.changes
    if is_stored and config.inner.decay_steps and RunLength.of(config).has_budget:
        yield (
            f"the learning rate schedule keeps inner.decay_steps = {config.inner.decay_steps} of {toml}; "
            "with inner.decay_steps=0 it follows the budget"
        )


def _resolved(toml: str | Path | None, *later: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the values of a file and of later sources, with options resolved against the parts chosen last."""
    sources = [_read_file(Path(toml)) if toml is not None else {}, *later]
    merged = {key: value for source in sources for key, value in source.items()}
    part = _parts_in(preset_values(merged.get("preset", "")), merged)
    return [resolve_options(source, part) for source in sources]


def _parts_in(base: Mapping[str, Any], changes: Mapping[str, Any]) -> Callable[[str], str]:
    """Return a function that gives the part of a slot after some changes, which may include a method."""
    method = METHODS[changes[METHOD]].values if METHOD in changes else {}
    values = {**base, **method, **changes}
    return lambda slot: convert(slot, values.get(slot, SETTINGS[slot].default))


def origins(toml: str | Path | None = None, sets: Iterable[str] = ()) -> dict[str, str]:
    """Return the source of each value that is not a default, by key: ``preset NAME``, the file, ``command line``."""
    file, typed = _resolved(toml, parse_sets(sets))
    preset, method = ({**file, **typed}.get(name, "") for name in ("preset", METHOD))
    sources = {
        **dict.fromkeys(preset_values(preset), f"preset {preset}"),
        **dict.fromkeys(method_keys(method), f"method {method}"),
        **dict.fromkeys(file, str(toml)),
    }
    base = _base_of({**file, **typed})
    described, changes = layers_of(base, file, typed)
    if described:
        before, stored = described_settings(base, described)
        after, _ = apply_changes(before, stored, changes)
        sources |= dict.fromkeys(changed_by_method(before, after, changes), f"method {method or stored.name}")
    return sources | dict.fromkeys(typed, "command line")


def given_keys(toml: str | Path | None = None, sets: Iterable[str] = ()) -> frozenset[str]:
    """Return the dotted keys that a file, ``--set`` texts or a method in them set.

    All others have the value of a preset or the default.
    """
    given = {**(_read_file(Path(toml)) if toml is not None else {}), **parse_sets(sets)}
    return frozenset({*given, *method_keys(given.get(METHOD, ""))} - {METHOD})


def typed_keys(toml: str | Path | None = None, sets: Iterable[str] = ()) -> frozenset[str]:
    """Return the dotted keys that a file or ``--set`` texts name themselves; not those from before a method switch."""
    file, typed = _resolved(toml, parse_sets(sets))
    described, changes = layers_of(_base_of({**file, **typed}), file, typed)
    return frozenset(changes if METHOD in changes else {*described, *changes})


def method_keys(name: str) -> frozenset[str]:
    """Return the keys that a method sets, except the number of learners; none for the empty name."""
    return frozenset(METHODS[name].values if name else ()) - {"learners"}


def build(flat: Mapping[str, Any]) -> RunConfig:
    """Return the configuration with these dotted keys and the defaults for the rest."""
    settings, chosen = split_chosen_method(flat)
    return _build(settings, chosen or ChosenMethod())


def _build(flat: Mapping[str, Any], chosen: ChosenMethod | None) -> RunConfig:
    flat = with_options(flat, lambda slot: convert(slot, SETTINGS[slot].default))
    values: dict[str, Any] = {key: value for key, value in flat.items() if "." not in key}
    for group, kind in GROUPS.items():
        values[group] = kind(**{k.split(".", 1)[1]: v for k, v in flat.items() if k.startswith(f"{group}.")})
    return RunConfig(**values, chosen_method=chosen)


def parse_set(text: str) -> tuple[str, Any]:
    key, equals, value = text.partition("=")
    if not equals:
        raise ConfigError(f"--set {text} has no value; type --set KEY=VALUE, for example --set learners=4")
    key = known_key(key.strip(), TYPED)
    if key == METHOD:
        return key, method_name(value)
    key = key_of(key, value) if key in NAMED_BY else key
    parsed = parse(key, value)
    if is_grace_duration(key, parsed):
        return key, parsed
    return key, _as_asked({key: parsed})[key]


def key_of(group: str, value: Any) -> str:
    """Return the key that ``model=VALUE`` or ``data=VALUE`` sets, which depends on the value."""
    word = NAMED_BY[group]
    if group == "data" and isinstance(value, list | Path):
        return "data.path"
    if isinstance(value, str | Path):
        local_path(value, group)
    if isinstance(value, Path):
        return "model.pretrained"
    if not isinstance(value, str) or re.search(r"\.py:\w+$|@[0-9a-f]{16}$", value):
        return f"{group}.own"
    if word_of(value, CHOICES[word]) in CHOICES[word]:
        return word
    if group == "data" and value and not missing_paths(value):
        return "data.path"
    if (group == "model" and value.startswith(HUB)) or (value and Path(value).exists()):
        return "model.pretrained" if group == "model" else "data.path"
    more = "hf:OWNER/NAME, a run, a folder with published weights" if group == "model" else "a file, folder or glob"
    hint = nearest(value, CHOICES[word])
    raise ConfigError(
        f"{group} = {value!r:.100} does not exist{hint}; allowed: {', '.join(CHOICES[word])} ({word}), {more}, or a "
        f"custom function as FILE.py:NAME ({group}.custom)",
        code="unknown_word",
        key=word,
    )


def parse_sets(texts: Iterable[str]) -> dict[str, Any]:
    """Return the values of ``--set`` texts by key; each text may hold several settings."""
    return expand_grace(dict(map(parse_set, each_setting(texts, TYPED))))


def replace(config: RunConfig, changes: Mapping[str, Any]) -> RunConfig:
    """Return a copy of ``config`` with changed keys or another method, after the usual checks."""
    return _replace_with_implied(config, changes, implied_keys=())


def _replace_with_implied(config: RunConfig, changes: Mapping[str, Any], implied_keys: Collection[str]) -> RunConfig:
    """Return `replace` for changes of which some are not the user's, but follow from the others."""
    changes = _typed(changes)
    changed = _replace(config, changes)
    settle_clipping(changed.inner, chooses_clipping(changes, otherwise=has_chosen_clipping(config.inner)))
    chosen = chosen_keys(config).union(key for key in changes if key not in implied_keys)
    if is_whole(changes):  # a stored configuration names every key
        chosen = chosen_keys(changed)
    return with_adapted_defaults(changed, changes, preset_rounds_of(config), chosen)


def _replace(config: RunConfig, changes: Mapping[str, Any]) -> RunConfig:
    before = flatten(config)
    changes = resolve_options(changes, _parts_in(before, changes))
    if METHOD in changes and is_whole(changes):  # a stored configuration, whose values would override the method
        described, switch = layers_of(before, {}, changes)
        return _build(*apply_changes(*described_settings(before, described), switch))
    changes, chosen = split_chosen_method(changes)
    if chosen is not None:  # the values of a stored configuration, with their method
        return _build({**before, **changes}, note_given(chosen, changes))
    return _build(*apply_changes(before, config.chosen_method, changes))


def updated(config: RunConfig, changes: Mapping[str, Any]) -> RunConfig:
    """Return `replace` with the settings that follow from a new model, corpus or tokenizer, as in `load`."""
    changes = given = _by_key(changes)
    if changes.get("preset") != config.preset and not is_whole(changes):
        warn_of_unused_preset(changes.get("preset"))
    current = flatten(config)
    if needs_completing(changes, current):
        defaults = {key: setting.default for key, setting in SETTINGS.items()}
        defaults |= preset_values(config.preset) if config.preset in PRESETS else {}
        changes = implied_changes(changes, current, defaults)
    changes = {**implied_numerics(changes, current), **changes}
    if METHOD not in changes:  # a method limits them itself
        changes |= implied_fragments(current | changes, chosen=chosen_keys(config).union(given))
    return _replace_with_implied(config, changes, implied_keys=changes.keys() - given.keys())


def diff(a: RunConfig, b: RunConfig) -> dict[str, tuple[Any, Any]]:
    """Return the keys whose values differ, with the value in ``a`` and the value in ``b``."""
    return {key: (value_of(a, key), value_of(b, key)) for key in SETTINGS if value_of(a, key) != value_of(b, key)}


def to_toml(config: RunConfig) -> str:
    """Return the whole configuration as TOML text for `from_toml`: its settings, then its method."""
    # Run ids and cache keys are digests of `settings_toml`, which therefore keeps the number.
    settings = settings_toml(config).replace(f"\nrounds = {NO_LIMIT}\n", '\nrounds = "none"\n', 1)
    if config.chosen_method is None:
        return settings
    return settings + chosen_method_toml(current_method(flatten(config), config.chosen_method))


def settings_toml(config: RunConfig) -> str:
    """Return the settings alone as TOML text, which is the same for equal configurations."""
    values = flatten(config)
    unused_placeholders = PLACEHOLDERS.keys() - placeholder_keys(config.script.command)
    for key, setting in SETTINGS.items():
        if (setting.written_if_set or key in unused_placeholders) and values[key] == setting.default:
            del values[key]
    script = {key: values.pop(key) for key in list(values) if key.startswith(f"{SCRIPT}.")}
    if config.script == ScriptConfig():  # digests and cache keys of runs without a script are older than the table
        return write_toml(values)
    # With TOML's escape for the at sign no argument, such as a pinned revision, reads as a custom part's NAME@DIGEST.
    return write_toml(values) + write_toml(script).replace("@", "\\u0040")


def from_toml(text: str) -> RunConfig:
    """Return the configuration in ``text``; a preset in it is only recorded, not looked up."""
    stored = read_toml(text)
    with naming_newer_settings(stored):
        flat = _with_earlier_values(_typed(stored))
    if METHOD in flat:
        return replace(RunConfig(), flat)
    config = _build(*split_chosen_method(flat))
    settle_clipping(config.inner, chooses_clipping(flat))
    return config


def _with_earlier_values(stored: dict[str, Any]) -> dict[str, Any]:
    """Complete a configuration from before some keys existed, with their values of that time."""
    values: dict[str, Any] = dict.fromkeys(placeholder_keys(stored.get(COMMAND, ())), AS_TEXT)
    for key, setting in SETTINGS.items():
        if setting.earlier is not None and setting.earlier.applies_to(stored):
            values[key] = setting.earlier.value_in(stored)
    return values | stored


@offer_keywords_of(collect_run_settings)
def preset(name: PresetName | str, **settings: Unpack[RunKeywords]) -> RunConfig:
    """Return the configuration of a preset.

    Parameters
    ----------
    name : str
        One of the names of `presets`, such as ``"tiny-4"``.
    **settings
        Changes, as for `RunConfig.set`.

    Raises
    ------
    ConfigError
        For an unknown name; the message has the known ones.

    Examples
    --------
    >>> preset("tiny-4").set(merge="mean").merge
    'mean'
    """
    config = load(preset=name)
    return updated(config, collect_run_settings(**settings)) if settings else config


def presets() -> dict[str, RunConfig]:
    """Return all presets by name."""
    return {name: preset(name) for name in PRESETS}


def find_preset(config: RunConfig) -> RunConfig:
    """Return the preset that a configuration began from; the defaults if it names none that exists."""
    return preset(config.preset) if config.preset in PRESETS else RunConfig()


def starting_point(config: RunConfig) -> RunConfig:
    """Return the configuration against which a run's choices show: its preset, or the defaults for its trainer."""
    base = find_preset(config)
    changes: dict[str, Any] = dict(SCRIPT_DEFAULTS) if config.script.command else {}
    if config.model.attention == XLA and not depends_on_device(config.model):
        changes["model.attention"] = XLA  # the default of earlier releases, and here the same as today's
    if base.checkpoint_every and not config.checkpoint_every:
        changes[CHECKPOINT_EVERY] = 0  # as in the presets of earlier releases, and in sweeps
    if not config.script.checkpoints:
        changes.pop(SCRIPT_CHECKPOINTS, None)  # likewise
    if (max_grad_norm := default_max_grad_norm(config.inner.optimizer)) != base.inner.clip:
        changes[MAX_GRAD_NORM] = max_grad_norm
    return replace(base, changes) if changes else base


def preset_values(name: str) -> dict[str, Any]:
    """Return the dotted keys in which a preset differs from the defaults; none for the empty name."""
    if name and str(name) not in PRESETS:
        line = f"preset = {quote_value(name)} is unknown{nearest(str(name), PRESETS)}; allowed: {', '.join(PRESETS)}"
        raise ConfigError(line, code="unknown_word", key="preset")
    return _typed(PRESETS[name]) if name else {}


def asked(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return values typed by a user, by dotted key and with the types of their keys.

    Only here ``merge = "rules.py:trimmed"`` runs a file. Never call it with values from a tape or a message.
    """
    typed = _as_asked(values)
    if typed.get(COMMAND):  # `updated` knows whether a limit has been chosen
        return typed
    completed = add_implied_settings(typed)
    if examples.names_split(typed.get(examples.SPLIT_KEY, "")) and EVAL_BATCHES not in typed:
        completed.pop(EVAL_BATCHES, None)  # a published model's few batches would pass for the user's limit
    return completed


def _as_asked(values: Mapping[str, Any]) -> dict[str, Any]:
    return _by_key({key: from_file(value, _is_part) for key, value in values.items()})


def _is_part(value: Any) -> bool:
    return callable(value) or is_optimizer(value) or examples.is_examples(value)


def _by_key(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return typed values by dotted key, with ``model=`` and ``data=`` under the keys that they stand for."""
    values = {key: _kept_examples(key, value) for key, value in _with_typed_command(values).items()}
    whole = {
        key
        for key, value in values.items()
        if key in NAMED_BY
        and (callable(value) or isinstance(value, str | tuple | list | Path) or is_model_declaration(value))
    }
    return _typed({key_of(key, value) if key in whole else key: value for key, value in values.items()})


def _kept_examples(key: str, value: Any) -> Any:
    """Replace examples in memory by their stored part, before a dict of arrays is read as a group of settings."""
    if key == "data" and _is_data_group(value):
        return {name: _kept_examples(f"data.{name}", member) for name, member in value.items()}
    if isinstance(value, Mapping) and known_key(key, TYPED) == examples.SPLIT_KEY:
        return examples.complete_split(value)
    is_data = key in ("data", "data.custom", examples.KEY)
    return examples.complete(value) if is_data and examples.is_examples(value) else value


def _is_data_group(value: Any) -> bool:
    """Return whether a value of ``data`` is a dict of settings that has examples among them."""
    if not isinstance(value, Mapping):
        return False
    return bool(value.keys() & {"own", "custom"}) or value.keys() == {"validation"}


def _with_typed_command(values: Mapping[str, Any]) -> Mapping[str, Any]:
    """Replace ``script=[...]`` by the command and its working folder, and trust them.

    The folder is the current one unless it is given beside the command: that of a stored run may be a stranger's.
    """
    if SCRIPT not in values or isinstance(values[SCRIPT], Mapping | ScriptConfig):
        return values
    others = {key: value for key, value in values.items() if key != SCRIPT}
    command = () if values[SCRIPT] is None else convert(COMMAND, values[SCRIPT])
    cwd = os.path.abspath(convert("script.cwd", others.get("script.cwd", ""))) if command else ""
    if not isinstance(values[SCRIPT], str):  # a text may come from a form or a URL
        trust_command(ScriptConfig(command, cwd))
    return {**others, COMMAND: command, "script.cwd": cwd}


def from_a_file(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the values of a file with ``script = [...]`` under its dotted key, so that the command is not trusted."""
    return {COMMAND if key == SCRIPT and value != {} else key: value for key, value in values.items()}


def _typed(values: Mapping[str, Any]) -> dict[str, Any]:
    tables = (*GROUPS.values(), ChosenMethod)
    tree = {key: _values_in(value) if isinstance(value, tables) else value for key, value in values.items()}
    flat = expand_grace(with_known_keys(dotted(tree), TYPED))
    name = {METHOD: method_name(flat.pop(METHOD))} if METHOD in flat else {}
    flat = {key: value for key, value in flat.items() if not (key in GROUPS and value == {})}
    return name | {key: value if is_stored_key(key) else convert(key, value) for key, value in flat.items()}


def _values_in(group: Any) -> dict[str, Any]:
    """Return the values of a group of settings that was passed as an object, by field."""
    if not isinstance(group, InnerConfig) or not lacks_clip(group):
        return dict(vars(group))
    optimizer = convert("inner.optimizer", group.optimizer)
    return vars(group) | {"optimizer": optimizer, "clip": default_max_grad_norm(optimizer)}


def _read_file(path: Path) -> dict[str, Any]:
    flat = read_toml(read_text(path, "the configuration"), where=str(path))
    announce_code(path.absolute(), named_code(flat))
    with naming_newer_settings(flat, str(path)):
        return _as_asked(from_a_file(with_known_keys(flat, TYPED)))
