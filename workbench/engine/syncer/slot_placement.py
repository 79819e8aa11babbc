"""Placement of a run's slots at its start: on a local disk if its folder is remote (`workbench.tape.local_slots`).

A store to a mapped page of NFS waits until the server has that page's last content, so a merge would wait too.
"""

import io
import os
import shutil
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from workbench.algorithms.fragment_slots import KEPT, VERSION, map_slots, read_slots
from workbench.algorithms.fragment_versions import OUTER_VECTORS
from workbench.config import RunConfig
from workbench.config.combinations import has_rows
from workbench.config.sizes import slots_needed
from workbench.engine.syncer.slot_copier import CHUNK_BYTES, UNKNOWN
from workbench.host.file_systems import file_system_of
from workbench.tape.checkpoints.resume_point import ResumableRun, folder_with_whole_slots
from workbench.tape.local_slots import COPIED_FILE, local_folder, new_local_folder, sweep_local_folders
from workbench.tape.run_folder import RunFolder
from workbench.training.checkpoints.disk_arrays import has_room, scratch_folder
from workbench.training.devices.room import size_text
from workbench.utils.files import sync_descriptor, write_private
from workbench.utils.ownership import remove_own
from workbench.utils.run_layout import MEMORY_LAYOUT

MEMORY_VECTORS = 2
"""Vectors that a version may have in ``memory/`` besides rows of gossip, as with an update codec."""


def place_slots(run: RunFolder, config: RunConfig, sizes: Sequence[int], versions: Sequence[int]) -> str:
    """Give a run in a remote folder local slots; return a warning if it has to do without them, else "".

    ``sizes`` are the parameters of each fragment, and ``versions`` the committed ones, which the run's folder holds.
    """
    root = scratch_folder()
    sweep_local_folders(root)
    file_system = file_system_of(run.path)
    if not file_system.is_remote:
        return ""
    warning = f"merges may be slow: they write to {run.path} on {file_system.name}"
    if not (config.machine.autosave_s or config.checkpoint_every or config.checkpoint_every_s):
        return f"{warning}, because without checkpoints the run would be lost with a local disk; set machine.autosave_s"
    obstacle = _obstacle_in(root, _local_bytes(config, sum(sizes)))
    if not obstacle:
        try:
            with new_local_folder(run, root) as local:
                _fill(local, run, config, sizes, versions)
            return ""
        except OSError as error:
            obstacle = f"the weights cannot be copied to {root} ({error.strerror})"
    return f"{warning}, because {obstacle}; set TMPDIR to a local disk with room"


def _local_bytes(config: RunConfig, num_params: int) -> int:
    """Return the room for the slots, for ``memory/``, and for the syncer's part of a checkpoint on its way."""
    states = slots_needed(config.anchor, config.anchors_kept) + 1
    rows = config.learners * (1 + OUTER_VECTORS) if has_rows(config.topology) else 0
    released = config.learners + rows if rows else 0  # each with its contribution
    return 4 * num_params * (states * (1 + OUTER_VECTORS) + KEPT * (MEMORY_VECTORS + rows) + released)


def _obstacle_in(root: Path, nbytes: int) -> str:
    file_system = file_system_of(root)
    if file_system.is_remote or file_system.is_in_memory:  # memory counts against the job, whose estimate lacks this
        return f"{root} is on {file_system.name}"
    return "" if has_room(root, nbytes) else f"{root} has less than {size_text(nbytes)} free"


def _fill(local: RunFolder, run: RunFolder, config: RunConfig, sizes: Sequence[int], versions: Sequence[int]) -> None:
    # Both files get their room now, so that no later write finds a full disk.
    slot_count = slots_needed(config.anchor, config.anchors_kept)
    map_slots(local.slots, sizes, slot_count, OUTER_VECTORS)
    if run.slots.exists():
        _copy_weights(run, local)
    else:
        map_slots(run.slots, sizes, slot_count, OUTER_VECTORS)
    copied = np.stack([fragment.header for fragment in read_slots(local.slots, sizes)])
    # A merge that the journal lacks is made again, with the same header but other values.
    copied[copied[..., VERSION] - 1 > np.array(versions)[:, None]] = UNKNOWN
    content = io.BytesIO()
    np.save(content, copied)
    write_private(local.path / COPIED_FILE, content.getvalue())


def recover_slots(run: ResumableRun) -> None:
    """Copy the local slots that a crash has left into the run's folder, if they hold the journal's last merges."""
    if local_folder(run.folder) is None:
        return
    source = folder_with_whole_slots(run)
    if source is not None and source != run.folder:
        _copy_weights(source, run.folder)


def _copy_weights(source: RunFolder, target: RunFolder) -> None:
    remove_own(target.memory, MEMORY_LAYOUT)
    for path in source.memory.glob("[0-9]*"):
        target.memory.mkdir(mode=0o700, exist_ok=True)
        _overwrite(path, target.memory / path.name)
    _overwrite(source.slots, target.slots)


def _overwrite(source: Path, target: Path) -> None:
    """Copy a file in place, since a quota may have no room for a draft, and wait for the disk."""
    fd = os.open(target, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
    with open(fd, "wb") as writer, source.open("rb") as reader:
        shutil.copyfileobj(reader, writer, CHUNK_BYTES)
        writer.truncate()
        sync_descriptor(fd)
