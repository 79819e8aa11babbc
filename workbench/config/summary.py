"""A configuration in short: its preset, and what differs from it."""

from workbench.config.differences import diff, find_preset, show_settings
from workbench.config.keys import METHOD, as_typed
from workbench.config.schema import RunConfig


def list_changed_keys(base: RunConfig, config: RunConfig) -> list[str]:
    """Return the keys in which ``config`` differs from ``base``, after ``method`` if that differs."""
    keys = list(diff(base, config))
    if config.method != base.method:
        keys.insert(0, METHOD)
    return keys


def format_values(config: RunConfig) -> dict[str, str]:
    """Return the method and all settings as Python literals, by key."""
    values = {METHOD: config.method, **show_settings(config)}
    return {key: repr(as_typed(key, value)) for key, value in values.items()}


def summarize_config(config: RunConfig) -> str:
    """Return the `repr` of a configuration.

    >>> from workbench.config import preset
    >>> preset("lab-4").set(sync_interval=8, lr=0.02)
    <RunConfig lab-4 with sync_interval=8, inner.learning_rate=0.02>
    >>> RunConfig()
    <RunConfig defaults>
    """
    base = find_preset(config)
    values = format_values(config)
    changes = ", ".join(f"{key}={values[key]}" for key in list_changed_keys(base, config))
    name = base.preset or "defaults"
    if not changes:
        return f"<RunConfig {name}>"
    return f"<RunConfig {name} with {changes}>"
