"""`what_if`: rerun a recorded run with something changed."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import xarray as xr

from workbench.config import RunConfig
from workbench.config.budgets import horizon_of
from workbench.config.load import asked
from workbench.datasets import corpus_of
from workbench.datasets.prepare import inherit_data_files
from workbench.errors import ConfigError
from workbench.faults.kinds import Fault
from workbench.protocol.events import SettingsRequested
from workbench.protocol.records import Kind
from workbench.replay.environment import admit_parts, check_data, prepare_replay
from workbench.replay.machines import Rerun
from workbench.replay.stored_checkpoints import RecordedCheckpoint, UnusableCheckpoint
from workbench.replay.what_if.assumptions import assumptions
from workbench.replay.what_if.changes import (
    ARITHMETIC,
    DECISION_KEYS,
    SCHEDULE,
    Changes,
    ChildFaults,
    changes_of,
    check_alone,
    check_live,
    check_script_changes,
    fault_words,
    needs_simulation,
    plan_of,
)
from workbench.replay.what_if.durations import RecordedDurations, durations_for
from workbench.replay.what_if.fork import assemble
from workbench.replay.what_if.from_checkpoint import CheckpointReplay
from workbench.replay.what_if.measured import MeasuredRun
from workbench.replay.what_if.measuring import measure
from workbench.replay.what_if.parent import BranchPoint, ParentRun, read_parent
from workbench.replay.what_if.recompute import (
    WHO,
    BranchState,
    LearnerAtBranch,
    MissingInputs,
    ScheduleReplay,
    learners_at,
)
from workbench.replay.what_if.renumbering import (
    ChangePoint,
    InsertedRecords,
    Renumbering,
    can_remove,
    in_force,
    openings,
    turn_of,
)
from workbench.replay.what_if.result import (
    RunWriter,
    WhatIf,
    answering,
    calibrated,
    header_of,
    numbers_of,
    remove_begun,
    unlike,
    words_of,
)
from workbench.replay.what_if.simulation import from_start, patience_of, run_to_end
from workbench.replay.what_if.twin import at_recorded_times
from workbench.tape import open_tape
from workbench.tape.run_files import folder_of
from workbench.tape.run_folder import check_free, next_folder
from workbench.training.frozen_file import check_frozen
from workbench.training.programs import open_program
from workbench.virtual.jax_backend import JaxBackend
from workbench.virtual.world import World

__all__ = ["WhatIf", "what_if"]

Progress = Callable[[int, int], None]
"""Function that takes (merges done, merges of the run)."""


def what_if(
    run: str | Path | xr.DataTree,
    changes: Mapping[str, Any] | None = None,
    /,
    *,
    seeds: int = 1,
    from_round: int | None = None,
    without: Sequence[int | str] = (),
    moved: Mapping[int, float] | None = None,
    added: Sequence[Fault] = (),
    resimulate: bool = False,
    out: str | Path | None = None,
    path: str = "",
    progress: Progress | None = None,
    trust: Any = False,
    **values: Any,
) -> WhatIf:
    """Rerun a recorded run with something changed; the answer is a run of its own.

    Changes of arithmetic (merge, weights, outer optimiser, fold, inner.rate) keep the schedule of the tape and
    recompute everything, or everything from a round on: one exact answer. Changes of the schedule (quorum, grace, …, a
    fault removed, moved or added) run the machines on the recorded inputs up to the first record that differs. From
    there on virtual time takes over, with the tape's durations by key, and draws where it has none.

    A change that comes late in the run is recomputed from the nearest checkpoint before it whose files have the tape's
    digests; ``start`` of the answer names it. The answer is the same as from the start.

    With ``method=`` the answer is a virtual twin: that method runs from the start on the recorded step times, links and
    failures. ``period``, ``fragments``, ``overlap`` and ``inner.optimizer`` can then change too.

    Parameters
    ----------
    run : path or xarray.DataTree
        Run folder, tape, or an open tape.
    changes, **values
        Keys of the configuration with their new values; dotted ones in ``changes``.
    seeds : int
        Children with draws of their own; an arithmetic answer has one, whatever is asked for.
    from_round : int, optional
        The change acts from the opening of this round on (the one that counts, where a resume took rounds back). It is
        a change of the settings that were in force then. Faults have times of their own.
    without : sequence of int or str
        Faults to remove: numbers, kinds (``"kill"``) or kinds at a learner (``"kill:2"``). ``"end"`` and ``"end:2"``
        keep processes running that ended without an injected fault.
    moved : mapping of int to float, optional
        Fault by number to the time at which it is injected instead [s from the start of rounds].
    added : sequence of Fault, optional
        Faults to add; their times count from the start of rounds.
    resimulate : bool
        Simulate from the start, whatever is changed. Without a change this tests the timing model: ``calibration``
        compares the merges with the parent's.
    out : path, optional
        Folder of the child, or of ``seed-0``, ``seed-1``, … with several seeds; by default the next free one below
        ``runs/``.
    path : str, optional
        Folder of the parent, if ``run`` is an open tape.
    progress : callable, optional
        Called repeatedly with (merges done, merges of the run).
    trust : bool, function or list of functions
        Allows functions that are stored with the run to be executed; see `workbench.replay`.

    Raises
    ------
    TapeError
        There is no tape, or it lacks what the question needs.
    ConfigError
        A change that no tape can answer for, or an unknown key, value or fault.
    StorageFull, KeyboardInterrupt
        On a full disk, or on Ctrl-C. Finished children are named, the rest is removed.
    """
    folder = next_folder("what-if") if out is None else Path(out)
    check_free(folder)
    parent = read_parent(run, path)
    admit_parts(parent.tape, trust)
    wanted = changes_of(in_force(parent, from_round), asked({**(changes or {}), **values}))
    check_script_changes(parent, wanted, added)
    if seeds < 1:
        raise ConfigError(f"seeds = {seeds}; allowed: from 1")
    faults = ChildFaults.of(parent, without, moved or {}, added)
    if from_round is not None:
        last = max((t for _, t in openings(parent.records)), default=-1)
        check_live(wanted.values, from_round, last)
        check_alone(wanted.values, faults.is_changed, resimulate)
    question = _WhatIfQuery(parent, wanted, faults, from_round, resimulate, seeds, progress)
    with answering(folder) as question.complete_runs:
        return question.answer(folder)


@dataclass
class _WhatIfQuery:
    parent: ParentRun
    wanted: Changes
    faults: ChildFaults
    from_round: int | None
    resimulate: bool
    seeds: int
    progress: Progress | None
    used: Counter[str] = field(default_factory=Counter)
    drawn: Counter[str] = field(default_factory=Counter)
    present: dict[int, LearnerAtBranch] = field(default_factory=dict)  # learners at the branch
    unheard: bool = False
    reported_merges: int = -1  # merges at the last call of ``progress``
    complete_runs: list[Path] = field(default_factory=list)  # finished children

    def answer(self, out: Path) -> WhatIf:
        """Make the children and compare them with the parent."""
        prepare_replay(self.parent.tape)
        corpus = corpus_of(self.parent.config, folder_of(self.parent.tape))
        check_data(self.parent.tape, corpus)
        self.program = open_program(self.config, corpus, source=folder_of(self.parent.tape))
        check_frozen(self.program.frozen, self.parent.header)
        with closing(self.program):
            return self._answer(out)

    def _answer(self, out: Path) -> WhatIf:
        if self._is_new_from_start():
            return self._simulated(out)
        answer, passed_over = self.parent.checkpoints.first_usable(self._candidates(), partial(self._try_from, out))
        answer = answer or self._answer_from(out, None)
        return replace(answer, start=answer.start._replace(passed_over=passed_over))

    def _candidates(self) -> list[RecordedCheckpoint]:
        """Return the checkpoints on disk that were complete before anything changes, newest first."""
        on_disk = self.parent.checkpoints.on_disk()
        if not on_disk:
            return []
        complete = {r.value for r in self.parent.records[: self.changed_at] if r.kind == Kind.SNAPSHOT_COMPLETED}
        return [checkpoint for checkpoint in on_disk if checkpoint.number in complete]

    @cached_property
    def changed_at(self) -> int:
        """Number of events that have the parent's values for certain; 0 without a change, which tests all of them."""
        parent, values = self.parent, self.wanted.values
        if self.turn is not None:
            return self.turn.event
        if not (values or self.faults.is_changed) or not values.keys() <= set(DECISION_KEYS):
            return 0
        if horizon_of(self.config) != horizon_of(parent.config):  # no record of the syncer shows the learning rate
            return 0
        ends = [len(parent.records), *(fault.event for fault in self.faults.removed if fault.effect)]
        if (cut_ns := self.faults.cut_ns) is not None:
            placed = zip(parent.positions, parent.inputs, strict=True)
            ends.append(next((event for event, item in placed if item.time_ns >= cut_ns), len(parent.records)))
        if values:
            ends.append(Rerun(self.config, parent.records, closed=False).run(parent.inputs).compared)
        return min(ends)

    def _try_from(self, out: Path, checkpoint: RecordedCheckpoint) -> WhatIf:
        """Answer from a checkpoint, or leave nothing behind."""
        existed = out.exists()
        try:
            return self._answer_from(out, checkpoint)
        except UnusableCheckpoint:
            for kept in (self.complete_runs, self.used, self.drawn, self.present):
                kept.clear()
            remove_begun(out, (), existed)
            raise

    def _answer_from(self, out: Path, checkpoint: RecordedCheckpoint | None) -> WhatIf:
        replay, branch = self._recompute(checkpoint)
        start = replay.starting_point
        if branch is None:
            self._keep(out, replay)
            return replace(self._outcome(self._asked(), None), start=start)
        try:
            self.present = learners_at(self.parent, replay, branch, self._times(0, replay).measured.offsets)
        except MissingInputs:  # without them the learners' machines at the branch cannot be rebuilt
            self.unheard = True
            return self._simulated(out)
        self._make_children(out, partial(self._go_on, replay, branch))
        return replace(self._outcome(SCHEDULE, branch), start=start)

    def _simulated(self, out: Path) -> WhatIf:
        self._make_children(out, self._start_again)
        return self._outcome(SCHEDULE, None)

    def _recompute(self, checkpoint: RecordedCheckpoint | None) -> tuple[ScheduleReplay, BranchPoint | None]:
        """Recompute the tape up to its branch; a change of arithmetic, or a numeric fault, may have none."""
        # First try to keep the schedule. If a decision differs after all, start again and branch at the change.
        keeps_schedule = self._asked() == ARITHMETIC and (self.faults.removed or self.turn is not None)
        if keeps_schedule and can_remove(self.parent.records, self.faults.removed, self.faults.kept):
            inserted = (
                None if self.turn is None else InsertedRecords(self.parent.records, self.turn, self.wanted.values)
            )
            renumbered = Renumbering(self.parent.records, self.faults.removed, inserted)
            replay = self._replay(checkpoint, renumbered=renumbered)
            if replay.run(self._report_progress) is None:
                return replay, None
        asked = (self.turn, self.wanted.values) if self.turn is not None else None
        replay = self._replay(checkpoint, stop_ns=self.faults.cut_ns, asked=asked)
        return replay, replay.run(self._report_progress)

    def _replay(self, checkpoint: RecordedCheckpoint | None, **change: Any) -> ScheduleReplay:
        if checkpoint is None:
            return ScheduleReplay(self.parent, self.config, self._numbers(), **change)
        self.program.close()  # as in `_numbers`
        return CheckpointReplay(self.parent, self.config, self.program, checkpoint, self.changed_at, **change)

    def _numbers(self) -> JaxBackend:
        self.program.close()  # the copies of a script that an earlier attempt or seed has left
        return JaxBackend(self.config, self.program, self.parent.checkpoint_store())

    @cached_property
    def turn(self) -> ChangePoint | None:
        """Place from which a change from a round on acts."""
        return None if self.from_round is None else turn_of(self.parent, self.from_round)

    @property
    def config(self) -> RunConfig:
        """Configuration at the start of the child; a change from a round on is requested when that round opens."""
        return self.parent.config if self.from_round is not None else self.wanted.config

    def _asked(self) -> str:
        if self.resimulate or (self.faults.cut_ns is not None and not self.faults.are_numeric):
            return SCHEDULE
        return self.wanted.kind

    def _is_new_from_start(self) -> bool:
        changed = (*self.faults.added, *(removed.fault for removed in self.faults.removed))
        late = any(fault.kind == "late" for fault in changed)
        is_asked = self.resimulate or (self.from_round is None and self.wanted.from_start)
        return is_asked or self.unheard or late or needs_simulation(self.parent.config)

    def _report_progress(self, merges: int) -> None:
        if self.progress is not None and merges != self.reported_merges:
            self.reported_merges = merges
            self.progress(merges, self.wanted.config.rounds)

    # the children

    def _make_children(self, out: Path, make_child: Callable[[Path, int], None]) -> None:
        for seed in range(self.seeds):
            path = out if self.seeds == 1 else out / f"seed-{seed}"
            make_child(path, seed)
            self.complete_runs.append(path)

    def _keep(self, path: Path, replay: ScheduleReplay) -> None:
        """Write the answer that keeps the schedule of the tape."""
        clock = str(self.parent.header.get("clock", "virtual"))
        writer = self._writer(path, clock, self._lineage(None, self._asked(), len(replay.records), 0))
        writer.take(replay.log)
        writer.close(bool(self.parent.header["closed"]))
        self.complete_runs.append(path)

    def _go_on(self, replay: ScheduleReplay, branch: BranchPoint, path: Path, seed: int) -> None:
        """Simulate what comes after a branch."""
        writer = self._writer(path, "virtual", self._lineage(branch, SCHEDULE, branch.event, seed))
        writer.take(replay.log)
        times = self._times(seed, replay)
        plan = plan_of(self.faults.kept, self.faults.added, branch.time_ns - 1, self.config.learners)
        injected = [s for s in self.faults.kept if s.time_ns < branch.time_ns]
        cut = BranchState(branch, self.present, injected, self.faults.ends, plan)
        try:
            world = assemble(self.parent, replay, cut, times, writer.append, alone=seed == self.seeds - 1)
        except BaseException:
            writer.release()
            raise
        self._finish(world, writer, times)

    def _start_again(self, path: Path, seed: int) -> None:
        """Simulate the whole run."""
        writer = self._writer(path, "virtual", self._lineage(None, SCHEDULE, 0, seed))
        times = self._times(seed)
        kept = at_recorded_times(self.faults.kept) if self.wanted.is_twin else self.faults.kept
        plan = plan_of(kept, self.faults.added, -1, self.config.learners)
        ends = [end for end in self.faults.ends if end.learner < self.config.learners]
        world = from_start(self.parent, self._numbers(), times, plan, ends, writer.append, self.wanted.is_twin)
        if self.turn is not None:
            world.at(self.turn.time_ns, world.ask, (SettingsRequested(dict(self.wanted.values), WHO),))
        self._finish(world, writer, times)

    def _writer(self, path: Path, clock: str, lineage: dict[str, Any]) -> RunWriter:
        writer = RunWriter(path, self.config, header_of(self.parent, self.config, self.program, clock, lineage))
        if parent := folder_of(self.parent.tape):
            inherit_data_files(parent, path)
        self.program.keep_start(path)
        return writer

    def _finish(self, world: World, writer: RunWriter, times: RecordedDurations) -> None:
        patience_ns = patience_of(self.parent)
        if self.wanted.is_twin:  # another method may wait out an outage in which the parent went on merging
            patience_ns += self.parent.ended_ns
        try:
            run_to_end(world, patience_ns, self._report_progress)
        except BaseException:
            writer.release()
            raise
        writer.close()
        self.used += times.asked
        self.drawn += times.drawn

    def _times(self, seed: int, replay: ScheduleReplay | None = None) -> RecordedDurations:
        epoch = replay.machine.state.epoch if replay is not None else 0
        return durations_for(self.measured, self.parent.config, self.wanted, seed, epoch)

    @cached_property
    def measured(self) -> MeasuredRun:
        return measure(self.parent)

    def _lineage(self, branch: BranchPoint | None, kind: str, shared: int, seed: int) -> dict[str, Any]:
        kept = kind == ARITHMETIC and (bool(self.faults.removed) or self.turn is not None)  # with the schedule
        return {
            "run_id": self.parent.header["run_id"],
            "path": self.parent.path,
            "generation": self.parent.generation + 1,
            "event": self._event(branch),
            "class": kind,
            "shared_events": shared,
            "recomputed": kept or (self.from_round is None and self.wanted.computes_anew),
            "changes": dict(self.wanted.values),
            "from_round": self.from_round,
            "without": self.faults.gone,
            "seed": seed,
        }

    def _event(self, branch: BranchPoint | None) -> int | None:
        """Return the event at which the answer leaves its parent; for a removed fault the event of its injection."""
        if branch is None and self._is_new_from_start():
            return 0
        if branch is None:
            return self.turn.event if self.turn is not None else None
        gone = self.faults.first_gone
        return gone if branch.before and gone is not None else branch.event

    def _outcome(self, kind: str, branch: BranchPoint | None) -> WhatIf:
        parent, event = self.parent, self._event(branch)
        shared = branch.event if branch is not None else len(parent.records)
        is_on_tape = event is not None and event < len(parent.records)
        cores = str(parent.header.get("fingerprint", {}).get("visible_cores", ""))
        real = parent.header.get("clock") == "real"
        same = not (self.wanted.values or self.faults.is_changed)
        tapes = [open_tape(path) for path in self.complete_runs]
        children = [numbers_of(tape) for tape in tapes]
        time_s = max(child["time_s"] or 0.0 for child in children)
        assumed = assumptions(self.measured if self.used else None, parent.config, self.wanted, self.faults, time_s)
        return WhatIf(
            kind=kind,
            asked=self._asked(),
            changes=dict(self.wanted.values),
            without=tuple(self.faults.gone),
            added=tuple(fault_words(fault, parent.began_ns) for fault in self.faults.added),
            branch_event=event,
            branch=words_of(parent.records[event], event, parent.began_ns) if is_on_tape and event is not None else "",
            shared_events=event if branch is None and event is not None else shared,
            parent=numbers_of(parent.tape),
            children=children,
            runs=list(self.complete_runs),
            drawn=dict(self.drawn),
            used=dict(self.used),
            rebuilt=sum(learner.made for learner in self.present.values()),
            differing=sum(learner.differing for learner in self.present.values()),
            learners_per_core=parent.config.learners / int(cores) if real and cores.isdecimal() else None,
            seeds_asked=self.seeds,
            unlike=unlike(parent.records, tapes[0]) if same and not self.resimulate else None,
            calibration=calibrated(parent.records, tapes) if same and self.resimulate else None,
            from_round=self.from_round,
            unheard=self.unheard,
            caveats=() if same else (*assumed, *parent.tape.wb.what_if_caveats(tapes)),
        )
