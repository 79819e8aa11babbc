"""The one way in which a configuration changes.

A file, flags, keywords, a sweep and the form all end in `ConfigDraft.change`. It takes these steps:

1. It records which keys the user gave (`workbench.config.given_keys`).
2. It adds the settings that a new model, corpus, tokenizer or script implies (`workbench.config.derived`).
3. It applies the changes and the method (`workbench.config.methods`).
4. It adapts the defaults that follow other settings, such as the ``rounds`` that a budget replaces.

`ConfigDraft.build` then checks the result.
"""

from collections.abc import Mapping
from copy import replace
from types import MappingProxyType
from typing import Any, NamedTuple

from workbench.config.baselines import adapt_baseline
from workbench.config.chosen_method import ChosenMethod
from workbench.config.constructors import record_given_keys
from workbench.config.defaults import following_defaults, preset_defaults
from workbench.config.derived import DATA_REVISION, complete_changes, imply_revision
from workbench.config.given_keys import TOKENS, given_keys, infer_given_keys
from workbench.config.keys import COMMAND, GROUPS, METHOD, SETTINGS, flatten, resolve_options, slot_of, with_options
from workbench.config.length import BUDGET_KEYS, NO_LIMIT
from workbench.config.length.epochs import SEQUENCES, outdates_sequences
from workbench.config.methods import (
    METHODS,
    apply_changes,
    convert_preset_rounds,
    current_method,
    described_settings,
    is_whole,
    layers_of,
)
from workbench.config.methods.data_parallel import DATA_PARALLEL, counts_on_each_merge
from workbench.config.presets import refuse_unused_preset
from workbench.config.schema import RunConfig
from workbench.config.script_limits import refuse_ignored
from workbench.config.typed_settings import convert_settings

NO_CHANGES: Mapping[str, Any] = MappingProxyType({})


def change_config(
    config: RunConfig, changes: Mapping[str, Any] = NO_CHANGES, derived: Mapping[str, Any] = NO_CHANGES
) -> RunConfig:
    """Return a checked copy of a configuration with other values.

    Parameters
    ----------
    config : RunConfig
        The configuration before the change.
    changes : mapping
        Values that the user gave, by any spelling of their keys. They may include ``method``.
    derived : mapping
        Values that the workbench chose, such as a sweep's warmup. They stay defaults, so no note names them.

    Examples
    --------
    >>> config = change_config(RunConfig(), {"quorum": 2}, derived={"rounds": 8})
    >>> config.rounds, sorted(given_keys(config))
    (8, ['quorum'])
    """
    changes = convert_settings(changes)
    if changes.get("preset") != config.preset and not is_whole(changes):
        refuse_unused_preset(changes.get("preset"))
    return ConfigDraft.of(config).change(changes, convert_settings(derived)).build()


class ConfigDraft(NamedTuple):
    """A configuration that is not checked yet, since a file may be possible only with the flags that follow it.

    Attributes
    ----------
    values : dict
        All settings, by dotted key.
    method : ChosenMethod or None
        Their method; None for a configuration of an earlier release.
    given_keys : frozenset of str
        The keys to which the user gave a value.
    """

    values: dict[str, Any]
    method: ChosenMethod | None
    given_keys: frozenset[str]

    @classmethod
    def of(cls, config: RunConfig) -> ConfigDraft:
        return cls(flatten(config), config.chosen_method, given_keys(config))

    @classmethod
    def of_preset(cls, name: str) -> ConfigDraft:
        return cls(preset_defaults(name), ChosenMethod(), frozenset())

    def change(self, changes: Mapping[str, Any], derived: Mapping[str, Any] = NO_CHANGES) -> ConfigDraft:
        """Return the draft after the ``changes`` and ``derived`` values of `change_config`, both by key."""
        changes = self.resolve_options(changes, changes)
        if is_whole(changes):
            return self._replace_by_stored(changes)
        if changes.get(COMMAND, self.values[COMMAND]):
            refuse_ignored(key for key in changes if not self._resets(key, changes[key]))

        given = self.given_keys | _list_given_keys(changes)
        completed = complete_changes({**derived, **changes}, self.values, self.given_keys)
        if DATA_REVISION not in given:
            completed = imply_revision(completed, self.values) | completed
        if completed.get("until.epochs") and TOKENS not in given:
            completed[TOKENS] = 0  # they may stand for the epochs of a stored run
        if outdates_sequences(self.values, completed):
            completed[SEQUENCES] = 0

        values, method = apply_changes(self.values, self.method, completed, "fragments" in self.given_keys)
        values = with_options(values, values.__getitem__)
        defaults = _adapt_defaults(values, method, completed)
        values |= {key: defaults[key] for key in defaults.keys() - given - derived.keys()}

        chosen = current_method(values, method)
        adapted = adapt_baseline(self.values, values, chosen)
        values |= {key: adapted[key] for key in adapted.keys() - completed.keys()}
        if chosen.name == DATA_PARALLEL:
            given = _record_sync_interval(given, changes)
        return ConfigDraft(values, method, given)

    def resolve_options(self, settings: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
        """Return `resolve_options` of some ``settings``, for the parts that are chosen after all ``changes``."""
        parts = dict(self.values)
        if METHOD in changes:
            parts |= METHODS[changes[METHOD]].values
        parts |= changes
        return resolve_options(settings, parts.__getitem__)

    def build(self) -> RunConfig:
        """Return the configuration; raise `ConfigError` if it cannot work."""
        method = self.method
        if method is not None:
            is_fixed = method.name == DATA_PARALLEL and "sync_interval" in self.given_keys
            method = replace(method, fixed_period=is_fixed)

        config = build_config(self.values, method)
        record_given_keys(config, self.given_keys)
        return config

    def _resets(self, key: str, value: Any) -> bool:
        """Return whether a change takes a setting back to its default, as a preset needs before it gets a script."""
        return key in SETTINGS and value == SETTINGS[key].default != self.values[key]

    def _replace_by_stored(self, stored: Mapping[str, Any]) -> ConfigDraft:
        """Return the draft of a stored configuration, switched to any other method that is named beside its values."""
        described, switch = layers_of(self.values, stored, {})
        described = imply_revision(described, self.values) | described
        values, method = described_settings(self.values, described)
        return ConfigDraft(values, method, infer_given_keys(values, method)).change(switch)


def build_config(values: Mapping[str, Any], method: ChosenMethod | None) -> RunConfig:
    """Return the configuration with exactly these settings, which are all of them by dotted key."""
    arguments: dict[str, Any] = {group: {} for group in GROUPS}
    for key, value in values.items():
        group, _, name = key.rpartition(".")
        arguments.get(group, arguments)[name] = value
    for group, group_class in GROUPS.items():
        arguments[group] = group_class(**arguments[group])
    return RunConfig(**arguments, chosen_method=method)


def _list_given_keys(changes: Mapping[str, Any]) -> set[str]:
    """Return the settings that some changes name; the option of a part names that part."""
    keys = {slot_of(key) or key for key in changes} - {METHOD}
    for group in GROUPS:
        members = {key for key in SETTINGS if key.startswith(f"{group}.")}
        if members <= keys:  # an object such as ModelConfig(width=64) also holds the defaults of its other settings
            keys -= {key for key in members - {"inner.max_grad_norm"} if changes[key] == SETTINGS[key].default}
    return keys


def _adapt_defaults(
    values: Mapping[str, Any], method: ChosenMethod | None, changes: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the defaults that fit the ``values`` after some changes, by dotted key."""
    defaults = following_defaults(values)

    # The tensors of a custom model may lower its fragments further, so no refusal could name the value to type.
    if values["model.custom"]:
        defaults["fragments"] = min(values["fragments"], values["sync_interval"])

    if not changes.keys().isdisjoint(BUDGET_KEYS):
        if any(values[key] for key in (*BUDGET_KEYS, COMMAND)):
            defaults["rounds"] = NO_LIMIT
        elif values["rounds"] == NO_LIMIT:  # the budget is taken back
            defaults["rounds"] = convert_preset_rounds(preset_defaults(values["preset"])["rounds"], values, method)
    return defaults


def _record_sync_interval(given: frozenset[str], changes: Mapping[str, Any]) -> frozenset[str]:
    """Return the given keys of a data-parallel run, whose sync interval a launch lengthens unless it is among them."""
    if counts_on_each_merge(changes):
        return given | {"sync_interval"}
    if METHOD in changes:  # an earlier sync interval belonged to the earlier method
        return given - {"sync_interval"}
    return given
