"""The answer to one plan: its runs are written, and set against their parent."""

from __future__ import annotations

import dataclasses
from collections import Counter
from contextlib import closing
from pathlib import Path
from typing import Any

from workbench.config.capabilities import checkpoints_all_state
from workbench.datasets.prepare import inherit_data_files
from workbench.replay.environment import device_differences
from workbench.replay.starting_point import FROM_THE_START
from workbench.replay.what_if.assumptions import assumptions
from workbench.replay.what_if.changes import ARITHMETIC, SCHEDULE, fault_words
from workbench.replay.what_if.plan import NO_INPUTS, RECOMPUTE, SIMULATE, WhatIfPlan, route_of
from workbench.replay.what_if.result import (
    RunWriter,
    WhatIf,
    calibrated,
    have_equal_weights,
    header_of,
    numbers_of,
    unlike,
    words_of,
)
from workbench.replay.what_if.routes import MergeCallback, open_changed_program, program_of, reach_fork
from workbench.replay.what_if.side_effects import side_effect_caveats, side_effects_of
from workbench.replay.what_if.simulation import run_to_end
from workbench.reporting.caveat import Caveat
from workbench.tape import open_tape
from workbench.tape.branch import share_checkpoint
from workbench.tape.run_files import folder_of
from workbench.tape.run_folder import RunFolder
from workbench.training.trainer import Program

RECOMPUTED_PARENT = "recomputed-parent"
"""Folder, within the answer, of the parent as this device computes it."""


def answer(plan: WhatIfPlan, out: Path, seeds: int, complete_runs: list[Path], progress: MergeCallback) -> WhatIf:
    """Write the runs that answer a plan into ``out``; each is added to ``complete_runs`` when it is whole."""
    with closing(open_changed_program(plan)) as program:
        children = _Children(plan, program, complete_runs, progress)
        children.write(out, seeds)
    if not plan.is_changed or not device_differences(plan.parent.tape):
        return children.compared(seeds, None)
    # Another device's rounding may move the loss by more than the change does.
    control = plan.unchanged()
    with closing(program_of(plan.parent, control.config)) as program:
        _Children(control.by_route(*route_of(control)), program, [], progress).write(out / RECOMPUTED_PARENT, 1)
    return children.compared(seeds, out / RECOMPUTED_PARENT)


class _Children:
    """The runs of an answer, which share one fork."""

    def __init__(self, plan: WhatIfPlan, program: Program, paths: list[Path], progress: MergeCallback) -> None:
        self.program = program
        self.paths = paths
        self.progress = progress
        self.fork = reach_fork(plan, program, progress)
        self.plan = self.fork.plan
        self.parent = plan.parent
        self.kind = plan.kind if self.plan.route == RECOMPUTE else SCHEDULE
        self.side_effects = side_effects_of(self.plan)
        self.used: Counter[str] = Counter()  # durations by kind
        self.drawn: Counter[str] = Counter()

    def write(self, out: Path, seeds: int) -> None:
        if self.plan.route == RECOMPUTE:
            writer = self._writer(out, str(self.parent.header.get("clock", "virtual")), 0)
            writer.close(self.parent.is_closed)
            self.paths.append(out)
            return
        # A script may have state that no copy of the fork would get, so each seed goes the whole way.
        can_copy_fork = checkpoints_all_state(self.plan.config)
        for seed in range(seeds):
            if seed and not can_copy_fork:
                self.fork = reach_fork(self.plan, self.program, self.progress, self.fork.measured, checks_beyond=False)
            path = out if seeds == 1 else out / f"seed-{seed}"
            self._simulate(path, seed, is_last=not can_copy_fork or seed == seeds - 1)
            self.paths.append(path)

    def _simulate(self, path: Path, seed: int, is_last: bool) -> None:
        writer = self._writer(path, "virtual", seed)
        times = self.fork.durations(self.plan, seed)
        try:
            world = self.fork.world(self.plan, self.program, times, writer.append, is_last)
            run_to_end(world, self.fork.patience_ns, self.progress)
            self.fork.check_incidents(self.plan, world)
        except BaseException:
            writer.release()
            raise
        writer.close()
        self.used += times.asked
        self.drawn += times.drawn

    def _writer(self, path: Path, clock: str, seed: int) -> RunWriter:
        """Return the writer of a new run that has everything up to the fork."""
        config = self.plan.config
        checkpoint = self.plan.checkpoint
        header = header_of(self.parent, config, self.program, clock, self._lineage(seed))
        if any(self.side_effects):  # a comparison executes no part, so it could not find them out
            header["parent"]["side_effects"] = self.side_effects._asdict()
        if self.parent.has_outside_world:
            header["parent"]["outside_world"] = True
        writer = RunWriter(path, config, header, self.parent)
        if source := folder_of(self.parent.tape):
            inherit_data_files(source, path)
            if checkpoint is not None:
                share_checkpoint(RunFolder(source), writer.folder, checkpoint.number)
        self.program.keep_start(path)
        if self.fork.replay is not None:
            writer.take(self.fork.replay.log)
        return writer

    def _lineage(self, seed: int) -> dict[str, Any]:
        plan = self.plan
        replay = self.fork.replay
        branch = self.fork.branch
        is_renumbered = self.kind == ARITHMETIC and (bool(plan.faults.removed) or plan.turn is not None)
        recomputed_records = len(replay.records) if replay is not None else 0
        return {
            "run_id": self.parent.header["run_id"],
            "path": self.parent.path,
            "generation": self.parent.generation + 1,
            "event": self._fork_event,
            "class": self.kind,
            "shared_events": self.parent.omitted + (recomputed_records if branch is None else branch.event),
            "recomputed": is_renumbered or (plan.turn is None and plan.changes.computes_anew),
            "changes": dict(plan.changes.values),
            "from_round": plan.question.from_round,
            "without": plan.faults.gone,
            "seed": seed,
        }

    @property
    def _fork_event(self) -> int | None:
        """Event of the tape at which the answer leaves it; for a removed fault the event of its injection."""
        plan = self.plan
        branch = self.fork.branch
        if plan.route == SIMULATE:
            return 0
        if branch is None:
            return None if plan.turn is None else self.parent.omitted + plan.turn.event
        gone = plan.faults.find_first_gone(self.parent)
        if branch.before and gone is not None:
            return gone
        return self.parent.omitted + branch.event

    def compared(self, seeds: int, recomputed_parent: Path | None) -> WhatIf:
        """Return the written runs beside the recorded parent, or beside a recomputed one."""
        plan = self.plan
        parent = self.parent
        fork = self.fork
        event = self._fork_event
        tapes = [open_tape(path) for path in self.paths]
        baseline = parent.tape if recomputed_parent is None else open_tape(recomputed_parent)
        children = [numbers_of(tape) for tape in tapes]
        caveats: list[Caveat] = []
        if recomputed_parent is not None:
            caveats.append(_other_device(device_differences(parent.tape), recomputed_parent))
        elif fork.approximation:
            caveats.append(Caveat("other_device", f"the run's past is {fork.approximation}"))
        if plan.is_changed:
            time_s = max(child["time_s"] or 0.0 for child in children)
            caveats += assumptions(fork.measured, parent, plan.changes, plan.faults, time_s)
            caveats += plan.policy_caveats()
            caveats += baseline.wb.what_if_caveats(tapes)
            caveats += [caveat for caveat in side_effect_caveats(self.plan) if caveat.code not in dict(caveats)]
        tape_events = parent.omitted + len(parent.records)
        shared_events = tape_events if event is None else event
        words = ""
        if shared_events < tape_events:
            words = words_of(parent.records[shared_events - parent.omitted], shared_events, parent.began_ns)
        cores = str(parent.header.get("fingerprint", {}).get("visible_cores", ""))
        has_cores = parent.header.get("clock") == "real" and cores.isdecimal()
        resimulate = plan.question.resimulate
        answer = WhatIf(
            kind=self.kind,
            asked=plan.kind,
            changes=dict(plan.changes.values),
            without=tuple(plan.faults.gone),
            added=tuple(fault_words(fault, parent.began_ns) for fault in plan.faults.added),
            branch_event=event,
            branch=words,
            shared_events=shared_events if fork.branch is None else parent.omitted + fork.branch.event,
            parent=numbers_of(baseline),
            children=children,
            runs=list(self.paths),
            drawn=dict(self.drawn),
            used=dict(self.used),
            rebuilt=sum(learner.made for learner in fork.learners.values()),
            differing=sum(learner.differing for learner in fork.learners.values()),
            learners_per_core=parent.config.learners / int(cores) if has_cores else None,
            seeds_asked=seeds,
            unlike=None if plan.is_changed or resimulate else unlike(parent.records, tapes[0]),
            calibration=calibrated(parent.records, tapes) if resimulate and not plan.is_changed else None,
            from_round=plan.question.from_round,
            unheard=plan.reason == NO_INPUTS,
            caveats=tuple(caveats),
            start=FROM_THE_START if fork.replay is None else fork.replay.starting_point,
            route=plan.route,
            reason=plan.reason,
            recomputed_parent=recomputed_parent,
            equal_weights=all(have_equal_weights(baseline, tape) for tape in tapes),
        )
        if not plan.is_changed:
            return answer
        return dataclasses.replace(answer, finding=baseline.wb.what_if_finding(tapes, answer))


def _other_device(differences: list[str], recomputed_parent: Path) -> Caveat:
    return Caveat(
        "other_device",
        f"this machine does not reproduce the run's values ({'; '.join(differences)}), so the answer is not exact; "
        f"it is compared with the parent as recomputed here, in {recomputed_parent}",
    )
