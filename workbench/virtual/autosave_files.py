"""The autosave of a run in virtual time on disk, and what a resume takes from it.

``autosave/PART/N`` has the layout of a checkpoint with one part: a learner's opt_state, or the syncer's arrays. N is
the length of the journal when it was written [bytes]. A part is valid while the journal begins with the same bytes,
and the run has not gone back to a checkpoint.
"""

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
from workbench.algorithms.fragment_versions import OUTER_VECTORS
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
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
    """A valid part of an autosave, with its arrays by name."""

    manifest: dict[str, Any]
    arrays: dict[str, np.ndarray]


# Writing


def write_opt_state(folder: RunFolder, state: SyncerState, learner: int, opt_state: SavedOptState) -> None:
    """Replace a learner's part, or raise `OSError` and leave it. ``state`` is the syncer's present one."""
    arrays = learner_arrays(StateArrays(parameters=[], opt_state=opt_state.leaves, bases={}, captured={}))
    _write_part(folder, state, learner_part(learner), {"step": opt_state.step}, arrays)


def write_weights(folder: RunFolder, state: SyncerState, syncer: SyncerArithmetic) -> None:
    """Replace the syncer's part, or raise `OSError` and leave it. No merge may be waiting for its commit."""
    views = syncer.view_versions(state.versions)
    assert views is not None
    part = SyncerArrays(*views)
    fields = {
        "merges": state.merges,
        "versions": state.versions,
        "outer": part.rules,
        "checkpoint": state.checkpoint_done,  # the newest complete one, -1 for none
    }
    _write_part(folder, state, SYNCER, fields, part.arrays())


def _write_part(
    folder: RunFolder, state: SyncerState, name: str, fields: Mapping[str, Any], arrays: Mapping[str, np.ndarray]
) -> None:
    """Write a part whose manifest has ``fields`` and ties it to the present journal. Then remove its earlier copies."""
    sync_to_disk(folder.journal)  # after a power cut, no part may be ahead of it
    journal_bytes = folder.journal.stat().st_size
    manifest = {
        "epoch": state.epoch,
        **fields,
        "snapshot": journal_bytes,  # the key of a checkpoint's number, for which the length stands
        "journal": _digest_journal(folder, journal_bytes),
    }
    manifest["fields_digest"] = _digest_fields(manifest)

    part_folder = folder.autosave / name
    for path in (folder.autosave, part_folder):
        path.mkdir(mode=0o700, exist_ok=True)
    make_room = partial(remove_oldest, folder.checkpoints, next_to_complete(state), last_sound(state))
    write_checkpoint(part_folder, journal_bytes, manifest, {name: arrays}, make_room=make_room)
    for number in list_checkpoints(part_folder):
        if number != journal_bytes:
            remove_checkpoint(part_folder, number)


def _digest_journal(folder: RunFolder, journal_bytes: int) -> str:
    """Return the digest that identifies the journal when it had this length."""
    return f"{digest_journal_at(folder.journal, journal_bytes):016x}"


def _digest_fields(manifest: Mapping[str, Any]) -> str:
    """Return the digest of a manifest's own fields. Unlike a checkpoint's, they have no copy in the journal."""
    fields = {key: value for key, value in manifest.items() if key not in ("format", "digests", "fields_digest")}
    return f"{digest(msgspec.json.encode(fields, order='sorted')):016x}"


# Reading


def _read_part(run: ResumableRun, name: str) -> AutosavePart | None:
    """Return a part; None if it is missing or no longer valid. A damaged one also causes a warning."""
    part_folder = run.folder.autosave / name
    # The newest copy that is not ahead of the journal. Each is numbered by the journal's length at its time.
    journal_bytes = max((number for number in list_checkpoints(part_folder) if number <= run.offset), default=0)
    if not journal_bytes:
        return None

    journal_digest = _digest_journal(run.folder, journal_bytes)
    try:
        manifest = read_manifest(part_folder, journal_bytes)
        if manifest.get("fields_digest") != _digest_fields(manifest):
            raise CheckpointDamaged(f"the manifest in {part_folder / str(journal_bytes)} is damaged")
        # The run has gone back to a checkpoint since, or its journal begins with other bytes.
        if manifest.get("epoch") != run.history.syncer.state.epoch or manifest.get("journal") != journal_digest:
            return None
        return AutosavePart(manifest=manifest, arrays=read_part(part_folder, journal_bytes, name))
    except CheckpointDamaged as error:
        logger.warning("the autosave of %s is not used: %s", name, error)
        return None


def read_opt_states(run: ResumableRun) -> dict[int, SavedOptState]:
    """Return the valid opt_states by learner."""
    opt_states = {}
    for learner in run.history.syncer.state.members:
        part = _read_part(run, learner_part(learner))
        if part is not None:
            opt_states[learner] = SavedOptState(step=part.manifest["step"], leaves=learner_state(part.arrays).opt_state)
    return opt_states


def find_rollback_weights(run: ResumableRun) -> AutosavePart | None:
    """Return the syncer's part of the autosave, if a resume should go back to it; None otherwise.

    It should if the run's last weights are damaged, and no checkpoint is newer than that part.
    """
    if not run.folder.autosave.exists() or slots_are_whole(run):
        return None
    part = _read_part(run, SYNCER)
    if part is None or any(number > part.manifest["checkpoint"] for number in checkpoint_numbers(run)):
        return None
    return part


def roll_back(run: ResumableRun, weights: AutosavePart) -> str:
    """Put the journal and the committed fragments back as they were at the autosave. Return a line for the user.

    The whole journal is first copied to ``journal.ahead-N``.
    """
    folder = run.folder
    check_unchanged(folder, run.header["config"])
    with FileLock(folder.journal_lock, f"the run {folder.path}"):
        if not run.is_current:
            raise ConfigError(f"{folder.path} was continued by another process meanwhile; resume it again")
        _restore_slots(run, weights)

        candidates = (folder.path / f"journal.ahead-{number}" for number in count(1))
        backup_path = next(path for path in candidates if not path.exists())
        with folder.journal.open("r+b") as journal, open(backup_path, "wb", opener=private) as backup:
            shutil.copyfileobj(journal, backup)
            backup.flush()
            sync_to_disk(backup_path)
            journal.truncate(weights.manifest["snapshot"])  # its length at the autosave
    return (
        f"the weights on disk are damaged; the run goes back from merge {run.merges} to its autosave at merge "
        f"{weights.manifest['merges']}, and the journal as it was is {backup_path.name} now"
    )


def _restore_slots(run: ResumableRun, weights: AutosavePart) -> None:
    """Replace the file of the committed fragments by one with the autosave's params and outer states."""
    arrays = syncer_part(weights.arrays, weights.manifest["outer"])
    fragmentation = fragmentation_of_header(run.header, run.config.fragments)
    slot_count = slots_needed(run.config.anchor, run.config.anchors_kept)

    run.folder.slots.unlink(missing_ok=True)
    slots = map_slots(run.folder.slots, fragmentation.sizes, slot_count, OUTER_VECTORS)
    syncer = SyncerArithmetic(fragmentation, arrays.thetas, slots, memory=RuleMemory(run.folder.memory))
    for fragment, version in enumerate(weights.manifest["versions"]):
        syncer.install(fragment, version, arrays.thetas[fragment], arrays.outers[fragment])
