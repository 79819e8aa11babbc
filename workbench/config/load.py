"""Construction of a `RunConfig` from a preset, a TOML file, ``--set KEY=VALUE`` and keyword arguments, in that order.

All sources have the same dotted keys (``learners``, ``model.width``). A later source overrides an earlier one.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import Any, Unpack

from workbench.config.changes import change_config
from workbench.config.completion import offer_keywords_of
from workbench.config.keywords import PresetName, RunKeywords, collect_run_settings
from workbench.config.presets import PRESETS
from workbench.config.schema import RunConfig
from workbench.config.sources import ConfigSources


def load(
    preset: str | None = None,
    toml: str | Path | None = None,
    sets: Iterable[str] = (),
    trust: bool = False,
    **overrides: Any,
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
    trust : bool
        Whether to execute the code that the file names as ``FILE.py:NAME``.
    **overrides
        Values by key. Nested keys are ``**{"model.width": 64}`` or ``model={"width": 64}``.

    Examples
    --------
    >>> load("tiny-4", sets=["grace=none"], learners=3).learners
    3
    """
    return ConfigSources(preset, toml, sets, overrides, trust).build()


@offer_keywords_of(collect_run_settings)
def preset(name: PresetName | str, **settings: Unpack[RunKeywords]) -> RunConfig:
    """Return the configuration of a preset.

    Parameters
    ----------
    name : str
        One of the names of `presets`, such as ``"tiny-4"``.
    **settings
        Changes, as for `RunConfig.set`.

    Returns
    -------
    RunConfig
        The configuration, for `workbench.launch`, `workbench.train_virtual` or `workbench.sweep`.

    Raises
    ------
    ConfigError
        The name is unknown, or a change is invalid. The message has the allowed values.

    Examples
    --------
    >>> import workbench as wb
    >>> config = wb.preset("tiny-4", merge="mean", inner_learning_rate=1e-3)
    >>> config.learners, config.merge, config.inner.learning_rate
    (4, 'mean', 0.001)
    """
    return change_config(load(name), collect_run_settings(**settings))


def presets() -> dict[str, RunConfig]:
    """Return all presets by name.

    Returns
    -------
    dict of str to RunConfig
        The configuration that `preset` returns for each name, such as ``"tiny-4"``.
    """
    return {name: load(name) for name in PRESETS}
