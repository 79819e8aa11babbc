"""Settings x seeds with real gradients in virtual time, as one labelled Dataset."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

import xarray as xr

from workbench.analysis.compare.settings import WITHIN
from workbench.analysis.run_sets.figures import number
from workbench.analysis.run_sets.sweep_files import (
    ARM,
    CRASHED,
    PLACE,
    RESULT,
    SWEEP,
    TUNING,
    SweepPlace,
    outcome_of,
    read_inputs,
    write_versioned,
)
from workbench.config import RunConfig, flatten
from workbench.config.aliases import unquoted_numbers, with_known_keys
from workbench.config.capabilities import plans_tokens
from workbench.config.continuation import continuation_warnings
from workbench.config.custom_code.named_files import announce_code
from workbench.config.keys import METHOD, options_of, resolve_options, slot_of
from workbench.config.learning_rates import has_unknown_outer_learning_rate
from workbench.config.load import SCRIPT, TYPED
from workbench.config.methods import merges_per_period, step_tokens
from workbench.config.placeholders import UNFITTED_SCHEDULE, takes_batch, takes_steps
from workbench.config.script_trust import require_trusted, trust_command
from workbench.config.validate import idle_in_all
from workbench.datasets.prepare import data_warnings
from workbench.errors import ConfigError
from workbench.faults.default_durations import describe_default_durations
from workbench.faults.scenario import plan_of
from workbench.protocol.divergence import DIVERGED
from workbench.sweeps.arms import ArmsSpec, chosen_arms, split_conditions
from workbench.sweeps.conditions import ignores_transfer_steps
from workbench.sweeps.dispatch import train_runs
from workbench.sweeps.duration import workload_text
from workbench.sweeps.evaluation_points import align_evaluations
from workbench.sweeps.inputs import identities_of
from workbench.sweeps.outdated import OUTDATED_BY, forget_outputs, mark_outdated, outdated_by, stored_runs
from workbench.sweeps.paper.catalog import adapt_study, is_study, study_spec
from workbench.sweeps.paper.corpus import DICTIONARY, corpus_folder, write_corpus
from workbench.sweeps.parity import checked_margin
from workbench.sweeps.published import annotated
from workbench.sweeps.results import TrainedCells, labelled, no_effect_notes, typed_names
from workbench.sweeps.search_space import TuningResult
from workbench.sweeps.spec import SweepSpec, is_file_of_study, read_sweep, spec_toml
from workbench.sweeps.starts import SharedStarts
from workbench.sweeps.training import (
    RunSpec,
    SweepAxis,
    SweepCell,
    axis_of,
    base_of,
    cells_of,
    order_of,
    result_of,
)
from workbench.sweeps.tuning import (
    HyperparameterSearch,
    Side,
    TuneSpec,
    searches_of,
    tune_sides,
    used_keys,
    with_tuned_values,
)
from workbench.tape.run_folder import free_name
from workbench.tape.validity import changed_inputs, outdated_text, refuse_mixed
from workbench.utils.files import typed, write_private
from workbench.utils.limits import SEEDS_MAX, check_total
from workbench.utils.logs import NO_PREFIX
from workbench.utils.ownership import foreign_files
from workbench.utils.paths import local_path
from workbench.utils.progress import ProgressCallback
from workbench.utils.run_layout import holds_run

logger = logging.getLogger(__name__)

FOLDER = "runs/sweep"
SEEDS = 5
"""Number of seeds by default."""


def sweep(
    settings: Mapping[str, Any] | str | Path | None = None,
    *,
    seeds: int | Sequence[int] | None = None,
    config: RunConfig | None = None,
    out: str | Path = FOLDER,
    chaos: str = "",
    on: str = "",
    progress: ProgressCallback | None = None,
    tune: TuneSpec = None,
    trust: bool = False,
    arms: ArmsSpec = None,
    search: str | None = None,
    margin: float | None = None,
    **fixed: Any,
) -> xr.Dataset:
    """Train every combination of settings with every seed, in virtual time with real gradients.

    The runs use all cores, as far as the free memory allows; the load of the machine does not change the results.
    Finished runs stay in ``out``: after Ctrl-C the same call continues, and further values or seeds train only the new
    runs.

    Parameters
    ----------
    settings : mapping or path, optional
        Lists of values by key, as in ``{"merge": ["rda", "mean"]}``; ``method`` and ``chaos`` are keys too.  Or a TOML
        file (`docs/analyse/sweeps.md`), or the name of one of the paper's studies, such as ``"paper/failures"``.
    seeds : int or sequence of int
        Number of seeds, starting with the run's own, or a list of them; 5 by default.
    config : RunConfig, optional
        Configuration that all runs share.
    out : path
        Folder of the runs; each has a tape. In place of ``runs/sweep`` a study has its own, ``runs/paper-NAME``.
    chaos : str
        Random faults, as in ``mtbi=40s,kinds=kill,stall``; runs with the same seed have them at the same times.
    on : str
        ``ray`` trains on a Ray cluster (`docs/analyse/sweeps.md`); by default the runs train on this machine.
    progress : callable, optional
        Called with (merges done, merges, remark); merges is None if only a script's budget ends the runs.
    tune : bool, list of str or mapping, optional
        Hyperparameters that are first tuned for each combination, on two other seeds: True for the inner and outer
        learning rate, keys, or a first grid by key. A grid is widened until its best value is inside.
    trust : bool
        Whether a script's command from ``config`` or from the TOML file may be executed.
    arms : mapping or list of str, optional
        Named configurations along a dimension ``arm``, as in ``{"A": {"merge": "mean", "outer_lr": 0.7}, "B": {}}``.
        A list chooses among the arms of a file or study.
    search : str, optional
        How to tune: ``grid``, the default, or ``local``, which moves from each run's values to better neighbours.
    margin : float, optional
        Margin of parity for `workbench.verdict`, as a share of the loss.
    **fixed
        Settings of all runs by name: ``preset="tiny-4"``, ``until_tokens=1e6``, ``slow=[1, 1, 1, 2]``. Also their
        conditions (`docs/analyse/sweeps.md`): ``total_steps=400``, ``budget="time"``, ``cluster="paper"``.

    Returns
    -------
    xarray.Dataset
        ``val_loss`` and other numbers, the ``outcome`` and the folder of each ``run``; dimensions are the settings and
        ``seed``. Numbers of a failed run are NaN, also those of a run that Ctrl-C left out (then the attribute
        ``interrupted`` is 1). ``wb.open_runs(results)`` adds the curves of the loss. A dimension has the stored key
        of its setting, such as ``period`` for ``sync_interval``. If you typed another name, a note shows the
        ``results.rename(...)`` that restores it.

    Raises
    ------
    ConfigError
        A combination is impossible; nothing was trained.

    Notes
    -----
    The folder of a run is named by the swept values, the seed and a hash. The runs do not save the checkpoints of a
    small preset, unless you give the sweep ``checkpoint_every``. With ``until.tokens``, the settings ``rounds`` and
    ``inner.decay_steps`` apply only if you give them too. The time of a script, a custom model or custom data cannot be
    estimated in advance, but the progress report soon has it.

    ``eval_every`` is converted for each configuration, so that all plan the same tokens between two evaluations. The
    shortest such interval counts, rounded to whole merges of all. Faults, slow learners and ``pace=any_step`` move the
    tokens of a merge, and a cached run keeps its evaluations; verdicts allow for that. Nothing is converted if you
    sweep ``eval_every``, give it to an arm, or set ``until.loss``.

    An arm may set ``quorum = "learners"`` to wait for all learners. It may also have a text ``paper``, which tables
    show beside its results. If every arm chooses a part, such as a codec, an option of the whole sweep like
    ``codec.feedback`` applies to the arms whose part has it.

    Under a ``cluster``, a learner pauses while it resizes, and has a smaller batch while slices are missing; a script
    makes longer steps instead. A data-parallel arm pauses as a whole at every failure. Under a cluster and with
    scavenging, the learning rate schedule of each run is fitted to the global steps that it is expected to make. That
    does not apply if you give ``inner.decay_steps``, and it does not allow for waiting on slow links or learners. A
    script gets that number as ``{steps}``. Because its steps are longer while slices are missing, it makes 1 to 3 %
    fewer under the cluster ``paper``. With ``inner.schedule_by=tokens`` the schedule ends with the tokens instead,
    however many steps they take. Scavenged learners leave at a fixed merge. The time in which they fetch their state is
    lost to them, so in a short run they may never train.

    Tuning trains in ``out/tuning``, and extends or moves its grid up to 8 times. A point with a failed seed is ruled
    out. A configuration skips hyperparameters that it does not use, such as the outer learning rate of plain averaging.
    ``tune=True`` leaves out a learning rate that is swept. In a custom outer optimiser it tunes a float option named
    ``learning_rate``, ``lr`` or ``rate``, and warns you if there is none; the verdict then has the caveat ``untuned``.
    With a training script whose command has ``{batch:N}``, it tunes a factor on the script's learning rate, and so do
    the paper's studies. With any other script it is refused; write ``tune=["outer_learning_rate"]`` there.

    Examples
    --------
    >>> results = wb.sweep({"merge": ["rda", "mean"]}, seeds=5, preset="tiny-4")  # doctest: +SKIP
    >>> print(wb.verdict(results))  # doctest: +SKIP
    """
    options: dict[str, Any] = {"tune": tune, "arms": arms, "search": search, "margin": margin}
    plan = planned(settings, seeds=seeds, config=config, chaos=chaos, trust=trust, **options, **fixed)
    results = plan.run(out, progress, on)
    if names := typed_names(plan.spec, results):
        logger.info("the results use the settings' stored keys; for the names you typed, call .rename(%s)", str(names))
    return results


class SweepPlan(NamedTuple):
    """The runs of a sweep, and the searches that tune its sides first.

    spec: all that was asked for, from the file and from the caller
    study: name of the paper's study that it is; "" for any other sweep
    """

    axes: list[SweepAxis]
    seeds: list[int]
    cells: list[SweepCell]
    searches: Mapping[Side, HyperparameterSearch] = {}
    spec: SweepSpec = SweepSpec({}, {})
    study: str = ""

    def warnings(self) -> list[str]:
        """Return what limits the comparison and is known before training."""
        configs = [cell.config for cell in self.cells if cell.place[-1] == 0]
        swept = [note for config in configs for note in no_effect_notes(config, self.axes)]
        notes = list(dict.fromkeys([*swept, *idle_in_all(configs, "virtual")]))
        tokens = [_planned_tokens(config) for config in configs if plans_tokens(config) and not config.until.seconds]
        has_steps = any(cell.conditions.total_steps for cell in self.cells)  # its arms differ in tokens on purpose
        if tokens and not has_steps and min(tokens) < (1 - WITHIN) * max(tokens):
            notes.append(
                f"the runs train on about {min(tokens):,} to {max(tokens):,} tokens; one until.tokens in place of "
                "rounds makes them equal"
            )
        if any(cell.chaos and cell.config.data.streams > 1 for cell in self.cells):
            notes.append(
                "chaos is drawn for each learner, so the single process of data_parallel gets fewer faults than "
                "the learners that it stands for; elastic_data_parallel gets the same faults as they do"
            )
        scripts = [cell.config.script for cell in self.cells if cell.conditions.cluster and cell.config.until.seconds]
        if any(takes_batch(script) and not takes_steps(script) for script in scripts):
            notes.append(UNFITTED_SCHEDULE)
        if self.spec.tune is True and any(has_unknown_outer_learning_rate(config) for config in configs):
            notes.append(
                "an outer optimiser is not tuned, because it has no float option named learning_rate, lr or rate; "
                'name its option, as in tune=["inner.learning_rate", "outer.step_size"], or replace an optax object '
                "with a function that takes learning_rate and returns it; a schedule needs an option named peak"
            )
        if any(ignores_transfer_steps(cell.config, cell.conditions) for cell in self.cells):
            notes.append("transfer_steps has no effect where virtual.bandwidth is given")
        notes += describe_default_durations(table for cell in self.cells for table in cell.conditions.fault_tables)
        notes += dict.fromkeys(warning for config in configs for warning in continuation_warnings(config))
        return [*notes, *self.corpus_warnings()]

    def corpus_warnings(self) -> list[str]:
        """Return the warnings about the runs' corpora, such as a leak. It tokenizes what the cache lacks."""
        corpora = dict.fromkeys(cell.config.data for cell in self.cells if cell.place[-1] == 0)
        return list(dict.fromkeys(warning for data in corpora for warning in data_warnings(data)))

    def run(
        self, out: str | Path, progress: ProgressCallback | None = None, on: str = "", needs_loss: bool = False
    ) -> xr.Dataset:
        """Tune and train as `sweep` does; report warnings and failed runs on stderr.

        With ``needs_loss`` a script that has no validation loss is refused before any run.
        """
        if on not in ("", "ray"):
            raise ConfigError(f"on = {on!r:.60} is not a place to train; allowed: 'ray', or nothing for this machine")
        for cell in self.cells:
            require_trusted(cell.config.script)
            if cell.conditions.faults and cell.place[-1] == 0:  # refused before any worker starts
                plan_of(cell.conditions.fault_tables, cell.config)
        self.prepare_corpus()
        for warning in self.warnings():
            logger.warning("%s", warning)
        if self.study and str(out) == FOLDER:
            out = Path(FOLDER).with_name(self.study.replace("/", "-"))
        _refuse_run_folder(local_path(out, "out"))
        self._announce(local_path(out, "out"), on)
        if self.study:
            self._store_file(local_path(out, "out"))

        def train_trials(cells: list[SweepCell]) -> dict[SweepCell, float] | None:
            trials, _ = train_all(cells, Path(out, TUNING), progress, on=on, needs_loss=True)
            _report_failures(trials, expected=DIVERGED)
            return _losses(trials)

        tuned = tune_sides(self.searches, train_trials)
        if tuned is None:
            return self._labelled({}, None).assign_attrs(interrupted=1)
        runs, interrupted = train_all(with_tuned_values(self.cells, tuned), out, progress, on=on, needs_loss=needs_loss)
        _report_failures(runs)
        self._store_places(runs, tuned)
        return self._labelled(runs, tuned).assign_attrs(interrupted=int(interrupted))

    @property
    def first_trials(self) -> list[SweepCell]:
        """The runs with which tuning begins."""
        return [cell for search in self.searches.values() for _, cells in search.trials() for cell in cells]

    def prepare_corpus(self) -> None:
        """Write the corpus of the paper's studies into the cache, if these runs need it and it is not there yet."""
        if any(cell.config.data.path == str(corpus_folder()) for cell in self.cells):
            write_corpus(DICTIONARY, corpus_folder())

    def _announce(self, out: Path, on: str) -> None:
        """Log the number of runs that are left to train, and their expected time."""
        trials: list[SweepCell] = []

        def cached_losses(cells: list[SweepCell]) -> dict[SweepCell, float] | None:
            trials.extend(uncached(cells, out / TUNING, on))
            return None if trials else _losses(stored_runs(orders_of(cells, out / TUNING, on)))

        tuned = tune_sides(self.searches, cached_losses)
        runs = self.cells if tuned is None else uncached(with_tuned_values(self.cells, tuned), out, on)
        if runs:
            logger.info("%s", workload_text([cell.config for cell in runs], [cell.config for cell in trials], on))

    def _store_file(self, out: Path) -> None:
        """Write a study's file beside its runs, so that its page and its shared file have its question and figures."""
        if foreign_files(out / SWEEP, is_file_of_study):
            line = f"{out / SWEEP} is not the file of a study, and would be replaced; give another folder (out)"
            raise ConfigError(line, code="conflict", key="out")
        out.mkdir(parents=True, exist_ok=True)
        try:
            write_private(out / SWEEP, spec_toml(self.spec).encode())
        except TypeError:  # a function from Python has no text; pages then read the runs alone
            (out / SWEEP).unlink(missing_ok=True)

    def _labelled(self, runs: TrainedCells, tuned: Mapping[Side, TuningResult] | None) -> xr.Dataset:
        return annotated(labelled(self.axes, self.seeds, runs, tuned), self.spec)

    def _store_places(self, runs: TrainedCells, tuned: Mapping[Side, TuningResult]) -> None:
        """Note in each run's folder what was swept and tuned, for `workbench.open_runs` and `workbench.compare`."""
        for cell, (order, result) in runs.items():
            values = {axis.key: axis.values[index] for axis, index in zip(self.axes, cell.place[:-1], strict=True)}
            best = tuned.get(cell.place[:-1], TuningResult({}))
            place = SweepPlace(values, cell.config.seed, list(best.values), list(best.at_edge))
            if result is not None:
                with suppress(OSError):  # a folder that cannot be written still serves its cached results
                    write_versioned(Path(order.folder, PLACE), place._asdict())

    def so_far(self, out: Path) -> xr.Dataset:
        """Return the dataset as from `sweep`, with NaN for unfinished runs; the attribute `OUTDATED_BY` marks it."""
        tuned = tune_sides(self.searches, lambda cells: _losses(stored_runs(orders_of(cells, out / TUNING))))
        runs = {} if tuned is None else stored_runs(orders_of(with_tuned_values(self.cells, tuned), out))
        changed = outdated_by(runs)
        return self._labelled(runs, tuned).assign_attrs({OUTDATED_BY: changed} if changed else {})


def uncached(cells: Sequence[SweepCell], out: Path, on: str = "") -> list[SweepCell]:
    """Return the runs that a sweep into this folder would train."""
    results = {cell: result_of(order) for cell, order in orders_of(cells, out, on).items()}
    return [cell for cell, result in results.items() if result is None or outcome_of(result) == CRASHED]


def _report_failures(runs: TrainedCells, expected: str = "") -> None:
    for cell, (_, result) in runs.items():
        if result and "lost" in result and outcome_of(result) != expected:
            logger.warning("%s, seed %s: %s", cell.name, cell.config.seed, result["lost"], extra=NO_PREFIX)


def _losses(runs: TrainedCells) -> dict[SweepCell, float] | None:
    if any(result is None for _, result in runs.values()):
        return None
    return {cell: number(result, "val_loss") for cell, (_, result) in runs.items()}


def _planned_tokens(config: RunConfig) -> int:
    periods = config.rounds / config.fragments / merges_per_period(config.pace, config.learners, config.quorum)
    tokens = round(periods * config.period * step_tokens(config))
    return min(tokens, config.until.tokens or tokens)


def _resolved(axis: SweepAxis, axes: Sequence[SweepAxis], base: RunConfig) -> SweepAxis:
    """Return an axis such as ``outer.rate`` as ``outer_rate``, if it means that setting in every run."""
    if not slot_of(axis.key) or any(other.key in (slot_of(axis.key), METHOD) for other in axes):
        return axis
    (key,) = resolve_options({axis.key: axis.values[0]}, flatten(base).__getitem__)
    return axis_of(key, axis.values)


def _with_numbers(axis: SweepAxis, config: RunConfig) -> SweepAxis:
    """Return the axis of a part's option with numbers in place of quoted ones, unless that option is a text."""
    slot = slot_of(axis.key)
    if not slot or isinstance(options_of(slot, flatten(config)[slot]).get(axis.key), str):
        return axis
    return axis_of(axis.key, unquoted_numbers(axis.values))


def planned(
    settings: Mapping[str, Any] | str | Path | None = None,
    *,
    seeds: int | Sequence[int] | None = None,
    config: RunConfig | None = None,
    chaos: str = "",
    tune: TuneSpec = None,
    trust: bool = False,
    arms: ArmsSpec = None,
    search: str | None = None,
    margin: float | None = None,
    **fixed: Any,
) -> SweepPlan:
    """Return the runs that `sweep` would train with the same arguments; this executes no script."""
    study = str(settings) if is_study(settings) else ""
    if study and (config is not None or chaos):
        raise ConfigError(f"{study} takes a preset and settings by name, and has its own faults; no config or chaos")
    spec = _spec_with({} if settings is None else settings, fixed)
    if isinstance(seeds, list | tuple):  # before each item is converted
        check_total("seeds", len(seeds), SEEDS_MAX, "seeds")
    options = {"seeds": seeds, "tune": tune, "search": search, "margin": margin}
    if study and tune is True:  # the study knows which keys
        del options["tune"]
    given: dict[str, Any] = {key: unquoted_numbers(value) for key, value in options.items() if value is not None}
    spec = spec._replace(arms=chosen_arms(spec.arms, arms), **given)
    checked_margin(spec.margin)
    axes = [axis_of(key, values) for key, values in with_known_keys(spec.settings, TYPED).items()]
    base = base_of(config, spec.fixed, axes, spec.arms)
    axes = [_resolved(axis, axes, base) for axis in axes]
    if spec.arms:
        axes.insert(0, SweepAxis(ARM, tuple(spec.arms), tuple(spec.arms)))
    chosen = seeds_of(SEEDS if spec.seeds is None else spec.seeds, base.seed)
    cells = cells_of(base, spec.fixed, axes, chosen, spec.arms, spec.conditions)
    axes = [_with_numbers(axis, cells[0].config) for axis in axes]
    cells = [cell._replace(chaos=cell.chaos or chaos) for cell in cells]
    for cell in cells if trust else ():
        trust_command(cell.config.script)
    if study and tune in (None, True):  # the chosen arms may lack some of the study's keys
        spec = spec._replace(tune=used_keys(spec.tune, cells))
    searches = searches_of(spec.tune, axes, cells, spec.search)  # trials need only their last loss
    varied = {axis.key for axis in axes}.union(*(arm.settings for arm in spec.arms.values()))
    if "eval_every" not in varied:
        cells = align_evaluations(cells)
    return SweepPlan(axes, chosen, cells, searches, spec, study)


def _spec_with(source: Mapping[str, Any] | str | Path, fixed: Mapping[str, Any]) -> SweepSpec:
    """Return the sweep of a mapping, a file or a study, with the caller's settings and conditions over its own."""
    settings, conditions = split_conditions(fixed)
    if SCRIPT in settings:  # a typed command runs here, not in a folder that the file names
        settings = {"script.cwd": "", **settings}
    if is_study(source):
        return adapt_study(study_spec(str(source)), settings, conditions)
    if isinstance(source, Mapping):
        spec = SweepSpec(dict(source), {})
    else:
        spec = read_sweep(source)
        announce_code(Path(source).absolute(), spec.code)
    return spec._replace(
        fixed=spec.fixed | with_known_keys(settings, TYPED), conditions={**spec.conditions, **conditions}
    )


def _refuse_run_folder(out: Path) -> None:
    """Refuse the folder of a run, unless an earlier release has begun a sweep there."""
    if holds_run(out) and not any(out.glob(f"*/{RESULT}")):
        raise ConfigError(
            f"{out} already holds a run; give the sweep a folder of its own, for example --out "
            f"{typed(free_name(out.resolve()))}",
            code="conflict",
            key="out",
        )


def orders_of(cells: Sequence[SweepCell], out: str | Path, on: str = "") -> dict[SweepCell, RunSpec]:
    """Return the runs with their folders."""
    identities = identities_of((cell.config for cell in cells), on)
    return {cell: order_of(cell, local_path(out, "out"), identities[cell.config]) for cell in cells}


def train_all(
    cells: Sequence[SweepCell],
    out: str | Path,
    progress: ProgressCallback | None = None,
    keep: Callable[[SweepCell, dict[str, Any]], None] = lambda cell, metrics: None,
    on: str = "",
    needs_loss: bool = False,
) -> tuple[TrainedCells, bool]:
    """Train the runs on all cores, or ``on`` Ray, in their order; finished ones are only read. Return also whether
    Ctrl-C came.

    ``keep`` gets each run and its numbers as soon as these are known; not one that crashed.
    """
    orders = orders_of(cells, out, on)
    cell_of = {order: cell for cell, order in orders.items()}
    results: dict[RunSpec, dict[str, Any]] = {}
    starts = SharedStarts()

    def store(order: RunSpec, metrics: dict[str, Any]) -> None:
        starts.check(cell_of[order].config, Path(order.folder))
        results[order] = metrics
        if outcome_of(metrics) != CRASHED:
            keep(cell_of[order], metrics)

    for order in cell_of:
        result = result_of(order)
        if outcome_of(result) == CRASHED:
            Path(order.folder, RESULT).unlink()  # it is tried again, and must not count as done meanwhile
        elif result is not None:
            store(order, result)
    left = {order: cell for order, cell in cell_of.items() if order not in results}
    interrupted = bool(left) and train_runs(left, store, progress, on_ray=bool(on), needs_loss=needs_loss)
    forget_outputs({order: result for order, result in results.items() if cell_of[order].config.script.command})
    mark_outdated(local_path(out, "out"), results)
    recorded = {order: read_inputs(Path(order.folder)) for order in results}
    refuse_mixed(filter(None, recorded.values()))
    if changed := [name for order, inputs in recorded.items() for name in changed_inputs(inputs, order.inputs)]:
        logger.warning("%s", outdated_text(changed))
    return {cell: (order, results.get(order)) for cell, order in orders.items()}, interrupted


def seeds_of(seeds: int | Sequence[int], first: int) -> list[int]:
    asked = range(first, first + seeds) if isinstance(seeds, int) else seeds
    try:
        chosen = [int(seed) for seed in islice(asked, SEEDS_MAX + 1)]
    except (TypeError, ValueError, OverflowError):
        chosen = []
    if not 1 <= len(chosen) <= SEEDS_MAX or len(set(chosen)) < len(chosen):
        raise ConfigError(
            f"seeds = {seeds!r:.60} is not possible; allowed: 1 to {SEEDS_MAX:,}, or a list, each once",
            code="out_of_range",
            key="seeds",
        )
    return chosen
