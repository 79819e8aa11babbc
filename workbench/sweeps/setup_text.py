"""The methods paragraph of a verdict, from the records of its runs.

Every setting is either stated, or has the value that the named preset and method give it. So two studies that were
trained differently never have the same paragraph.
"""

import json
import os
import re
import tomllib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench.algorithms.digest import digest
from workbench.analysis.run_sets.figures import RUN_RECORD, number
from workbench.analysis.run_sets.grid import SEED
from workbench.analysis.run_sets.run_entries import RunEntry, decode_entry, list_texts
from workbench.analysis.run_sets.sweep_files import TUNED
from workbench.analysis.run_sets.tuning_error import TUNING_ERROR
from workbench.cluster_sim.cluster_sources import LOG
from workbench.config.defaults import preset_defaults
from workbench.config.derived import default_revision
from workbench.config.keys import COMMAND, METHOD, SETTINGS
from workbench.config.length import NO_LIMIT
from workbench.config.methods import METHODS, method_of, values_for
from workbench.config.presets import PRESETS
from workbench.config.script_limits import why_ignored
from workbench.sweeps.conditions import CONDITIONS
from workbench.sweeps.sweep_record import SweepRecord, read_sweep_record
from workbench.utils.formatting import listed, plural

UNKNOWN = "The setup is unknown, because this Dataset has no record of its runs."
PHRASES = {
    METHOD: "the method {}",
    "learners": "{} learners",
    "quorum": "a quorum of {}",
    "fragments": "{} fragments",
    "sync_interval": "a sync interval of {} steps",
    "inner.batch_size": "a batch size of {} for each learner",
    "inner.optimizer": "the inner optimiser {}",
    "inner.learning_rate": "an inner learning rate of {}",
    "merge": "the merge rule {}",
    "outer": "the outer optimiser {}",
    "outer_learning_rate": "an outer learning rate of {}",
}
"""Settings that are stated even where they have their usual values."""
SHAPE_KEYS = ("model.layers", "model.width", "model.seq_len")
OF_SWEEPS = {"checkpoint_every": 0, "machine.threads": 1}
"""Values that a sweep gives its runs without being asked."""
LISTED_FAULTS_MAX = 4
_PATH = re.compile(r"""(?<![\w)/])[~.]*/(?:[^\s/"']+/)+(?=[^\s/"'])""")
"""The folders of a path."""
_DIGEST = re.compile(r"(@[0-9a-f]{8})[0-9a-f]{8}\b")


class _Run(NamedTuple):
    """A run with its label in each dimension but the seed, and the settings that the paragraph must state."""

    labels: dict[str, Any]
    entry: RunEntry
    stated: dict[str, str]


def describe_setup(study: xr.Dataset, variable: str, basis: str, margin: float) -> str:
    """Return the paragraph for a verdict.

    Parameters
    ----------
    study : xarray.Dataset
        The compared runs, on a grid.
    variable : str
        The number by which they are judged.
    basis : str
        The finding's sentences on its seeds and intervals.
    margin : float
        Margin of parity, as a share; 0 for none.
    """
    column = study[variable]
    entries = list(_read_entries(study, column))
    if not entries:
        return UNKNOWN

    preset = str((entries[0][1].record.settings or {}).get("preset", ""))
    if preset not in PRESETS:
        preset = ""
    runs = [_Run(labels, entry, _select_stated(entry.record.settings or {}, preset)) for labels, entry in entries]
    shared = {key: text for key, text in runs[0].stated.items() if all(run.stated.get(key) == text for run in runs)}
    tuned_keys = [name.removeprefix(TUNED) for name in map(str, study.data_vars) if name.startswith(TUNED)]
    record = read_sweep_record(study)
    training, said_keys = _describe_training(runs, shared)
    unsaid = {key: text for key, text in shared.items() if key not in (*said_keys, *tuned_keys)}
    source = f"the preset {preset}" if preset else "the workbench"
    if any(METHOD in run.stated for run in runs):
        source += " and of the method"

    sentences = [
        training,
        _describe_length(runs),
        *_describe_shared(unsaid, source),
        *_describe_conditions(record),
        *_describe_differences(runs, column, without={*shared, *tuned_keys}),
        *_describe_tuning(study, runs, tuned_keys, record),
        _describe_statistics(column, basis, margin),
        _describe_versions(runs),
    ]
    paragraph = " ".join(filter(None, sentences))
    return _DIGEST.sub(r"\1", _PATH.sub("", paragraph))


def _read_entries(study: xr.Dataset, column: xr.DataArray) -> Iterator[tuple[dict[str, Any], RunEntry]]:
    """Yield the labels and the entry of each run whose settings are known."""
    texts = list_texts(study, RUN_RECORD, column.variable)
    labels_by_dim = {str(dim): column[dim].values.tolist() for dim in column.dims}
    for index, text in zip(np.ndindex(column.shape), texts, strict=True):
        entry = decode_entry(text)
        if entry is not None and entry.record.settings:
            places = zip(labels_by_dim.items(), index, strict=True)
            yield {dim: labels[place] for (dim, labels), place in places if dim != SEED}, entry


def _select_stated(settings: Mapping[str, Any], preset: str) -> dict[str, str]:
    """Return as texts the main settings of a run, and all that differ from those of the preset and its method."""
    usual = preset_defaults(preset)
    usual |= default_revision(usual | dict(settings))
    method = method_of(usual | dict(settings))
    if method:
        usual |= values_for(METHODS[method], settings.get("learners", usual["learners"]))

    main_keys = {*PHRASES, *SHAPE_KEYS, "data.source"}
    if settings.get(COMMAND):
        main_keys = {key for key in main_keys if not why_ignored(key)}
    if settings.get("model.custom"):
        main_keys -= set(SHAPE_KEYS)
    if settings.get("data.custom"):
        main_keys.discard("data.source")

    stated = {METHOD: method} if method else {}
    for key, value in settings.items():
        text = _format_value(key, value)
        is_usual = text == _format_value(key, usual.get(key, "")) or OF_SWEEPS.get(key, ...) == value
        if key not in (SEED, "preset") and (key in main_keys or not is_usual):
            stated[key] = text
    return stated


def _format_value(key: str, value: Any) -> str:
    if key == "faults.scenario" and value:
        return _format_scenario(str(value))
    if key == "cluster" and isinstance(value, str):  # it may be the path of a log
        value = os.path.basename(os.path.normpath(value)) if value else ""
    if key == "cluster" and isinstance(value, dict) and LOG in value:
        value = value | {LOG: _format_value(key, value[LOG])}
    if value is None or value == "" or (key == "rounds" and value == NO_LIMIT):
        return "none"
    if isinstance(value, str):
        return value
    if key in SETTINGS and isinstance(value, float) and value.is_integer():
        return str(int(value))
    if isinstance(value, float):
        value = float(f"{value:.12g}")  # a derived setting has rounding errors, as 24 steps of 0.1 s do
    return json.dumps(value, default=str)


def _format_scenario(scenario: str) -> str:
    """Return the faults of a scenario on one line; if they are many, their number and a digest."""
    try:
        tables = tomllib.loads(scenario)
    except tomllib.TOMLDecodeError:
        tables = {}
    faults = tables.get("fault", [])
    if tables.keys() != {"fault"} or len(faults) > LISTED_FAULTS_MAX:
        return f"{plural(len(faults), 'fault')} (digest {digest(scenario.encode()):016x})"
    return " + ".join("(" + ", ".join(f"{key} {value}" for key, value in fault.items()) + ")" for fault in faults)


def _format_settings(settings: Mapping[str, str]) -> str:
    return listed([f"{key} = {text}" for key, text in settings.items()])


def _format_range(values: Iterable[float], spec: str = ",.0f") -> str | None:
    """Return a number, or the lowest and the highest of several; None if none is finite."""
    finite = [value for value in values if np.isfinite(value)]
    if not finite:
        return None
    return " to ".join(dict.fromkeys(format(value, spec) for value in (min(finite), max(finite))))


def _describe_training(runs: Sequence[_Run], shared: Mapping[str, str]) -> tuple[str, list[str]]:
    """Return the sentence on model, data and clock, and the keys of the ``shared`` settings that it states."""
    model = "a model"
    if parameters := _format_range(run.entry.header.get("parameters", np.nan) for run in runs):
        model += f" of {parameters} parameters"
    model_keys = [key for key in shared if key.startswith("model.") or key == COMMAND]
    if model_keys:
        model += f" ({_format_settings({key.removeprefix('model.'): shared[key] for key in model_keys})})"

    data_keys = [key for key in ("data.source", "data.path", "data.custom") if key in shared]
    names = [
        f"from the function {shared[key]}" if key == "data.custom" else shared[key]
        for key in data_keys
        if (key, shared[key]) != ("data.source", "path")
    ]
    data = f"the data {', '.join(names)}" if names else "its data"
    inputs = dict.fromkeys(f"{name} {text}" for run in runs for name, text in run.entry.record.inputs.items())
    if inputs:
        data += f" ({'; '.join(inputs)})"

    clock = {"virtual": ", with real gradients in virtual time", "real": ", on real processes"}
    return f"We trained {model} on {data}{clock.get(shared.get('clock', ''), '')}.", [*model_keys, *data_keys, "clock"]


def _describe_length(runs: Sequence[_Run]) -> str:
    figures = [run.entry.record.figures for run in runs]
    tokens, merges = (_format_range(number(run, name) for run in figures) for name in ("tokens", "merges"))
    if tokens is None:
        return "No run finished."
    return f"A run processed {tokens} tokens, in {merges} merges."


def _describe_shared(shared: Mapping[str, str], source: str) -> Iterator[str]:
    """Yield the sentences on settings that all runs have; ``source`` names where any other has its value from."""
    phrases = [phrase.format(shared[key]) for key, phrase in PHRASES.items() if key in shared]
    phrases = [re.sub(r"\b(1 \w+)s$", r"\1", phrase) for phrase in phrases]  # 1 learner
    if phrases:
        yield f"All runs have {listed(phrases)}."

    others = {key: text for key, text in shared.items() if key not in PHRASES}
    exceptions = f", except for {_format_settings(others)}" if others else ""
    yield f"Further settings are the defaults of {source}{exceptions}."


def _describe_conditions(record: SweepRecord) -> Iterator[str]:
    """Yield the conditions that leave no whole trace in the settings of the runs, for all arms and for each."""
    tables = tomllib.loads(record.file)
    owners = {"The runs were": tables, **{f"{name} was": arm for name, arm in tables.get("arms", {}).items()}}
    for owner, table in owners.items():
        conditions = {key: _format_value(key, table[key]) for key in CONDITIONS if key in table and key != "faults"}
        if conditions:
            yield f"{owner} planned with {_format_settings(conditions)}."


def _group_settings(runs: Sequence[_Run], keys: Iterable[str]) -> dict[str, dict[str, str]]:
    """Return the settings ``keys`` by configuration, which is named only by the dimensions on which each depends."""
    groups: dict[str, dict[str, str]] = {}
    for key in keys:
        dims = list(runs[0].labels)
        for dim in runs[0].labels:
            others = [other for other in dims if other != dim]
            if all(len(texts) == 1 for texts in _collect_texts(runs, key, others).values()):
                dims = others
        for name, texts in _collect_texts(runs, key, dims).items():
            if stated := [text for text in texts if text is not None]:
                groups.setdefault(name, {})[key] = " or ".join(stated)
    return groups


def _collect_texts(runs: Sequence[_Run], key: str, dims: Sequence[str]) -> dict[str, dict[str | None, None]]:
    """Return the distinct texts of a setting for each combination of ``dims``, by its name."""
    texts: dict[str, dict[str | None, None]] = {}
    for run in runs:
        labels = [(dim, run.labels[dim]) for dim in dims]
        name = ", ".join(label if isinstance(label, str) else f"{dim} = {label}" for dim, label in labels)
        texts.setdefault(name or "every configuration", {})[run.stated.get(key)] = None
    return texts


def _describe_differences(runs: Sequence[_Run], column: xr.DataArray, without: set[str]) -> Iterator[str]:
    values_by_dim = {str(dim): column[dim].values.tolist() for dim in column.dims if dim != SEED}
    varied = [f"{dim} ({', '.join(map(str, values))})" for dim, values in values_by_dim.items() if len(values) > 1]
    yield f"We varied {listed(varied)}."

    keys = dict.fromkeys(key for run in runs for key in run.stated if key not in without)
    for name, settings in _group_settings(runs, keys).items():
        # An arm that is named after a value does not tell which setting has it.
        named_keys = {key for key, text in settings.items() if key in column.dims and name in (text, f"{key} = {text}")}
        other_settings = {key: text for key, text in settings.items() if key not in named_keys}
        if other_settings:
            yield f"The runs of {name} have {_format_settings(other_settings)}."


def _describe_tuning(
    study: xr.Dataset, runs: Sequence[_Run], keys: Sequence[str], record: SweepRecord
) -> Iterator[str]:
    if not keys:
        was_tuned = TUNING_ERROR in study  # the folders of a sweep tell no more
        yield "Hyperparameters were tuned for each configuration." if was_tuned else "The sweep tuned nothing."
        return

    effort = ""
    if record.trials:
        seeds = plural(len(record.trial_seeds), "separate seed")
        effort = f", with {_format_range(record.trials)} trials on {seeds}"
    yield f"We tuned {listed(list(keys))} for each configuration{effort}."

    chosen = []
    for run in runs:
        cell = study[[TUNED + key for key in keys]].sel(run.labels).max()  # all seeds have the same
        values = {key: cell[TUNED + key].item() for key in keys}
        stated = {key: f"{value:.4g}" for key, value in values.items() if np.isfinite(value)}
        chosen.append(run._replace(stated={key: run.stated[key] for key in keys if key in run.stated} | stated))
    groups = _group_settings(chosen, keys)
    yield f"The values are {'; '.join(f'{_format_settings(values)} for {name}' for name, values in groups.items())}."

    errors: list[float] = study[TUNING_ERROR].values.ravel().tolist() if TUNING_ERROR in study else []
    if error := _format_range(errors, ".2g"):
        yield f"Better values might lower a loss by an estimated {error}, which no interval includes."


def _describe_statistics(column: xr.DataArray, basis: str, margin: float) -> str:
    seeds = column[SEED].values.tolist()
    sentence = f"Each configuration was trained with {plural(len(seeds), 'seed')} ({', '.join(map(str, seeds))})"
    sentence += f", and judged by {column.attrs.get('long_name', column.name)}."
    if margin:
        sentence += f" The margin of parity is {100 * margin:g} %."
    return f"{sentence} {basis}".strip()


def _describe_versions(runs: Sequence[_Run]) -> str:
    versions = dict.fromkeys(item for run in runs for item in run.entry.header.get("versions", {}).items())
    if not versions:
        return "The versions of the software were not recorded."
    return f"The software was {listed([f'{name} {version}' for name, version in versions])}."
