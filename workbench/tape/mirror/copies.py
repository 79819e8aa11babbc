"""Local copies of a mirrored run: a temporary one for reading, or a run folder to resume in."""

import atexit
import os
import shutil
import tempfile
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from workbench.errors import ConfigError
from workbench.supervisor.lease import CHECKPOINT, FINAL, PARTS, SETUP, LeaseEntry, MirrorContents
from workbench.tape.checkpoints.history_file import foreign_checkpoints
from workbench.tape.errors import TapeError
from workbench.tape.mirror import bundles
from workbench.tape.mirror.bucket import Bucket
from workbench.tape.mirror.log import LOG, MirrorDamaged, MirrorLog
from workbench.tape.run_folder import RunFolder
from workbench.training.checkpoints.checkpoint_files import list_checkpoints, remove_checkpoint


class Mirror(NamedTuple):
    """A mirror as of its entry ``number``."""

    log: MirrorLog
    number: int
    entry: LeaseEntry

    @property
    def url(self) -> str:
        return self.log.bucket.url

    def refreshed(self) -> Mirror:
        number, entry = self.log.newest(self.number)
        return Mirror(self.log, number, entry or self.entry)

    def age_s(self) -> float:
        """Return the age of the entry [s]. This compares two clocks, so it serves only for display."""
        now = datetime.now(UTC)
        return max(0.0, (now - (self.log.written_at(self.number) or now)).total_seconds())


def open_mirror(location: str | os.PathLike[str]) -> Mirror:
    """Return a mirror as of now; `TapeError` if the store cannot be used or holds no run there."""
    log = MirrorLog(Bucket(location))
    # Unlike a read, a listing tells a missing bucket from a missing key.
    number, entry = log.newest() if LOG in log.bucket.children() else (-1, None)
    log.check_complete(number)
    if entry is None:
        raise TapeError(f"{log.bucket.url} holds no mirror of a run; expected the URL that --mirror was given")
    return Mirror(log, number, entry)


def download_records(mirror: Mirror, folder: RunFolder, wanted: Callable[[str], bool] = lambda path: True) -> None:
    """Download the journal, and the ``wanted`` files of configuration, data and custom parts."""
    contents = mirror.entry.contents
    if SETUP not in contents.bundles or not contents.journal_bytes:
        raise TapeError(f"{mirror.url} holds nothing of its run yet; if that is starting, ask again in some seconds")
    mirror.log.download_journal(mirror.number, folder.journal)
    for name in (SETUP, PARTS):
        if name in contents.bundles:
            bundles.download(mirror.log.bucket, contents.bundles[name], folder.path, wanted)


def download_checkpoint(
    bucket: Bucket, contents: MirrorContents, folder: RunFolder, number: int | None = None
) -> list[str]:
    """Download checkpoint ``number``, or else the newest intact one; return a line for each damaged one."""
    if number is not None and number not in contents.checkpoints:
        listed = ", ".join(map(str, contents.checkpoints)) or "none"
        raise ConfigError(f"there is no checkpoint {number} in {bucket.url}; there are: {listed}")
    notes = []
    for candidate in reversed(contents.checkpoints) if number is None else [number]:
        try:
            if candidate not in list_checkpoints(folder.checkpoints):
                bundles.download(bucket, contents.bundles[f"{CHECKPOINT}{candidate}"], folder.path)
            if reason := foreign_checkpoints(folder).get(candidate):
                remove_checkpoint(folder.checkpoints, candidate)
                raise MirrorDamaged(f"checkpoint {candidate} in {bucket.url} does not match the journal: {reason}")
            break
        except MirrorDamaged as error:
            if number is not None:
                raise
            notes.append(f"checkpoint {candidate} is not used: {error}")
    return notes


def download_weights(
    bucket: Bucket, contents: MirrorContents, folder: RunFolder, number: int | None = None
) -> list[str]:
    """Download what a resume starts from: a checkpoint, and the last merged weights of a run that is over."""
    notes = download_checkpoint(bucket, contents, folder, number)
    if FINAL in contents.bundles:
        try:
            bundles.download(bucket, contents.bundles[FINAL], folder.path, lambda path: not path.startswith("tape/"))
        except MirrorDamaged as error:
            notes.append(f"the last merged weights are not used: {error}")
    return notes


def temporary_copy(mirror: Mirror) -> Path:
    """Return a run folder without weights, for reading; it is removed when this process ends."""
    parent = Path(tempfile.mkdtemp(prefix="workbench-mirror-"))
    owner = os.getpid()
    atexit.register(lambda: os.getpid() == owner and shutil.rmtree(parent, ignore_errors=True))
    name = mirror.url.rpartition("/")[2]
    folder = RunFolder(parent / (name if name.strip(".") else "run"))
    folder.path.mkdir()
    download_records(mirror, folder, lambda path: not path.startswith("snapshots/"))
    # While a run goes on, its tape is not in the mirror, and is built from the journal instead.
    if prefix := mirror.entry.contents.bundles.get(FINAL):
        bundles.download(mirror.log.bucket, prefix, folder.path, lambda path: path.startswith("tape/"))
    return folder.path
