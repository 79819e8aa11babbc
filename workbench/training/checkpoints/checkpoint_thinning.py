"""Which checkpoints of a run stay on disk: the newest, and older ones spread over the whole run."""

import logging
import shutil
from collections.abc import Mapping
from pathlib import Path

from workbench.config.checkpoint_schedule import OLDER_MAX
from workbench.config.footprint import JOURNAL_RESERVE_BYTES
from workbench.protocol.syncer.checkpoints import last_sound, next_to_complete
from workbench.protocol.syncer.state import SyncerState
from workbench.training.checkpoints.checkpoint_files import list_checkpoints, remove_checkpoint
from workbench.training.checkpoints.disk_arrays import has_room
from workbench.utils.paths import stored_bytes

logger = logging.getLogger(__name__)

GROWTH = 1.1
"""Room for a checkpoint over the size of the one before: it may hold more captured copies, and the journal grows."""


def thinned(older_bytes: Mapping[int, int], following: int, budget_bytes: float) -> list[int]:
    """Return the older checkpoints that stay, ascending. Each one that goes leaves the smallest gap possible.

    Parameters
    ----------
    older_bytes
        Size of each older checkpoint, by number.
    following
        Number of the checkpoint after them, which stays in any case.
    budget_bytes
        Limit on the sum of their sizes.

    >>> thinned({number: 10 for number in range(1, 8)}, following=8, budget_bytes=30)
    [2, 4, 6]
    """
    kept = sorted(older_bytes)
    while len(kept) > OLDER_MAX or sum(older_bytes[number] for number in kept) > budget_bytes:
        places = [0, *kept, following]
        gaps = [after - before for before, after in zip(places, places[2:], strict=False)]
        del kept[gaps.index(min(gaps))]
    return kept


def thin_out(folder: Path, newest_kept: int, budget_gb: float) -> None:
    """Remove checkpoints below ``folder``, except the ``newest_kept`` (0: all) and older ones within ``budget_gb``.

    Older ones never crowd out the run: they leave room for two more checkpoints, and half of the rest of the disk.
    """
    numbers = list_checkpoints(folder)
    if not 0 < newest_kept < len(numbers):
        return
    older_bytes = {number: stored_bytes(folder / str(number)) for number in numbers[:-newest_kept]}
    room_bytes = (
        shutil.disk_usage(folder).free + sum(older_bytes.values()) - 2 * stored_bytes(folder / str(numbers[-1]))
    )
    budget_bytes = max(0.0, min(budget_gb * 1e9, room_bytes / 2))
    kept = thinned(older_bytes, numbers[-newest_kept], budget_bytes)
    for number in older_bytes.keys() - kept:
        remove_checkpoint(folder, number)


def remove_oldest(folder: Path, writing: int, previous: int) -> bool:
    """Remove the oldest checkpoint to make room on a full disk, but never the last; return whether there was one.

    Parameters
    ----------
    folder
        The run's ``snapshots``.
    writing
        Number of the checkpoint in progress, or of the next one. Only earlier ones are removed.
    previous
        Number of the checkpoint from which the run would resume. After a rollback it is not the highest.
    """
    earlier = [number for number in list_checkpoints(folder) if number < writing]
    if len(earlier) < 2:
        return False
    earlier.remove(previous if previous in earlier else earlier[-1])
    earlier = [number for number in earlier if not (folder / str(number)).is_symlink()]  # those lie elsewhere
    if not earlier:
        return False
    logger.warning("the disk is full, so checkpoint %d is deleted", earlier[0])
    remove_checkpoint(folder, earlier[0])
    return earlier[0] not in list_checkpoints(folder)


def make_room_for_next(folder: Path, writing: int, previous: int) -> None:
    """Call `remove_oldest` until a checkpoint like the ``previous`` one fits."""
    needed_bytes = GROWTH * stored_bytes(folder / str(previous))
    while needed_bytes and not has_room(folder, needed_bytes):
        if not remove_oldest(folder, writing, previous):
            return


def make_room_for_journal(folder: Path, state: SyncerState) -> bool:
    """Call `remove_oldest` if anything has filled the disk up to its reserve; return whether that made room."""
    if not folder.is_dir() or has_room(folder, JOURNAL_RESERVE_BYTES):
        return False
    return remove_oldest(folder, next_to_complete(state), last_sound(state))
