"""The settings of runs as they are compared: read from tapes, and reduced to those that differ or that name a run."""

import json
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import numpy as np
import xarray as xr

from workbench.algorithms.digest import digest
from workbench.analysis.compare.injected_faults import ADDED, WHAT_IF_SEED, WITHOUT, describe_unplanned_faults
from workbench.analysis.compare.setting_history import SettingChanges, SettingHistory, Settings
from workbench.analysis.tables import Tables, config_of, tables_of
from workbench.config import RunConfig
from workbench.config.combinations import FIXED
from workbench.config.derived import SCRIPT_CHECKPOINTS
from workbench.config.keys import COMMAND, flatten
from workbench.config.length.epochs import SEQUENCES
from workbench.config.methods import METHODS, method_of
from workbench.config.placeholders import PLACEHOLDERS, placeholder_keys
from workbench.config.script_limits import NUMERICS, why_ignored
from workbench.config.script_trust import value_as_text
from workbench.config.stored_keys import documented_key
from workbench.datasets.answers import LOSS_KEY
from workbench.datasets.prepare import has_prompts
from workbench.protocol.records import POLICY_AUTHOR, Kind
from workbench.tape.causality.rollbacks import is_undone
from workbench.utils.keys.redactor import KeyRedactor

SEEDS = ("seed", WHAT_IF_SEED)
"""Keys in which runs of one group may differ."""
SCRIPT_FILES = "script files"
"""Key of the digest of a training script's own files: after an edit the same command is another experiment."""
NAMES_ONLY = ("preset",)
"""Keys without an effect of their own."""
NEUTRAL_KEYS = (*SEEDS, *NAMES_ONLY)
"""Keys whose values do not make another configuration."""
WITHIN = 0.02
"""Tokens, steps and times that differ by less than this share count as held equal."""


def read_run_settings(
    tape: xr.DataTree, config: RunConfig | None = None, tables: Tables | None = None
) -> Settings | None:
    """Return all settings of a run by key; None for a tape without them, such as an import.

    Besides the configuration these are ``clock``, the planned faults (``faults.chaos``, ``faults.scenario``), and of a
    what-if the removed faults and its own seed. A key that changed during the run, or in a what-if from a round on,
    has a `SettingHistory`. `ADDED` has the faults beyond the plan. To compare what-ifs, pass the settings of all runs
    through `correct_fault_settings`.

    Parameters
    ----------
    tape : xarray.DataTree
        The run.
    config, tables : optional
        Those of the tape, if they are at hand.
    """
    header = tape.attrs
    if not header.get("config") or header.get("imported"):
        return None
    if tables is None:
        tables = tables_of(tape)
    fault_plan = header.get("faults") or {}
    lineage = header.get("parent") or {}

    config = config or config_of(tape)
    settings = _flatten_config(config)
    if not has_prompts(header.get("data_manifest") or ()):  # all its tokens are scored, and stored records lack the key
        del settings[LOSS_KEY]
    live_changes = _read_live_changes(tape, has_work_policy=settings["work"] != FIXED)
    for key, changes in live_changes.items():
        settings[key] = SettingHistory(settings.get(key), changes, config.fragments <= config.sync_interval)

    settings["clock"] = str(header.get("clock", ""))
    settings["faults.chaos"] = str(fault_plan.get("chaos", ""))
    settings["faults.scenario"] = str(fault_plan.get("scenario", ""))
    if fault_plan.get("under"):
        settings["faults.under"] = fault_plan["under"]
    if header.get("script"):
        settings[SCRIPT_FILES] = _digest_script_files(header["script"]["modules"])
    if unplanned_faults := describe_unplanned_faults(tape, tables):
        settings[ADDED] = unplanned_faults
    if lineage.get("without"):
        settings[WITHOUT] = lineage["without"]
    if "seed" in lineage:
        settings[WHAT_IF_SEED] = lineage["seed"]
    return settings


def drop_keys(settings: Mapping[str, Any], keys: Collection[str]) -> Settings:
    """Return a copy of some settings without these keys."""
    return {key: value for key, value in settings.items() if key not in keys}


def _flatten_config(config: RunConfig) -> Settings:
    """Return a configuration by key, without secrets and unused keys of scripts, and with a command as text."""
    settings = KeyRedactor(is_tagged=True).data(flatten(config))  # they become labels, and are saved with a study
    if not config.until.sequences:  # stored records lack the key
        del settings[SEQUENCES]
    if not config.script.command:  # stored records of such runs lack these keys too
        return {key: value for key, value in settings.items() if not key.startswith("script.")}
    unused_keys = PLACEHOLDERS.keys() - placeholder_keys(config.script.command)
    unused_keys.add(SCRIPT_CHECKPOINTS)  # nobody chooses it, and baselines and sweeps have none
    return drop_keys(settings, unused_keys) | {COMMAND: value_as_text(settings[COMMAND])}


def _digest_script_files(digest_by_module: Mapping[str, str]) -> str:
    """Return eight hexadecimal digits that stand for the contents of a script's files, whatever their names."""
    joined_digests = " ".join(sorted(digest_by_module.values()))
    return f"{digest(joined_digests.encode()):016x}"[:8]


def _read_live_changes(tape: xr.DataTree, has_work_policy: bool) -> Mapping[str, SettingChanges]:
    """Return by key the changes that no rollback undid, each as its value and the next round that was opened."""
    if tape.attrs.get("rows", {}).get("settings") == 0:
        return {}
    rows = tape["settings"].dataset
    if has_work_policy:  # what it sets is a result, which differs between the seeds of one configuration
        rows = rows.isel(setting=rows["who"].values != POLICY_AUTHOR)

    tables = tables_of(tape)
    rollbacks = tables.rollbacks
    openings = tables.events_of(Kind.ROUND_OPENED)
    openings = openings[~is_undone(openings, rollbacks)]

    def find_next_round(event: int) -> int | None:
        index = np.searchsorted(openings, event)
        if index == len(openings):
            return None
        return int(tables.events["round"][openings[index]])

    changes: dict[str, list[tuple[Any, int | None]]] = {}
    columns = [rows[name].values.tolist() for name in ("key", "value", "event")]
    for key, value_json, event in zip(*columns, strict=True):
        if key == "quarantined":  # the state of a learner, which the tape keeps among the settings
            continue
        if not is_undone(event, rollbacks):
            changes.setdefault(documented_key(key), []).append((json.loads(value_json), find_next_round(event)))
    return KeyRedactor(is_tagged=True).data(changes)


def find_differing_settings(settings: Sequence[Settings | None]) -> dict[str, list[Any]]:
    """Return the keys that differ between runs, each with its value in every run; commands are shortened.

    A run that lacks a key has the value None. So has a run with unknown settings, but that makes no key differ.
    """
    settings = drop_ignored(settings)
    recorded = [run for run in settings if run is not None]
    keys = dict.fromkeys(key for run in recorded for key in run)
    what_if_seeds = {run.get(WHAT_IF_SEED) for run in recorded} - {None}
    if len(what_if_seeds) < 2:  # one what-if, or several with the same draws
        keys.pop(WHAT_IF_SEED, None)

    values_by_key: dict[str, list[Any]] = {}
    for key in keys:
        first_value = recorded[0].get(key)
        if any(run.get(key) != first_value for run in recorded):
            values_by_key[key] = [(run or {}).get(key) for run in settings]
    if COMMAND in values_by_key:
        values_by_key[COMMAND] = _shorten_commands(values_by_key[COMMAND])
    return values_by_key


def list_changed_keys(settings: Sequence[Settings | None]) -> list[str]:
    """Return the keys that differ between runs, without their seeds and the name of their preset."""
    return [key for key in find_differing_settings(settings) if key not in NEUTRAL_KEYS]


def drop_ignored(settings: Sequence[Settings | None]) -> Sequence[Settings | None]:
    """Return the settings of runs without the model, data and optimiser that a script has only as unused defaults.

    This concerns only a mix of scripts and built-in runs. The latter keep those in which they differ from each other.
    Beside a run on answers, the others get ``data.loss_on = all``.
    """
    if any(run and LOSS_KEY in run for run in settings):
        settings = [run and run | {LOSS_KEY: run.get(LOSS_KEY, "all")} for run in settings]
    script_runs = [run for run in settings if run and run.get(COMMAND)]
    built_in_runs = [run for run in settings if run and not run.get(COMMAND)]
    if not script_runs or not built_in_runs:
        return settings
    ignored_keys = {key for run in (*script_runs, *built_in_runs) for key in run if why_ignored(key)}
    ignored_keys.add(NUMERICS)  # a script brings its own, as a custom model does
    # For a script it is a factor on its own learning rate.
    if all(run.get("inner.learning_rate") == 1.0 for run in script_runs):
        ignored_keys.add("inner.learning_rate")
    keys_equal_in_built_ins = ignored_keys - find_differing_settings(built_in_runs).keys()

    def reduce_run(run: Settings | None) -> Settings | None:
        if run is None:
            return None
        if run.get(COMMAND):
            return drop_keys(run, ignored_keys)
        return drop_keys(run, keys_equal_in_built_ins)

    return [reduce_run(run) for run in settings]


def _shorten_commands(commands: list[str | None]) -> list[str | None]:
    """Shorten commands to where they differ, which a narrow column would cut off.

    >>> _shorten_commands(["python train.py --lr 0.1", "python train.py --lr 0.2"])
    ['… --lr 0.1', '… --lr 0.2']
    """
    words_by_command = [(command or "").split(" ") for command in commands]
    shared_count = 0
    for nth_words in zip(*words_by_command, strict=False):
        if len(set(nth_words)) > 1:
            break
        shared_count += 1
    dropped_count = shared_count - 1  # the last shared word may be the flag of the value
    if dropped_count <= 0:
        return commands
    return [" ".join(["…", *words[dropped_count:]]) for words in words_by_command]


def infer_methods(settings: Sequence[Settings | None]) -> list[str]:
    """Return the method of each run, as ``--json`` has it: "" if it has no name, or the settings are unknown."""
    return [method_of(run) if run else "" for run in settings]


def choose_naming_settings(varied: Mapping[str, list[Any]], methods: Sequence[str]) -> dict[str, list[Any]]:
    """Return the differing settings that name runs: no seeds, and ``method`` in place of all that methods define.

    ``varied`` has each run's value by key, and ``methods`` each run's method.

    >>> varied = {"quorum": [1, 4], "fragments": [12, 1], "seed": [0, 1], "sync_interval": [6, 8]}
    >>> choose_naming_settings(varied, ["decoupled", "diloco"])
    {'method': ['decoupled', 'diloco'], 'sync_interval': [6, 8]}
    >>> varied = {"max_staleness": [1, 2, 0], "early_pull": [True, True, False]}
    >>> choose_naming_settings(varied, ["decoupled", "decoupled", "decoupled_paper"])
    {'method': ['decoupled', 'decoupled', 'decoupled_paper'], 'max_staleness': [1, 2, 0]}
    """
    candidates = drop_keys(varied, NEUTRAL_KEYS)
    # A sweep converts eval_every to equal tokens, so it names runs only where nothing else does.
    others = drop_keys(candidates, ["eval_every"])
    if others and not _tells_runs_apart(candidates.get("eval_every", ()), others):
        candidates = others
    do_methods_differ = all(methods) and len(set(methods)) > 1
    if len(candidates) < 2 or not do_methods_differ:
        return candidates

    # A sweep converts the settings that count merges, because methods merge at different intervals.
    implied_keys = {"rounds", "eval_every", "first_round", "checkpoint_every"}
    for method in methods:
        implied_keys.update(METHODS[method].values)
    chosen = {"method": list(methods), **drop_keys(candidates, implied_keys)}
    # Two runs of one method may still differ in a setting that only another method defines.
    still_needed = {key: values for key, values in candidates.items() if _tells_runs_apart(values, chosen)}
    return chosen | still_needed


def _tells_runs_apart(values: Sequence[Any], chosen: Mapping[str, list[Any]]) -> bool:
    """Return whether a setting, given its value by run, differs between runs that agree in all ``chosen`` settings."""
    names = [str(run_values) for run_values in zip(*chosen.values(), strict=False)]
    extended_names = [(name, str(value)) for name, value in zip(names, values, strict=False)]
    return len(set(extended_names)) > len(set(names))


def group_by_settings(settings: Sequence[Settings | None]) -> list[list[int]]:
    """Return the numbers of the runs in groups that differ only in their seeds, in the order of their first runs.

    A run with unknown settings is a group of its own.
    """
    groups: dict[str, list[int]] = {}
    for number, run in enumerate(settings):
        if run is None:
            identity = f"unknown {number}"
        else:
            identity = json.dumps(drop_keys(run, NEUTRAL_KEYS), sort_keys=True, default=str)
        groups.setdefault(identity, []).append(number)
    return list(groups.values())
