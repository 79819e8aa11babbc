"""Starting point of a resume: the journal and the committed fragments if they are intact, else a checkpoint.

With intact slots nothing that was merged is lost.  Else, or when a checkpoint is asked for, everything returns to that
checkpoint and the next epoch begins (docs/design/protocol.md, "Checkpoints and resume").
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Mapping, Sequence
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from workbench.algorithms.digest import digest
from workbench.algorithms.fragment_slots import FragmentSlots, RuleMemory, read_slots
from workbench.config import RunConfig, from_toml, registry, to_toml
from workbench.config.combinations import has_rows
from workbench.config.keys import resolve_options
from workbench.config.load import asked
from workbench.datasets.corpus import differences
from workbench.errors import ConfigError
from workbench.faults.kinds import NO_FAULTS
from workbench.faults.plan import RemainingPlan, plan_clock, plan_of, rest_of, without
from workbench.protocol.records import SYNCER, Kind, Record
from workbench.protocol.settings import fixed_settings_of, live_value, settings_book_of, values_in_force
from workbench.protocol.syncer import restart
from workbench.protocol.syncer.budget import BUDGETS
from workbench.protocol.syncer.guards import expected_learners
from workbench.tape.journal.file import read_journal
from workbench.tape.run_files import check_unchanged, corpus_at, fragmentation_of_header, with_place_of
from workbench.tape.run_folder import RunFolder, being_written, held, holder, open_run_folder, retrain_command
from workbench.training.checkpoint_files import SYNCER as SYNCER_PART
from workbench.training.checkpoint_files import (
    CheckpointDamaged,
    learner_part,
    list_checkpoints,
    read_manifest,
    read_part,
)
from workbench.utils.files import typed, write_private

if TYPE_CHECKING:
    from workbench.datasets import Corpus


ORPHANS_LIMIT_S = 10.0
"""Time that the processes of a killed supervisor get to end by themselves [s]."""


class ResumableRun(NamedTuple):
    """A run that ended, or was lost, before its last merge.

    ``digests`` holds the xxh3-64 of each fragment, 0 for the first weights. ``offset`` is the length of the journal up
    to its last whole frame [bytes].
    """

    folder: RunFolder
    config: RunConfig
    header: dict[str, Any]
    records: list[Record]
    merges: int
    versions: list[int]
    digests: list[int]
    offset: int
    declined: int = 0  # rounds that the trigger closed without a merge


def resumable(run: str | Path) -> ResumableRun:
    """Return the state of a run that is to be resumed; refuse one that is running, or never began."""
    folder = open_run_folder(run)
    if not _is_let_go(folder):
        writer = holder(folder.supervisor_lock) or holder(folder.journal_lock) or "that is about to end"
        raise ConfigError(f"{folder.path} is running, written by process {writer}; stop it first (workbench stop RUN)")
    if not folder.journal.exists():
        raise ConfigError(f"{folder.path} holds no journal, only a tape; expected the folder of a training run")
    contents = read_journal(folder.journal)
    if not contents.header.get("config"):
        raise ConfigError(f"{folder.path} holds no configuration; expected the folder of a training run")
    if not contents.records:
        raise ConfigError(f"{folder.path} ended before it began; {retrain_command(folder)}")
    config = from_toml(with_place_of(folder, contents.header["config"]))
    fixed = fixed_settings_of(config)
    state = restart.restore(fixed, settings_book_of(config), contents.records).state
    merged = {(r.fragment, r.version): r.digest for r in contents.records if r.kind == Kind.MERGED}
    digests = [merged.get((p, version), 0) for p, version in enumerate(state.versions)]
    header, records = contents.header, contents.records
    counts = (state.merges, state.versions, digests, contents.offset, state.declined)
    return ResumableRun(folder, config, header, records, *counts)


def _is_let_go(folder: RunFolder) -> bool:
    """Return whether the journal is free, after some seconds for the processes of a killed supervisor.

    The tape's writer is one of them: it closes the tape once the journal is free.
    """
    until = time.monotonic() + ORPHANS_LIMIT_S
    orphaned = folder.supervisor_lock.exists() and not held(folder.supervisor_lock)
    while orphaned and time.monotonic() < until and (being_written(folder.path) or held(folder.tape_lock)):
        time.sleep(0.1)
    return not being_written(folder.path)


def admit_parts(run: ResumableRun, trust: Any) -> None:
    """Let the run's custom parts be executed, if ``trust`` allows it; see `workbench.config.registry.admit`."""
    changes = [record.detail.get("values") for record in run.records if record.kind == Kind.SETTING_CHANGED]
    values = [str(value) for change in changes if isinstance(change, dict) for value in change.values()]
    registry.admit(trust, registry.stored(run.folder.path), [str(run.header["config"]), *values])


def replacements(run: ResumableRun, cut: dict[str, Any] | None, settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return live settings for a resume to change, as the syncer takes them; `ConfigError` if it would refuse one."""
    if not settings:
        return {}
    from workbench.algorithms.syncer_arithmetic import load_parts

    state = restart.restore(fixed_settings_of(run.config), settings_book_of(run.config), run.records, cut).state
    in_force = values_in_force(run.config, state.book)
    given = resolve_options(asked(settings), lambda slot: str(in_force[slot]))
    values = {key: live_value(key, value) for key, value in given.items()}
    state.book.apply(values, state.fixed, len(expected_learners(state)))
    load_parts(values)
    return values


def check_corpus(run: ResumableRun, corpus: Corpus) -> None:
    """Refuse a corpus that is not the run's."""
    changed, added = differences(run.header["data_manifest"], corpus)
    if changed or added:
        raise ConfigError(
            f"the text is not that which {run.folder.path} was trained on ({', '.join([*changed, *added][:3])}); "
            "expected the same bytes; if they are elsewhere now, name their place (--data PATH)"
        )


def move_corpus(run: str | Path, path: str | Path) -> None:
    """Change the place of a run's corpus in its ``config.toml``, for a resume; refuse other bytes."""
    from workbench.datasets import open_text

    stored = resumable(run)
    config = corpus_at(stored.config, path)
    check_corpus(stored, open_text(config.data, stored.folder.path))
    write_private(stored.folder.config, to_toml(config).encode())


def set_tape_aside(run: ResumableRun) -> str:
    """Move a tape away that holds more than the journal, which was cut by a user or by a loss of power.

    The next tape is built from the journal. Return a line about it, empty if there was nothing to do.
    """
    from workbench.tape.store import repository  # heavy, and the syncer imports this module

    tape = run.folder.tape
    if not tape.exists():
        return ""
    reach = int(repository.root_attributes(repository.open_repository(tape), tape)["journal_offset"])
    if reach <= run.offset:
        return ""
    aside = next(path for n in count(1) if not (path := tape.with_name(f"tape.ahead-{n}")).exists())
    tape.rename(aside)
    return f"the journal was cut: {tape} held {reach - run.offset} bytes of it more; it is {aside.name} now"


def checkpoint_numbers(run: ResumableRun) -> list[int]:
    """Return the checkpoints that a resume can return to, ascending: complete, on disk, of the present epoch."""
    available = list_checkpoints(run.folder.snapshots)
    return [number for number in available if restart.cut_of(run.records, number) is not None]


def passed_over(run: ResumableRun, cut: dict[str, Any] | None) -> str:
    """Name the checkpoints that are newer than the one that a resume begins with, and cannot be used; "" for none.

    Everything returns to the checkpoint of ``cut``; without it, only the opt_state comes from the newest checkpoint.
    """
    usable = checkpoint_numbers(run)
    used = max(usable, default=0) if cut is None else cut["snapshot"]
    begun: set[int] = set()
    for r in run.records:
        if r.kind == Kind.SNAPSHOT_RECORDED and r.process == SYNCER:
            begun.add(int(r.value))
        elif r.kind == Kind.SNAPSHOT_ABANDONED:
            begun.discard(int(r.value))
        elif r.kind == Kind.SYNCER_STARTED and r.detail.get("cut"):
            begun = {number for number in begun if number <= r.detail["cut"]["snapshot"]}
    half = sorted(number for number in begun - set(usable) if number > used)
    if not half:
        return ""
    which = f"checkpoint{'s' if len(half) > 1 else ''} {', '.join(map(str, half))}"
    instead = f"checkpoint {used} is used" if used else "there is no other"
    return f"{which} {'were' if len(half) > 1 else 'was'} not written to the end; {instead}"


def cut_for(run: ResumableRun, checkpoint: int | None, intact: bool) -> dict[str, Any] | None:
    """Return the cut that a resume returns to, None if it continues from the committed fragments.

    These are ``intact`` if the journal names them. ``snapshot`` is the requested one, if any. A `ConfigError` says that
    it does not exist, that there is nothing to continue from, or nothing left to do.
    """
    numbers = checkpoint_numbers(run)
    if checkpoint is None and intact:
        spent = [r.reason for r in run.records if r.kind == Kind.RUN_ENDED and r.reason in BUDGETS]
        if spent:
            raise ConfigError(f"{run.folder.path} has reached its budget (until.{spent[-1]}): nothing is left to do")
        if run.merges + run.declined >= run.config.rounds:
            raise ConfigError(
                f"{run.folder.path} has done all of its {run.config.rounds} merges: nothing is left to do"
            )
        return None
    if checkpoint is not None and checkpoint not in numbers:
        listed = ", ".join(map(str, numbers)) or "none"
        raise ConfigError(f"there is no checkpoint {checkpoint} in {run.folder.path}; there are: {listed}")
    if not numbers:
        raise ConfigError(
            f"{run.folder.path} cannot be resumed: its weights on disk do not match its journal, and there is no "
            "checkpoint; start a new run"
        )
    return restart.cut_of(run.records, numbers[-1] if checkpoint is None else checkpoint)


def rest_for(run: ResumableRun, faults: bool = True) -> RemainingPlan:
    """Return the remaining plan of faults; without ``faults`` lasting ones are over, and none will come."""
    clock = str(run.header.get("clock"))
    plan = plan_of(run.header.get("faults") or {}, run.config, clock) if faults else NO_FAULTS
    rest = rest_of(plan, run.records, run.config, plan_clock(run.header.get("faults") or {}, clock))
    return rest if faults else without(rest)


def merged_tokens(records: Iterable[Record], fragments: int, cut: dict[str, Any] | None = None) -> list[int]:
    """Return the tokens merged into each fragment, without those rolled back by a resume, the one to ``cut``
    included.
    """
    merged: list[list[tuple[int, int]]] = [[] for _ in range(fragments)]

    def go_back(versions: Sequence[int]) -> None:
        for p, version in enumerate(versions):
            merged[p] = [(v, tokens) for v, tokens in merged[p] if v <= version]

    for record in records:
        if record.kind == Kind.MERGED:
            merged[record.fragment].append((record.version, record.tokens))
        elif record.kind == Kind.SYNCER_STARTED and record.detail.get("cut"):
            go_back(record.detail["cut"]["versions"])
    if cut is not None:
        go_back(cut["versions"])
    return [sum(tokens for _, tokens in merges) for merges in merged]


def choose_checkpoint(run: ResumableRun, checkpoint: int | None) -> dict[str, Any] | None:
    """Return the checkpoint that a resume returns to, None if nothing is lost; the folder stays unchanged.

    A `ConfigError` says why the run cannot be resumed.
    """
    folder = run.folder
    if held(folder.tape_lock):
        raise ConfigError(
            f"{folder.path} cannot be resumed yet: process {holder(folder.tape_lock)} still writes its tape"
        )
    if not (os.access(folder.path, os.W_OK) and os.access(folder.journal, os.W_OK)):
        raise ConfigError(f"{folder.path} cannot be written; a resume needs to")
    cut = cut_for(run, checkpoint, slots_are_whole(run))
    check_unchanged(folder, run.header["config"])
    if cut is not None:
        check_checkpoint(run, cut)
    return cut


def slots_of(run: ResumableRun) -> list[FragmentSlots] | None:
    """Return the committed fragments, read-only; None without a file of this model."""
    try:
        return read_slots(run.folder.slots, fragmentation_of_header(run.header, run.config.fragments).sizes)
    except (ConfigError, OSError):
        return None


def slots_are_whole(run: ResumableRun) -> bool:
    """Return whether the file of the committed fragments equals the journal's digests."""
    if not any(run.versions) and not run.folder.slots.exists():
        return True
    slots = slots_of(run)
    return slots is not None and all(map(_holds, slots, run.versions, run.digests)) and _rows_are_whole(run)


def _rows_are_whole(run: ResumableRun) -> bool:
    """Return whether the learners' own params under gossip, which lie in other files, equal the journal's digests."""
    if not has_rows(run.config.topology):
        return True
    memory = RuleMemory(run.folder.memory)
    merges = {(r.fragment, r.version): r.detail for r in run.records if r.kind == Kind.MERGED}
    return all(
        digest(memory.get(p, version)) == merges[p, version].get("rows_digest")
        for p, version in enumerate(run.versions)
        if version
    )


def _holds(slots: FragmentSlots, version: int, expected: int) -> bool:
    """Return whether a fragment has this version, and this digest unless it is 0; blank slots become version 0."""
    slot = slots.find(version)
    if slot < 0:
        return version == 0 and not slots.header.any()
    return not expected or digest(slots.theta[slot]) == expected


def check_checkpoint(run: ResumableRun, cut: dict[str, Any]) -> None:
    """Refuse a checkpoint that is damaged, or not the one that the journal names, and list the others."""
    try:
        _check_parts(run, cut)
    except (ValueError, KeyError) as error:
        others = ", ".join(str(n) for n in checkpoint_numbers(run) if n != cut["snapshot"])
        instead = f"; others: {others} (workbench resume {typed(run.folder.path)} --checkpoint N)" if others else ""
        raise ConfigError(
            f"{run.folder.path} cannot go back to checkpoint {cut['snapshot']}: {error}{instead}"
        ) from error


def _check_parts(run: ResumableRun, cut: dict[str, Any]) -> None:
    from workbench.training.states import learner_state, syncer_part  # loads model code

    folder, number = run.folder.snapshots, cut["snapshot"]
    sizes = list(fragmentation_of_header(run.header, run.config.fragments).sizes)
    manifest = read_manifest(folder, number)
    part = syncer_part(read_part(folder, number, SYNCER_PART), manifest["outer"])
    _compare("fragments of the syncer's part", [theta.size for theta in part.thetas], sizes)
    _compare("versions", manifest["versions"], cut["versions"])
    _compare("hash of the syncer's part", f"{part.digest:016x}", f"{cut['digest']:016x}")
    for learner in cut["parts"]:
        state = learner_state(read_part(folder, number, learner_part(int(learner))))
        _compare(f"fragments of L{learner}", [flat.size for flat in state.parameters], sizes)


def _compare(what: str, there: Any, expected: Any) -> None:
    if there != expected:
        raise CheckpointDamaged(f"{what}: {there}; the journal has {expected}")
