"""One run of a sweep: trained in its own process, with its numbers stored beside its tape."""

import functools
import gc
import itertools
import json
import math
import os
import re
import time
import traceback
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import numpy as np

from workbench.algorithms.digest import digest
from workbench.analysis.run_sets.figures import BYTES_TOTAL, STORED_NAMES
from workbench.analysis.run_sets.labels import labels_of
from workbench.analysis.run_sets.logged import without_curves
from workbench.analysis.run_sets.reading import read_record, to_keep
from workbench.analysis.run_sets.records import FAILURES, RunRecord, record_of
from workbench.analysis.run_sets.sweep_files import (
    ARM,
    CHAOS,
    CRASHED,
    INPUTS,
    RECORD,
    RESULT,
    outcome_of,
    read_inputs,
    read_json,
    set_aside,
    write_versioned,
)
from workbench.config import RunConfig, flatten, from_toml, registry
from workbench.config.aliases import known_key
from workbench.config.arguments import ConfigLike, resolve_config
from workbench.config.capabilities import opens_corpus, plans_tokens, steps_in_process
from workbench.config.changes import change_config
from workbench.config.checkpoint_schedule import has_preset_checkpoints
from workbench.config.chosen_method import DEFAULT_METHOD
from workbench.config.derived import SCRIPT_CHECKPOINTS, pin_source
from workbench.config.given_keys import with_adapting
from workbench.config.grace_window import GRACE, GRACE_S, is_grace_duration
from workbench.config.keys import GROUPS, METHOD, SETTINGS, options_of, slot_of
from workbench.config.length import RunLength
from workbench.config.length.budgets import check_length
from workbench.config.methods import COUNTED_KEYS, METHODS, is_whole, method_of
from workbench.config.placeholders import key_variables
from workbench.config.script_trust import command_digest
from workbench.config.sizes import ModelSizes
from workbench.config.stored_keys import stored_key
from workbench.config.toml_text import settings_toml
from workbench.config.typed_settings import TYPED, read_settings
from workbench.errors import ConfigError
from workbench.faults.chaos import parse_chaos
from workbench.faults.kinds import NO_FAULTS, FaultPlan
from workbench.faults.plan import draw_virtual_chaos
from workbench.host.compile_cache import keep_compiled
from workbench.sweeps.arms import SweepArm, arm_changes, options_of_arms_parts
from workbench.sweeps.conditions import NO_CONDITIONS, Conditions, conditions_of, under_conditions, with_length
from workbench.sweeps.inputs import data_digest, script_inputs
from workbench.sweeps.parameter_counts import ParameterCounter
from workbench.sweeps.recording import UserFiles, read_log, recording, tracking
from workbench.sweeps.run_result import SweepRunResult
from workbench.sweeps.step_sizes import StepSize, count_step_sizes
from workbench.tape.errors import StorageFull
from workbench.tape.journal.file import read_header
from workbench.tape.reader import open_journal
from workbench.tape.run_folder import RunFolder, being_written
from workbench.tape.validity import CONFIG, DATA, changed_inputs
from workbench.training.batches.token_counts import TokenCounter, counting_tokens, estimate_seconds, has_nominal_tokens
from workbench.training.devices.room import DiskTooSmall
from workbench.training.devices.scheduler import PLACED
from workbench.training.script.errors import FilesAtRisk
from workbench.training.script.length import awaits_length, ending_after
from workbench.training.tensors.default_fragments import FragmentFitter
from workbench.training.trainer import Program
from workbench.utils.call_scope import call_scope
from workbench.utils.files import write_private
from workbench.utils.garbage import frozen_imports
from workbench.utils.keys.variables import hide_variable_keys
from workbench.utils.limits import RUNS_MAX, check_total, take_values
from workbench.utils.ownership import vacate
from workbench.utils.run_layout import RUN_LAYOUT

if TYPE_CHECKING:
    from workbench.virtual.results import TrainingProgress


class SweepAxis(NamedTuple):
    """Varied setting by its dotted key: values for the configuration, and labels for the coordinate.

    The last axis of a sweep may be that of ``along``. If its key is no setting, ``points`` has what each value changes.
    """

    key: str
    values: tuple[Any, ...]
    labels: tuple[Any, ...]
    is_along: bool = False
    points: tuple[SweepArm, ...] = ()


def find_along(axes: Sequence[SweepAxis]) -> SweepAxis | None:
    return next((axis for axis in axes if axis.is_along), None)


class SweepCell(NamedTuple):
    """One run of a sweep: index on each axis (the seed's last), settings in words, random faults, conditions."""

    place: tuple[int, ...]
    name: str
    config: RunConfig
    chaos: str = ""
    conditions: Conditions = NO_CONDITIONS
    # It replaces that of ``config``. Since it follows from the other runs and changes no weights, it is no part of a
    # run's identity: further values of a sweep outdate nothing.
    eval_every: int | None = None
    step_size: StepSize = StepSize()  # for planning only
    parameter_count: int | None = None  # counted only where an axis or the length needs it

    @property
    def has_first_seed(self) -> bool:
        """Whether this run has the sweep's first seed, as exactly one run of each combination of values does."""
        return self.place[-1] == 0


def name_cell(axes: Sequence[SweepAxis], side: Sequence[int]) -> str:
    """Return the combination with these indices in words."""
    return ", ".join(f"{axis.key} = {axis.labels[index]}" for axis, index in zip(axes, side, strict=True))


def group_by_point(cells: Sequence[SweepCell], axes: Sequence[SweepAxis]) -> list[list[SweepCell]]:
    """Return the runs that are compared with each other: those of each point, or without ``along`` all together."""
    along = find_along(axes)
    if along is None:
        return [list(cells)]
    groups: list[list[SweepCell]] = [[] for _ in along.values]
    for cell in cells:
        groups[cell.place[-2]].append(cell)
    return groups


def full_key(name: str) -> str:
    """Return the dotted key of a setting or of a part's option, for any of its spellings."""
    return name if name == CHAOS else known_key(name, TYPED)


def axis_of(key: str, values: Any) -> SweepAxis:
    """Return a setting with its values, of which it must take each."""
    key = full_key(key)
    if key in ("seed", "preset"):
        instead = "give seeds=5" if key == "seed" else "give one preset beside the sweep"
        raise ConfigError(f"{key} is not a setting to vary; {instead}", key=key)
    if isinstance(values, str) or not isinstance(values, Sequence | np.ndarray):
        raise ConfigError(f"{key} = {values!r:.60} is not a list; allowed: a list of values, as in [1, 2]", key=key)
    values = take_values(key, values, RUNS_MAX)
    if not values:
        raise ConfigError(f"{key} is an empty list; allowed: one value or more", key=key)
    plain = [value.item() if isinstance(value, np.generic) else value for value in values]
    typed = [{key: str(value)} if key == CHAOS else read_settings({key: value}) for value in plain]
    key = next(iter(typed[0])) if key in GROUPS else key  # a function in place of a group
    converted = tuple(pin_source(key, setting[key]) for setting in typed)
    if key == GRACE:  # as "fixed", all durations would be the same
        converted = tuple(setting.get(GRACE_S, setting[key]) for setting in typed)
    if len({str(value) for value in converted}) != len(converted):
        raise ConfigError(f"{key} = {values!r:.60} holds a value twice; allowed: each once", key=key)
    if key == GRACE:
        converted = tuple(map(_keep_unit, plain, converted, strict=True))
    return SweepAxis(key, converted, labels_of(key, converted))


def _keep_unit(typed: Any, converted: Any) -> Any:
    """Return a duration such as ``"200ms"`` as it was typed, so that it selects its runs; else the converted value."""
    return typed if isinstance(typed, str) and is_grace_duration(GRACE, typed) else converted


def base_of(
    config: ConfigLike | None,
    fixed: Mapping[str, Any],
    axes: Sequence[SweepAxis] = (),
    arms: Mapping[str, SweepArm] = {},
    trust: bool = False,
) -> RunConfig:
    """Return the configuration that all runs share; options of a part that varies are left to `cells_of`."""
    options = _options_of_swept_parts(fixed, axes) | options_of_arms_parts(fixed, arms)
    shared = {key: value for key, value in fixed.items() if key not in options}
    base = resolve_config(config, shared, trust)
    if base.script.checkpoints and SCRIPT_CHECKPOINTS not in read_settings(shared):
        base = change_config(base, derived={SCRIPT_CHECKPOINTS: 0})
    if has_preset_checkpoints(base) and "checkpoint_every" not in read_settings(shared):
        return change_config(base, derived={"checkpoint_every": 0})  # they would take many times the space of the tapes
    return base


def _options_of_swept_parts(fixed: Mapping[str, Any], axes: Sequence[SweepAxis]) -> dict[str, Any]:
    options = {}
    for axis in axes:
        for key, value in fixed.items():
            if key not in SETTINGS and slot_of(key) == axis.key:
                if not any(key in options_of(axis.key, part) for part in axis.values if part):
                    raise ConfigError(f"{key} is an option of none of {', '.join(axis.labels)}", key=key)
                options[key] = value
    return options


def _tuned_keys(method: str, base: RunConfig, fixed: Mapping[str, Any]) -> list[str]:
    """Return the usual settings of a swept method that ``fixed`` may override: none that spell out another method."""
    usual = list(METHODS[method].usual)
    if method == base.method:
        return usual
    if is_whole(fixed):
        return []
    if base.method == DEFAULT_METHOD:
        return usual
    return [key for key in usual if key not in METHODS[base.method].values]


def cells_of(
    base: RunConfig,
    fixed: Mapping[str, Any],
    axes: Sequence[SweepAxis],
    seeds: Sequence[int],
    arms: Mapping[str, SweepArm] = {},
    conditions: Mapping[str, Any] = {},
) -> list[SweepCell]:
    """Return all runs: the first seed of each combination, then the second, and so on.

    Settings in ``fixed`` take precedence over a method's usual settings, unless they are those of another method.
    ``arms`` are the values of the axis `ARM`, and ``conditions`` those of all runs.
    Raises ConfigError: a combination is impossible; it names each arm that is.
    """
    count = math.prod(len(axis.values) for axis in axes) * len(seeds)
    check_total("runs", count, RUNS_MAX, "seeds")
    _refuse_overlaps(arms, axes)
    along = find_along(axes)
    # An error of all runs names none of them. A log is read once, since it may be large, or still grow.
    conditions = {**conditions, "cluster": conditions_of(conditions).cluster}
    asked_for = read_settings(fixed)
    options = _options_of_swept_parts(fixed, axes) | options_of_arms_parts(fixed, arms)
    given = {key: value for key, value in flatten(base).items() if key in asked_for}
    # data_parallel is applied again, so that a swept batch is that of each learner, as on the command line
    joint = {METHOD: "data_parallel"} if asked_for.get(METHOD) == method_of(flatten(base)) == "data_parallel" else {}

    def configured(chosen: dict[str, Any], counter: TokenCounter) -> tuple[RunConfig, Conditions, set[str]]:
        """Return a combination's run, its conditions, and the keys that the combination sets."""
        arm = arms[chosen.pop(ARM)] if ARM in chosen else SweepArm()
        if along is not None and along.points:
            point = along.points[along.values.index(chosen.pop(along.key))]
            arm = SweepArm({**arm.settings, **point.settings}, {**arm.conditions, **point.conditions})
        own = conditions_of({**conditions, **arm.conditions})
        changes = arm_changes({**arm.settings, **chosen}, base, own.keep_global_batch)
        chosen = read_settings({key: value for key, value in changes.items() if key not in chosen}) | chosen
        usual = _tuned_keys(chosen[METHOD], base, asked_for) if METHOD in chosen else []
        for key, value in options.items():
            if (part := chosen[slot_of(key)]) and key in options_of(slot_of(key), part):
                chosen.setdefault(key, value)
        config = base.set({**joint, **{key: given[key] for key in usual if key in given}, **chosen})
        config = counter.resolve_epochs(config)
        if config.learners * config.data.streams == 1:  # one process stands for the chips of all the sweep's learners
            own = own._replace(cluster_learners=base.learners * base.data.streams)
        return config, own, set(chosen)

    errors = dict[str, ConfigError]()
    drafts = []
    with counting_tokens() as counter:
        parameter_counter = ParameterCounter(counter.workers)
        for place in itertools.product(*(range(len(axis.values)) for axis in axes)):
            chosen = {axis.key: axis.values[i] for axis, i in zip(axes, place, strict=True)}
            labels = {axis.key: axis.labels[i] for axis, i in zip(axes, place, strict=True)}
            name = name_cell(axes, place)
            chaos = str(chosen.pop(CHAOS, ""))
            with _noting_error(errors, labels):
                config, own, own_keys = configured(chosen, counter)
                cell = SweepCell(place, name, config, chaos, own)
                if along is not None or own.tokens_per_parameter:
                    cell = cell._replace(parameter_count=parameter_counter.count(config))
                drafts.append(_DraftCell(cell, labels, own_keys))

        combinations = _finish_cells(drafts, asked_for.keys(), counter, errors)
        step_sizes = count_step_sizes([cell.config for cell in combinations], counter)
    if errors:
        first = next(iter(errors.values()))
        advice = _remaining_arms([name for name in arms if name not in errors])
        raise ConfigError("\n".join([*map(str, errors.values()), *advice]), code=first.code, key=first.key)
    return [
        cell._replace(place=(*cell.place, index), config=cell.config.set(seed=seed), step_size=step_size)
        for index, seed in enumerate(seeds)
        for cell, step_size in zip(combinations, step_sizes, strict=True)
    ]


class _DraftCell(NamedTuple):
    """A combination without its fragments and length, with its ``labels`` by axis and the keys that it sets."""

    cell: SweepCell
    labels: Mapping[str, Any]
    own_keys: set[str]


def _finish_cells(
    drafts: Sequence[_DraftCell], fixed_keys: Collection[str], counter: TokenCounter, errors: dict[str, ConfigError]
) -> list[SweepCell]:
    """Return the cells with their fragments and their length; one that is impossible goes into ``errors`` instead."""
    fitter = FragmentFitter(counter.workers)
    planned_and_fitted = {(draft.cell.config.fragments, fitter.count(draft.cell.config)) for draft in drafts}
    cells = []
    for cell, labels, own_keys in drafts:
        config = cell.config
        if len(planned_and_fitted) > 1:  # equally many merges would give the runs unequal steps
            config = with_adapting(config, set(COUNTED_KEYS) - own_keys)
        with _noting_error(errors, labels):
            given = {*fixed_keys, *own_keys}
            config, conditions = with_length(fitter.fit(config), cell.conditions, given, counter, cell.parameter_count)
            cells.append(cell._replace(config=config, conditions=conditions))
    return cells


@contextmanager
def _noting_error(errors: dict[str, ConfigError], labels: Mapping[str, Any]) -> Iterator[None]:
    """Catch the refusal of a combination, and keep it in ``errors`` if it is the first of its arm."""
    try:
        yield
    except ConfigError as error:
        where = ", ".join(f"{key} = {label}" for key, label in labels.items())
        errors.setdefault(labels.get(ARM, ""), ConfigError(f"{where}: {error}", code=error.code, key=error.key))


def _remaining_arms(names: Sequence[str]) -> list[str]:
    """Return the line that offers the arms that can run, if there are any."""
    if len(names) == 1:
        return [f"only the arm {names[0]!r} can run (--arm), which leaves nothing to compare it with"]
    return [f"the other arms can run (--arm): {', '.join(map(repr, names))}"] if names else []


def _refuse_overlaps(arms: Mapping[str, SweepArm], axes: Sequence[SweepAxis]) -> None:
    swept = [axis.key for axis in axes]
    if twice := [key for key in swept if swept.count(key) > 1]:
        raise ConfigError(f"{twice[0]} is swept twice; keep one", key=twice[0])
    along = find_along(axes)
    if along is not None:
        _refuse_overlaps_of_points(along, arms, swept)
    for name, arm in arms.items():
        for key in arm.settings:
            if key in swept or key in ("seed", "preset"):
                raise ConfigError(f"arm = {name}: an arm cannot set {key}, which the sweep gives", key=key)


def _refuse_overlaps_of_points(along: SweepAxis, arms: Mapping[str, SweepArm], swept: Collection[str]) -> None:
    """Raise `ConfigError` if a point sets what an arm or another axis sets, since one of them would be ignored."""
    owners = {key: "the sweep" for key in (*swept, "seed", "preset") if key != along.key}
    for name, arm in arms.items():
        owners |= dict.fromkeys([*arm.settings, *arm.conditions], f"the arm {name!r}")
    for point in along.points:
        for key in (*point.settings, *point.conditions):
            if key in owners:
                text = f"a point of {along.key} cannot set {key}, which {owners[key]} gives"
                raise ConfigError(text, code="conflict", key=key)


def file_name(cell: SweepCell) -> str:
    """Return the name of a cell for a folder. It has stored keys, since outdated runs are found by this name.

    Examples
    --------
    >>> file_name(SweepCell((0, 1), "merge = rda, inner.learning_rate = 0.001", RunConfig(seed=1)))
    'merge-rda_inner.rate-0.001_seed-1'
    """
    text = re.sub(r"[\w.]+(?= = )", lambda key: stored_key(key[0]), cell.name)
    text = text.replace(", ", "_").replace(" = ", "-")
    return re.sub(r"[^\w.-]+", "-", f"{text[:80]}_seed-{cell.config.seed}").lstrip("_")


MERGES = "merges"
TRACEBACK = "traceback.txt"
"""Files in a run's folder: its merges so far, and why it crashed."""


class RunSpec(NamedTuple):
    """Folder, configuration, custom parts, random faults and identity (`identities_of`) of a run, for its process."""

    folder: str
    toml: str
    sources: tuple[tuple[str, str], ...]
    chaos: str = ""
    identity: str = ""
    conditions: Conditions = NO_CONDITIONS
    array_folders: tuple[str, ...] = ()
    eval_every: int | None = None  # as in `SweepCell`
    keeps_tape: bool = True

    @property
    def inputs(self) -> dict[str, str]:
        """The inputs that are known before it trains; all seeds of a configuration have the same."""
        settings = re.sub(r"(?m)^seed = .*", "", self.toml, count=1) + self.chaos + self.conditions.identity
        return {CONFIG: f"{digest(settings.encode()):016x}", **json.loads(self.identity or "{}")}


def order_of(cell: SweepCell, out: Path, identity: str) -> RunSpec:
    """Return a run with its folder in ``out``, whose name ends in a digest of everything that determines the result."""
    config = cell.config if cell.config.machine.threads else cell.config.set({"machine.threads": 1})
    toml = settings_toml(config)  # a cached run serves all equal configurations, however they came about
    mark = f"{digest((toml + identity + cell.chaos + cell.conditions.identity).encode()):016x}"
    folder = out / f"{file_name(cell)}_{mark}"
    known = sorted(out.glob(f"*_{mark}"))
    if known and folder not in known:  # cells with equal settings keep their own folders, and so their own places
        folder = known[0]
    check_chaos(config, cell.chaos)
    needed = toml + command_digest(config.script)
    sources = tuple((digest, source) for digest, source in registry.trusted().items() if digest in needed)
    folders = registry.folders_with_arrays(source for _, source in sources)
    return RunSpec(
        str(folder), toml, sources, cell.chaos, identity, cell.conditions, folders, eval_every=cell.eval_every
    )


def result_of(order: RunSpec) -> SweepRunResult | None:
    """Return the result of a run; None if it has not ended, or if one of its inputs has changed since."""
    folder = Path(order.folder)
    if changed_inputs(read_inputs(folder), order.inputs):
        return None
    return stored_result(folder)


def stored_result(folder: Path) -> SweepRunResult | None:
    """Return the result in a run's folder, even an outdated one; None if it is missing or damaged."""
    content = read_json(folder / RESULT)
    if content is None:
        return None
    is_finished = "val_loss" in content
    lacks_variables = any(name not in content for name in STORED_NAMES.values())
    if is_finished and lacks_variables:  # an earlier release stored fewer
        record = read_record(folder)
        content = {**record.figures, **content}
        if BYTES_TOTAL in record.figures:  # the record's bytes are the corrected ones
            content |= {name: record.figures.get(name) for name in ("bytes", "bytes_down")}
    return cast(SweepRunResult, content)


def changed_inputs_of(folder: Path) -> list[str]:
    """Return the paths that the custom parts or the script of a sweep's run read, and that have changed since."""
    return list(filter(os.path.isabs, changed_inputs(read_inputs(folder))))


def read_run_progress(order: RunSpec) -> tuple[int, float]:
    """Return the rounds that a run has done, and the used share of its nearest limit; zeros before its first report."""
    try:
        rounds, share = (Path(order.folder) / MERGES).read_text(encoding="utf-8").split()
        return int(rounds), float(share)
    except OSError, ValueError:
        return 0, 0.0


def _write_progress(folder: Path, now: TrainingProgress) -> None:
    write_private(folder / MERGES, b"%d %f" % (now.merges + now.declined, now.toward_limit.share or 0.0))


@functools.cache
def _freeze_libraries() -> None:
    """Exempt the imported libraries from the collection before each run, which is a tenth of a short run otherwise."""
    with frozen_imports():
        import workbench.virtual.train  # noqa: F401


_run_numbers = itertools.count()


def _collect_last_run() -> None:
    """Free the world of this process's last run, which is full of cycles: the pool has no room for two."""
    gc.collect()
    is_after_first_run = next(_run_numbers) == 1
    if is_after_first_run and PLACED in os.environ:
        gc.freeze()  # JAX's traces stay, and to search them would be a twenty-fifth of each short run


def _prepare_worker() -> None:
    keep_compiled()
    if PLACED in os.environ:  # any other process may be the caller's
        _freeze_libraries()


def _load(order: RunSpec) -> tuple[RunConfig, list[str]]:
    """Return the configuration of a run, and the sources of its custom parts."""
    registry.trust(dict(order.sources))
    registry.look_in(order.array_folders)
    sources = registry.sources_in(order.toml)
    with tracking(sources):  # reading the configuration may execute them
        config = from_toml(order.toml)
        if order.eval_every not in (None, config.eval_every):
            config = config.set(eval_every=order.eval_every)
    return config, sources


@call_scope()
def check_run(
    order: RunSpec, needs_loss: bool = False, tries_placeholders: bool = False, has_trial: bool = True
) -> tuple[ModelSizes, int] | None:
    """Return the sizes of a run's model, and the memory that JAX has on its accelerator [bytes]; None if it crashes.

    `ConfigError` if the run would be refused at its start, or lacks a needed loss.
    """
    _prepare_worker()
    from workbench.training.script.placeholder_trials import check_placeholders
    from workbench.virtual.step_traces import read_trace
    from workbench.virtual.train import prepare_program

    try:
        config, sources = _load(order)
        check_length(config)
        under_conditions(config, order.conditions)
        if config.virtual.trace:
            read_trace(config.virtual.trace)
        with tracking(sources), read_log():  # the runs of this worker will use the modules that are imported here
            program = prepare_program(config, has_trial=has_trial, warns_of_statistics=False)
            faults_of(program.config, order.chaos)
        if RunLength.of(program.config).is_endless:  # only now, since a script gives its own length
            line = "the runs of a sweep must end; give rounds, total_steps or a budget such as until.tokens"
            raise ConfigError(line, code="conflict", key="rounds")
        if not program.evaluates and needs_loss:
            raise ConfigError(
                "the script has no validation loss to decide by; give its join an evaluate=, or decide by another "
                "number (--by)",
                code="conflict",
                key="script.command",
            )
        if tries_placeholders:
            with read_log():
                check_placeholders(program)
        with tracking(sources):
            return _measured(program)
    except ConfigError:
        raise
    except Exception:  # the run will crash in the same way, and keep the traceback
        return None


def _measured(program: Program) -> tuple[ModelSizes, int]:
    from workbench.training.preflight.memory import device_memory, traced_sizes
    from workbench.training.program import TrainingProgram

    if not isinstance(program, TrainingProgram):
        return ModelSizes(sum(program.fragmentation.sizes), sum(tensor.size for tensor in program.frozen.values())), 0
    if not (limit := device_memory()):
        return traced_sizes(program), 0
    return traced_sizes(program)._replace(step_bytes=program.train_step.measure_memory(program.batch(0, 1))), limit


@call_scope()
def train(order: RunSpec) -> SweepRunResult:
    """Train a run, store its inputs and its result in its folder, and return the result, also if it failed."""
    _collect_last_run()
    folder = Path(order.folder)
    clear(folder)
    _prepare_worker()
    config, sources = _load(order)
    data = {DATA: data_digest(config)} if opens_corpus(config) else {}  # it may have changed since the sweep began
    with recording(UserFiles(sources, cwd=config.script.cwd, key_variables=key_variables(config.script))) as inputs:
        result = _trained(order, config)
    if outcome_of(result) != CRASHED:
        modules = {} if steps_in_process(config) else script_inputs(read_header(RunFolder(folder).journal))
        write_versioned(folder / INPUTS, order.inputs | data | inputs | modules)
    write_private(folder / RESULT, json.dumps(result).encode())
    return result


def _trained(order: RunSpec, config: RunConfig) -> SweepRunResult:
    from workbench.virtual.results import RunFailed
    from workbench.virtual.train import prepare_program, train_program

    folder = Path(order.folder)
    began = time.monotonic()
    try:
        config, planned_faults = under_conditions(config, order.conditions)
        # Its config has the length that a script gives. `check_run` has made the trial.
        program = prepare_program(config, has_trial=False, checks_data=False, warns_of_statistics=False)
        random_faults = faults_of(program.config, order.chaos)
        run = train_program(  # without the warnings about the data, which the sweep has given once
            program,
            folder,
            random_faults + planned_faults if planned_faults.faults else random_faults,
            lambda now: _write_progress(folder, now),
            began,
            autosaves=False,
            logs_idle=False,
            keeps_tape=order.keeps_tape,
        )
        record = record_of(run.tape if order.keeps_tape else open_journal(folder))
        write_versioned(folder / RECORD, to_keep(record, folder))
        result = result_from(record)
    except RunFailed as failure:
        result = SweepRunResult(outcome=failure.outcome, lost=str(failure))
    except StorageFull, DiskTooSmall, FilesAtRisk:  # no other run would fare better
        raise
    except Exception as error:
        result = store_crash(order, registry.line_about(error))
        write_private(folder / TRACEBACK, hide_variable_keys(traceback.format_exc()).encode())
    return result


def store_crash(order: RunSpec, cause: str) -> SweepRunResult:
    """Store and return the result of a run that crashed; the next call of its sweep tries it again."""
    result = SweepRunResult(outcome=CRASHED, lost=f"{CRASHED}: {cause}")
    Path(order.folder).mkdir(mode=0o700, parents=True, exist_ok=True)
    write_private(Path(order.folder) / RESULT, json.dumps(result).encode())
    return result


def result_from(record: RunRecord) -> SweepRunResult:
    """Return the result of a run that reached its end. Its record may still show that it has diverged."""
    if record.outcome in FAILURES:
        return SweepRunResult(outcome=record.outcome, lost=record.failure)

    result = cast(SweepRunResult, dict(record.figures))
    if record.validation_set:
        result["validation_set"] = record.validation_set
    if record.part_failures:
        result["part_failures"] = record.part_failures
    if record.exclusions:
        result["exclusions"] = record.exclusions
    if record.skipped_merges:
        result["skipped_merges"] = record.skipped_merges
    if record.logged:
        result["logged"] = without_curves(record.logged)
    result["too_short"] = record.too_short  # even if empty, since its absence marks a result of an earlier release
    return result


def faults_of(config: RunConfig, chaos: str) -> FaultPlan:
    if chaos and awaits_length(config):  # only checked here; its run gets the script's length first
        config = ending_after(config, 0)
    return draw_virtual_chaos(chaos, config, estimate_seconds(config)) if chaos else NO_FAULTS


def check_chaos(config: RunConfig, chaos: str) -> None:
    """Refuse impossible random faults. If their number depends on real batches, that is left to `check_run`."""
    needs_batches = config.until.tokens and plans_tokens(config) and not has_nominal_tokens(config)
    if chaos and needs_batches:
        parse_chaos(chaos, config, horizon_s=0.0)
    else:
        faults_of(config, chaos)


def clear(folder: Path) -> None:
    """Delete the remains of an interrupted or crashed run; set aside a finished one whose inputs have changed."""
    if being_written(folder):
        raise ConfigError(f"{folder} is being trained by another process; wait for it, or give another folder (out)")
    if (folder / INPUTS).exists():
        set_aside(folder, folder.name.rpartition("_")[0])
    else:
        vacate(folder, RUN_LAYOUT)
