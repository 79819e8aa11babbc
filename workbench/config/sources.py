"""The sources of a new configuration: a preset, a TOML file, and what the user typed beside them."""

import logging
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from workbench.config.aliases import nearest
from workbench.config.changes import NO_CHANGES, ConfigDraft
from workbench.config.derived import SOURCES, add_implied_settings
from workbench.config.keys import METHOD, flatten, quote_value
from workbench.config.length import RunLength
from workbench.config.methods import (
    METHODS,
    apply_changes,
    changed_by_method,
    is_whole,
    layers_of,
    method_keys,
    method_of,
    values_for,
)
from workbench.config.presets import PRESETS
from workbench.config.schema import RunConfig
from workbench.config.typed_settings import parse_sets, read_settings, read_settings_file
from workbench.errors import ConfigError
from workbench.utils.files import dotted
from workbench.utils.logs import log_notes

logger = logging.getLogger(__name__)


class ConfigSources:
    """The settings of the sources of `workbench.config.load`, which has the same parameters."""

    def __init__(
        self,
        preset: str | None = None,
        toml: str | Path | None = None,
        sets: Iterable[str] = (),
        overrides: Mapping[str, Any] = NO_CHANGES,
        trust: bool = False,
    ) -> None:
        self._toml = toml
        file = {} if toml is None else read_settings_file(Path(toml), trust)
        flags = parse_sets(sets)
        if preset:
            flags.setdefault("preset", preset)
        keywords = read_settings(overrides)
        self._named = file | flags | keywords

        self._preset = self._named.get("preset", "")
        _check_preset(self._preset)
        base = ConfigDraft.of_preset(self._preset)
        # Source by source, so that a later `outer_learning_rate` overrides an earlier `outer.rate`.
        self._file, flags, keywords = (base.resolve_options(source, self._named) for source in (file, flags, keywords))
        self._typed = flags | keywords

        self._described, self._changes = layers_of(base.values, self._file, self._typed)
        if self.is_stored and self._changes.keys().isdisjoint(SOURCES):  # the user may have written a model into it
            self._described = add_implied_settings(self._described)
        self._before = base.change(self._described)

    @property
    def is_stored(self) -> bool:
        """Whether a source is a whole configuration, as a run stores it."""
        return is_whole(self._described)

    def build(self, defaults: Mapping[str, Any] = NO_CHANGES) -> RunConfig:
        """Return the configuration; ``defaults`` are for the keys that neither a source nor the method sets."""
        config = self._before.change(self._changes, self._select_unnamed(defaults)).build()
        if self._toml is not None:
            self._check_stored_file(config)
            log_notes(logger, self._list_notes(config))
        return config

    def list_origins(self, defaults: Mapping[str, Any] = NO_CHANGES) -> dict[str, str]:
        """Return the source of each value of `build` that is not a default, by key: ``preset NAME``, and so on."""
        derived = self._select_unnamed(defaults)
        config = self._before.change(self._changes, derived).build()
        values = flatten(config)

        origins = dict.fromkeys(dotted(PRESETS.get(self._preset, {})), f"preset {self._preset}")
        origins |= dict.fromkeys(method_keys(self._named.get(METHOD)), f"method {config.method}")
        origins |= dict.fromkeys(self._file, str(self._toml))
        if self._described:
            following_keys = changed_by_method(self._before.values, values, self._changes)
            origins |= dict.fromkeys(following_keys, "other settings")
            origins |= dict.fromkeys(self._list_switched_keys(), f"method {config.method}")
        return origins | dict.fromkeys([*derived, *self._typed], "command line")

    def _select_unnamed(self, defaults: Mapping[str, Any]) -> dict[str, Any]:
        named_keys = {*self._file, *self._typed, *method_keys(self._named.get(METHOD))}
        return {key: value for key, value in defaults.items() if key not in named_keys}

    def _list_switched_keys(self) -> list[str]:
        """Return the keys that the method changes, although no later source names them."""
        after, _ = apply_changes(self._before.values, self._before.method, self._changes)
        return changed_by_method(self._before.values, after, self._changes)

    def _list_notes(self, config: RunConfig) -> Iterator[str]:
        """Yield a line for each way in which the file and the result disagree, so that neither loses silently."""
        file = self._file
        name = config.method
        values = flatten(config)

        replaced = [key for key in self._list_switched_keys() if key in file and file[key] != values[key]]
        if replaced:
            yield f"method {name} changes values of {self._toml}: {_list_values(replaced, values)}"

        if METHOD in self._typed and METHOD not in file and not self._described:
            method = METHODS[name]
            plain = values_for(method, config.learners)
            overriding = [key for key in method.usual if key in file and file[key] == values[key] != plain[key]]
            if overriding:
                yield f"{self._toml} overrides values of method {name}: {_list_values(overriding, values)}"

    def _check_stored_file(self, config: RunConfig) -> None:
        """Refuse a whole configuration whose name of a method, or whose schedule, does not follow a change."""
        if not self.is_stored:
            return
        name = config.method
        spelled_out = method_of(self._before.values)
        if METHOD not in self._changes and spelled_out not in ("", name):
            line = (
                f"{self._toml} names the method {name}, but has the settings of {spelled_out}; type --method {name} to "
                f"change them, or write {spelled_out} as its method to keep them"
            )
            raise ConfigError(line, code="conflict", key=METHOD)

        # Baselines and earlier releases store a derived length, and the file does not tell it from a chosen one.
        decay_steps = config.inner.decay_steps
        has_new_budget = RunLength.of(config).has_budget and any(key.startswith("until.") for key in self._changes)
        if decay_steps and has_new_budget and "inner.decay_steps" not in self._changes:
            line = (
                f"the learning rate schedule of {self._toml} ends after {decay_steps} steps, whatever the budget; set "
                f"inner.decay_steps=0 to follow the new budget, or inner.decay_steps={decay_steps} to keep the schedule"
            )
            raise ConfigError(line, code="conflict", key="inner.decay_steps")


def _check_preset(name: str) -> None:
    if name and str(name) not in PRESETS:
        line = f"preset = {quote_value(name)} is unknown{nearest(str(name), PRESETS)}; allowed: {', '.join(PRESETS)}"
        raise ConfigError(line, code="unknown_word", key="preset")


def _list_values(keys: Iterable[str], values: Mapping[str, Any]) -> str:
    """Return some settings as ``KEY = VALUE``, with parts by their name alone."""
    return ", ".join(f"{key} = {str(values[key]).partition('(')[0]}" for key in keys)
