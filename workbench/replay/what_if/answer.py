"""The answer to one plan: its runs are written, and compared with their parent."""

from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from copy import replace
from pathlib import Path
from typing import Any, NamedTuple

import xarray as xr

from workbench.config.capabilities import checkpoints_all_state
from workbench.config.stored_keys import with_stored_keys
from workbench.datasets.prepare import inherit_data_files
from workbench.protocol.records import Kind, Record, label_of
from workbench.protocol.settings import SECOND
from workbench.replay.environment import device_differences
from workbench.replay.starting_point import FROM_THE_START
from workbench.replay.what_if.answer_folder import RunWriter, build_header
from workbench.replay.what_if.assumptions import find_policy_caveats, find_rules_caveats, list_assumptions
from workbench.replay.what_if.changes import ARITHMETIC, SCHEDULE
from workbench.replay.what_if.comparison import (
    count_differing_records,
    have_equal_weights,
    measure_calibration,
    read_figures,
)
from workbench.replay.what_if.incidents.faults import describe_added_fault
from workbench.replay.what_if.plan import NO_INPUTS, RECOMPUTE, SIMULATE, WhatIfPlan, choose_route
from workbench.replay.what_if.recompute.schedule import MergeCallback
from workbench.replay.what_if.result import WhatIf
from workbench.replay.what_if.routes import Fork, open_changed_program, reach_fork
from workbench.replay.what_if.side_effects import find_side_effects, side_effect_caveats
from workbench.replay.what_if.simulation.world import run_to_end
from workbench.reporting.caveat import Caveat
from workbench.tape import open_tape
from workbench.tape.branch import share_checkpoint
from workbench.tape.run_files import folder_of
from workbench.tape.run_folder import RunFolder
from workbench.training.trainer import Program

RECOMPUTED_PARENT = "recomputed-parent"
"""Folder, within the answer, of the parent as this device and today's rules compute it."""


class Answer(NamedTuple):
    """A result, and the open tapes of its runs, which keep what the comparison has read of them."""

    result: WhatIf
    tapes: Sequence[xr.DataTree]


def answer(plan: WhatIfPlan, out: Path, seeds: int, complete_runs: list[Path], progress: MergeCallback) -> Answer:
    """Write the runs that answer a plan, and compare them with the parent.

    Parameters
    ----------
    plan : WhatIfPlan
    out : Path
        Folder of the run. With several simulated runs it has one folder for each.
    seeds : int
        Number of runs, if they are simulated.
    complete_runs : list of Path
        Each run is added as soon as it is whole, so that the caller knows them after an interruption.
    progress : callable
        Called repeatedly with the merges of the present run.
    """
    with closing(open_changed_program(plan)) as program:
        children = _Children(plan, program, complete_runs, progress)
        children.write(out, seeds)
    is_reproducible = not plan.parent.has_earlier_rules and not device_differences(plan.parent.tape)
    recomputed_parent = None
    if plan.is_changed and not is_reproducible:
        # Other rules, or another device's rounding, may move the loss by more than the change does.
        recomputed_parent = out / RECOMPUTED_PARENT
        control = choose_route(plan.without_changes())
        with closing(open_changed_program(control)) as program:
            _Children(control, program, complete_runs=[], progress=progress).write(recomputed_parent, seeds=1)

    tapes = [open_tape(path) for path in complete_runs]
    return Answer(children.compare(tapes, seeds, recomputed_parent), tapes)


class _Children:
    """The runs of an answer. Creating them reaches the fork that they share; see `answer` for the arguments."""

    def __init__(self, plan: WhatIfPlan, program: Program, complete_runs: list[Path], progress: MergeCallback) -> None:
        self._program = program
        self._runs = complete_runs
        self._progress = progress
        self._fork = reach_fork(plan, program, progress)
        self._plan = self._fork.plan  # with the route that was really taken
        self._kind = plan.kind if self._plan.route == RECOMPUTE else SCHEDULE
        self._side_effects = find_side_effects(self._plan)
        self._used_durations: Counter[str] = Counter()
        self._drawn_durations: Counter[str] = Counter()

    def write(self, out: Path, seeds: int) -> None:
        """Write the one run on the recorded schedule, or else simulate one for each seed."""
        plan = self._plan
        if plan.route == RECOMPUTE:
            clock = plan.parent.header.get("clock", "virtual")
            self._begin_run(out, clock, seed=0).close(complete=plan.parent.is_closed)
            self._runs.append(out)
            return

        # A script may have state that no copy of the fork would get, so each seed goes the whole way.
        can_copy_fork = checkpoints_all_state(plan.config)
        for seed in range(seeds):
            if seed > 0 and not can_copy_fork:
                self._fork = reach_fork(plan, self._program, self._progress, self._fork.measured, checks_beyond=False)
            path = out if seeds == 1 else out / f"seed-{seed}"
            self._simulate(path, seed, is_last=not can_copy_fork or seed == seeds - 1)
            self._runs.append(path)

    def _simulate(self, path: Path, seed: int, is_last: bool) -> None:
        """Simulate one run from the fork to its end, and write it into the folder ``path``.

        With ``is_last`` no other run needs this fork, so its arrays are used and not copied.
        """
        fork = self._fork
        writer = self._begin_run(path, clock="virtual", seed=seed)
        durations = fork.build_durations(self._plan, seed)
        try:
            world = fork.build_world(self._plan, self._program, durations, writer.append, is_last)
            run_to_end(world, fork.patience_ns, self._progress)
            fork.check_incidents(self._plan, world)
        except BaseException:
            writer.release()
            raise
        writer.close()
        self._used_durations += durations.used
        self._drawn_durations += durations.drawn

    def _begin_run(self, path: Path, clock: str, seed: int) -> RunWriter:
        """Return the writer of a new run, which has everything up to the fork."""
        plan = self._plan
        parent = plan.parent
        header = build_header(parent, plan.config, self._program, clock, self._describe_lineage(seed))
        # These two entries are added only now, so that they do not enter the run's id.
        if any(self._side_effects):  # a later comparison of tapes executes no custom part, so it cannot find them
            header["parent"]["side_effects"] = self._side_effects._asdict()
        if parent.has_outside_world:
            header["parent"]["outside_world"] = True

        writer = RunWriter(path, plan.config, header, parent)
        source = folder_of(parent.tape)
        if source:
            inherit_data_files(source, path)
            if plan.checkpoint is not None:
                share_checkpoint(RunFolder(source), writer.folder, plan.checkpoint.number)
        self._program.keep_start(path)
        if self._fork.replay is not None:
            writer.append_recomputed(self._fork.replay.frames)
        return writer

    def _describe_lineage(self, seed: int) -> dict[str, Any]:
        """Return the entry ``parent`` of a run's header, as docs/reference/tape.md has it."""
        plan = self._plan
        fork = self._fork
        shared_events = plan.parent.omitted_events
        if fork.branch is not None:
            shared_events += fork.branch.event
        elif fork.replay is not None:
            shared_events += len(fork.replay.records)

        # Whether the shared events have the parent's schedule, but may have other values or numbers.
        if plan.change_point is None:
            is_renumbered = self._kind == ARITHMETIC and bool(plan.incidents.removed_faults)
            is_recomputed = is_renumbered or plan.changes.has_arithmetic_keys
        else:
            is_recomputed = self._kind == ARITHMETIC

        return {
            "run_id": plan.parent.header["run_id"],
            "path": plan.parent.path,
            "generation": plan.parent.generation + 1,
            "event": _find_fork_event(fork),
            "class": self._kind,
            "shared_events": shared_events,
            "recomputed": is_recomputed,
            "changes": with_stored_keys(plan.changes.values),
            "from_round": plan.question.from_round,
            "without": plan.incidents.removed_names,
            "seed": seed,
        }

    def compare(self, tapes: Sequence[xr.DataTree], seeds: int, recomputed_parent: Path | None) -> WhatIf:
        """Return the result, with the figures and caveats of the written runs, whose ``tapes`` these are.

        They are compared with the recorded parent, or with the run in the folder ``recomputed_parent`` if there is one.
        ``seeds`` is the number of runs that was asked for.
        """
        plan = self._plan
        parent = plan.parent
        fork = self._fork
        baseline = parent.tape if recomputed_parent is None else open_tape(recomputed_parent)
        children = [read_figures(tape) for tape in tapes]

        caveats = [*find_rules_caveats(parent), *_list_device_caveats(fork, recomputed_parent)]
        if plan.is_changed:
            longest_s = max(child["time_s"] or 0.0 for child in children)
            caveats += list_assumptions(fork.measured, parent, plan.changes, plan.incidents, longest_s)
            caveats += find_policy_caveats(plan)
            caveats += baseline.wb.what_if_caveats(tapes)
            caveats += [caveat for caveat in side_effect_caveats(plan) if caveat.code not in dict(caveats)]

        fork_event = _find_fork_event(fork)
        shared_events = parent.omitted_events + len(parent.records)
        branch_text = ""
        if fork_event is not None and fork_event < shared_events:
            shared_events = fork_event
            record = parent.records[fork_event - parent.omitted_events]
            branch_text = _describe_event(record, fork_event, parent.began_ns)
        if fork.branch is not None:  # the record of a removed fault may reach the journal after the branch
            shared_events = parent.omitted_events + fork.branch.event

        learners_per_core = None
        if parent.has_real_clock and parent.cores is not None:
            learners_per_core = parent.config.learners / parent.cores

        result = WhatIf(
            kind=self._kind,
            asked=plan.kind,
            changes=dict(plan.changes.values),
            without=tuple(plan.incidents.removed_names),
            added=tuple(describe_added_fault(fault, parent.began_ns) for fault in plan.incidents.added_faults),
            branch_event=fork_event,
            branch=branch_text,
            shared_events=shared_events,
            parent=read_figures(baseline),
            children=children,
            runs=list(self._runs),
            drawn=dict(self._drawn_durations),
            used=dict(self._used_durations),
            rebuilt=sum(learner.rebuilt_records for learner in fork.learners.values()),
            differing=sum(learner.differing_records for learner in fork.learners.values()),
            learners_per_core=learners_per_core,
            seeds_asked=seeds,
            from_round=plan.question.from_round,
            unheard=plan.reason == NO_INPUTS,
            caveats=tuple(caveats),
            start=FROM_THE_START if fork.replay is None else fork.replay.starting_point,
            route=plan.route,
            reason=plan.reason,
            recomputed_parent=recomputed_parent,
            equal_weights=all(have_equal_weights(baseline, tape) for tape in tapes),
        )
        if plan.is_changed:
            return replace(result, finding=baseline.wb.what_if_finding(tapes, result))
        if plan.question.resimulate or parent.has_earlier_rules:
            return replace(result, calibration=measure_calibration(parent.records, tapes))
        return replace(result, unlike=count_differing_records(parent.records, tapes[0]))


def _find_fork_event(fork: Fork) -> int | None:
    """Return the tape's own number of the event at which an answer leaves it; None if only values differ throughout.

    For an incident that is left out, it is the event of that incident. It is 0 for a simulation from the start.
    """
    plan = fork.plan
    if plan.route == SIMULATE:
        return 0
    if fork.branch is None:
        if plan.change_point is None:
            return None
        return plan.parent.omitted_events + plan.change_point.event
    removed_event = plan.incidents.find_first_removed_event(plan.parent)
    if fork.branch.is_before_input and removed_event is not None:
        return removed_event
    return plan.parent.omitted_events + fork.branch.event


def _describe_event(record: Record, event: int, began_ns: int) -> str:
    """Return the record at an event of the tape in words, with its time from the start of training at ``began_ns``."""
    time_s = (record.time_ns - began_ns) / SECOND
    when = f"at {time_s:.2f} s" if time_s >= 0 else "before training began"
    text = Kind(record.kind).name.lower().replace("_", " ")
    # A column that this kind of record does not use is -1.
    if record.peer >= 0:
        preposition = "into" if record.kind == Kind.FAULT_INJECTED else "of"
        text += f" {preposition} {label_of(record.peer)}"
    if record.round >= 0:
        text += f", round {record.round}"
    if record.fragment >= 0:
        text += f", fragment {record.fragment}"
    return f"event {event} {when}: {text} ({label_of(record.process)})"


def _list_device_caveats(fork: Fork, recomputed_parent: Path | None) -> list[Caveat]:
    """Return a caveat if this machine does not compute the bits that the run did, or else nothing.

    ``recomputed_parent`` is the folder of the parent as computed here, if its device or its rules made that necessary.
    """
    differences = "; ".join(device_differences(fork.plan.parent.tape))
    if differences and recomputed_parent is not None:
        text = (
            f"this machine does not reproduce the run's values ({differences}), so the answer is not exact; "
            f"it is compared with the parent as recomputed here, in {recomputed_parent}"
        )
    elif fork.approximation:
        text = f"the run's past is {fork.approximation}"
    else:
        return []
    return [Caveat("other_device", text)]
