"""The autosave of a run in virtual time on disk, and what a resume takes from it.

``autosave/PART/N`` has the layout of a checkpoint with one part: a learner's opt_state, or the syncer's arrays. N is
the length of the journal when it was written [bytes]. A part is valid while the journal begins with the same bytes,
and the run has not gone back to a checkpoint.
"""

from __future__ import annotations

import logging
import shutil
from collections.abc import Mapping
from functools import partial
from itertools import count
from typing import Any, NamedTuple

import msgspec
import numpy as np

from workbench.algorithms.digest import digest
from workbench.algorithms.fragment_slots import RuleMemory, map_slots, slots_needed
from workbench.algorithms.syncer_arithmetic import OUTER_VECTORS, SyncerArithmetic
from workbench.errors import ConfigError
from workbench.protocol.syncer.checkpoints import last_sound, next_to_complete
from workbench.protocol.syncer.state import SyncerState
from workbench.tape.checkpoints.resume_point import ResumableRun, checkpoint_numbers, slots_are_whole
from workbench.tape.journal.tail import digest_journal_at
from workbench.tape.run_files import check_unchanged, fragmentation_of_header
from workbench.tape.run_folder import FileLock, RunFolder
from workbench.training.checkpoints.checkpoint_files import (
    SYNCER,
    CheckpointDamaged,
    learner_part,
    list_checkpoints,
    read_manifest,
    read_part,
    remove_checkpoint,
    write_checkpoint,
)
from workbench.training.checkpoints.checkpoint_thinning import remove_oldest
from workbench.training.checkpoints.saved_opt_state import SavedOptState
from workbench.training.checkpoints.states import StateArrays, SyncerArrays, learner_arrays, learner_state, syncer_part
from workbench.utils.files import private, sync_to_disk

logger = logging.getLogger(__name__)


class AutosavePart(NamedTuple):
    """A valid part, with its arrays by name."""

    manifest: dict[str, Any]
    arrays: dict[str, np.ndarray]


def write_opt_state(folder: RunFolder, state: SyncerState, learner: int, opt_state: SavedOptState) -> None:
    """Replace a learner's part, or raise `OSError` and leave it."""
    arrays = learner_arrays(StateArrays([], opt_state.leaves, {}, {}))
    _write(folder, state, learner_part(learner), {"epoch": state.epoch, "step": opt_state.step}, arrays)


def write_weights(folder: RunFolder, state: SyncerState, syncer: SyncerArithmetic) -> None:
    """Replace the syncer's part, or raise `OSError` and leave it; no merge may be waiting for its commit."""
    kept = syncer.view_versions(state.versions)
    assert kept is not None
    part = SyncerArrays(*kept)
    manifest = {"epoch": state.epoch, "merges": state.merges, "versions": state.versions, "outer": part.rules}
    _write(folder, state, SYNCER, {**manifest, "checkpoint": state.checkpoint_done}, part.arrays())


def _fields_digest(manifest: Mapping[str, Any]) -> str:
    """Return the digest of a manifest's own fields. Unlike a checkpoint's, they have no copy in the journal."""
    fields = {key: value for key, value in manifest.items() if key not in ("format", "digests", "fields_digest")}
    return f"{digest(msgspec.json.encode(fields, order='sorted')):016x}"


def _write(
    folder: RunFolder, state: SyncerState, name: str, manifest: Mapping[str, Any], arrays: Mapping[str, np.ndarray]
) -> None:
    sync_to_disk(folder.journal)  # after a power cut, no part may be ahead of it
    offset = folder.journal.stat().st_size
    fields = {**manifest, "snapshot": offset, "journal": f"{digest_journal_at(folder.journal, offset):016x}"}
    parent = folder.autosave / name
    for path in (folder.autosave, parent):
        path.mkdir(mode=0o700, exist_ok=True)
    fields["fields_digest"] = _fields_digest(fields)
    make_room = partial(remove_oldest, folder.checkpoints, next_to_complete(state), last_sound(state))
    write_checkpoint(parent, offset, fields, {name: arrays}, make_room=make_room)
    for other in set(list_checkpoints(parent)) - {offset}:
        remove_checkpoint(parent, other)


def _read(run: ResumableRun, name: str) -> AutosavePart | None:
    """Return a part if it is valid; warn of a damaged one."""
    parent = run.folder.autosave / name
    offset = max((number for number in list_checkpoints(parent) if number <= run.offset), default=0)
    if not offset:
        return None
    expected = (run.history.syncer.state.epoch, f"{digest_journal_at(run.folder.journal, offset):016x}")
    try:
        manifest = read_manifest(parent, offset)
        if manifest.get("fields_digest") != _fields_digest(manifest):
            raise CheckpointDamaged(f"the manifest in {parent / str(offset)} is damaged")
        if (manifest.get("epoch"), manifest.get("journal")) == expected:
            return AutosavePart(manifest, read_part(parent, offset, name))
    except CheckpointDamaged as error:
        logger.warning("the autosave of %s is not used: %s", name, error)
    return None


def read_opt_states(run: ResumableRun) -> dict[int, SavedOptState]:
    """Return the valid opt_states by learner."""
    return {
        learner: SavedOptState(part.manifest["step"], learner_state(part.arrays).opt_state)
        for learner in run.history.syncer.state.members
        if (part := _read(run, learner_part(learner))) is not None
    }


def weights_to_return_to(run: ResumableRun) -> AutosavePart | None:
    """Return the syncer's part if the run's last weights are damaged, and no checkpoint is newer."""
    if not run.folder.autosave.exists() or slots_are_whole(run):
        return None
    part = _read(run, SYNCER)
    if part is None or any(number > part.manifest["checkpoint"] for number in checkpoint_numbers(run)):
        return None
    return part


def return_to(run: ResumableRun, weights: AutosavePart) -> str:
    """Put journal and slots back as they were at the autosave; return a line about it."""
    folder = run.folder
    check_unchanged(folder, run.header["config"])
    with FileLock(folder.journal_lock, f"the run {folder.path}"):
        if not run.is_current:
            raise ConfigError(f"{folder.path} was continued by another process meanwhile; resume it again")
        _restore_slots(run, weights)
        aside = next(path for n in count(1) if not (path := folder.path / f"journal.ahead-{n}").exists())
        with folder.journal.open("r+b") as journal, open(aside, "wb", opener=private) as copy:
            shutil.copyfileobj(journal, copy)
            copy.flush()
            sync_to_disk(aside)
            journal.truncate(weights.manifest["snapshot"])
    return (
        f"the weights on disk are damaged; the run goes back from merge {run.merges} to its autosave at merge "
        f"{weights.manifest['merges']}, and the journal as it was is {aside.name} now"
    )


def _restore_slots(run: ResumableRun, weights: AutosavePart) -> None:
    part = syncer_part(weights.arrays, weights.manifest["outer"])
    fragmentation = fragmentation_of_header(run.header, run.config.fragments)
    slot_count = slots_needed(run.config.anchor, run.config.anchors_kept)
    run.folder.slots.unlink(missing_ok=True)
    slots = map_slots(run.folder.slots, fragmentation.sizes, slot_count, OUTER_VECTORS)
    syncer = SyncerArithmetic(fragmentation, part.thetas, slots, memory=RuleMemory(run.folder.memory))
    for p, version in enumerate(weights.manifest["versions"]):
        syncer.install(p, version, part.thetas[p], part.outers[p])
