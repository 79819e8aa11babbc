"""Which settings the user gave. A default adapts to other settings, and a given value never does."""

import copy
from collections.abc import Collection, Iterable, Mapping
from typing import Any

from workbench.config.chosen_method import ChosenMethod
from workbench.config.clipping import default_max_grad_norm
from workbench.config.constructors import record_given_keys
from workbench.config.defaults import following_defaults, preset_defaults
from workbench.config.derived import default_revision, trainer_defaults
from workbench.config.keys import SETTINGS, flatten
from workbench.config.length.epochs import SEQUENCES
from workbench.config.methods import current_method, without_method
from workbench.config.methods.data_parallel import DATA_PARALLEL
from workbench.config.schema import RunConfig

TOKENS = "until.tokens"


def given_keys(config: RunConfig) -> frozenset[str]:
    """Return the keys to which the user gave a value, even if that is the default.

    >>> sorted(given_keys(RunConfig().set(fragments=12, method="diloco"))), sorted(given_keys(RunConfig(rounds=7)))
    (['fragments'], ['rounds'])
    """
    if config._given_keys is not None:
        return config._given_keys
    inner_keys = {f"inner.{name}" for name in config.inner._given_keys or ()}  # as earlier releases pickled them
    return infer_given_keys(flatten(config), config.chosen_method) | inner_keys


def infer_given_keys(values: Mapping[str, Any], stored_method: ChosenMethod | None) -> frozenset[str]:
    """Return the `given_keys` of stored settings, where only a value other than the default tells a choice."""
    method = current_method(values, stored_method)
    user_values = without_method(values, method)
    defaults = preset_defaults(values["preset"]) | trainer_defaults(values) | following_defaults(values)
    defaults |= default_revision(values)

    keys = {key for key in SETTINGS if user_values[key] != defaults[key]}
    keys -= {TOKENS, SEQUENCES}  # a run stores its epochs as these
    if method.name == DATA_PARALLEL:
        keys.discard("sync_interval")
    if method.fixed_period:
        keys.add("sync_interval")
    return frozenset(keys)


def list_arguments(config: RunConfig, named_keys: Collection[str], before: Mapping[str, Any]) -> frozenset[str]:
    """Return the `given_keys` of a configuration that a constructor builds.

    Parameters
    ----------
    config : RunConfig
        The new configuration.
    named_keys : collection of str
        Keys that are known to be given. Of a group that is passed as an object, the values tell the others.
    before : mapping
        All values without any argument: the defaults, or those of the original of a copy.
    """
    values = flatten(config)
    defaults = {**before, "inner.max_grad_norm": default_max_grad_norm(config.inner.optimizer)}
    return frozenset(key for key in SETTINGS if key in named_keys or values[key] != defaults[key])


def with_adapting(config: RunConfig, keys: Iterable[str]) -> RunConfig:
    """Return an equal configuration in which some keys count as defaults."""
    equal = copy.copy(config)
    record_given_keys(equal, given_keys(config).difference(keys))
    return equal
