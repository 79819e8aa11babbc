"""Uploads of the holder of the lease: whole frames of the journal, and bundles in a thread of their own."""

import shutil
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from workbench.config import registry
from workbench.datasets.stdlib import link_or_copy
from workbench.protocol.records import Kind
from workbench.supervisor.lease import CHECKPOINT, FINAL, PARTS, SETUP, MirrorContents
from workbench.tape.checkpoints.history_file import journal_offset
from workbench.tape.journal.file import read_journal
from workbench.tape.mirror import bundles
from workbench.tape.mirror.bucket import Bucket
from workbench.tape.run_folder import RunFolder
from workbench.training.checkpoints.checkpoint_files import list_checkpoints

SEGMENT_BYTES = 1 << 20
SLICES_A_SCAN = 16
"""Most slices of a long journal that are read between two renewals of the lease."""
CHECKPOINTS_MAX = 32
"""Most checkpoints in a mirror: every entry of the log lists them."""
STAGING = ".uploading"


class Uploader:
    """Uploads of one term, from a run's folder that keeps its newest ``kept`` checkpoints (0: all)."""

    def __init__(self, bucket: Bucket, folder: RunFolder, term: int, kept: int) -> None:
        self._bucket = bucket
        self._folder = folder
        self._term = term
        self._kept = kept
        self.scanned = 0
        """Length of the journal up to the last whole frame that was read [bytes]."""
        self.caught_up = False
        """Whether the last scan reached the end of the journal."""
        self.failing = False
        """Whether the last transfer failed, and has not been repeated with success."""
        self._frame_ends: deque[int] = deque()
        self._completed: dict[int, int] = {}  # length of journal that records a checkpoint as complete, by its number
        self._rolled_back: set[int] = set()
        self._uploaded: dict[str, str] = {}  # key prefix by name, until it is committed
        self._unfinished: bundles.BundleUpload | None = None
        self._parts: list[str] = []
        self._swept: set[str] = set()
        self._thread = ThreadPoolExecutor(1, "upload")
        self._job: Future[None] | None = None

    def skip_committed(self, committed: MirrorContents) -> None:
        """Begin to read the journal at a checkpoint that the mirror has: all before it is there, and was acted on."""
        for number in reversed(committed.checkpoints):
            if 0 < (offset := journal_offset(self._folder, number)) <= committed.journal_bytes:
                self.scanned = offset
                self._completed = dict.fromkeys(committed.checkpoints, offset)
                return

    def scan(self) -> None:
        """Read what the journal has gained, and upload the custom parts that it may name."""
        size = self._folder.journal.stat().st_size
        self.caught_up = False
        for _ in range(SLICES_A_SCAN):
            if self.scanned >= size or not self._read_slice():
                self.caught_up = True
                return

    def _read_slice(self) -> bool:
        gained = read_journal(self._folder.journal, self.scanned, SEGMENT_BYTES)
        if gained.offset == self.scanned:
            return False
        parts = [path for path in bundles.files_in(self._folder.path, [PARTS]) if path.endswith(".py")]
        if parts != self._parts:
            # Not a bulk transfer: this is the thread that renews the lease.
            upload = bundles.BundleUpload(self._bucket, PARTS, self._term)
            self._uploaded[PARTS] = upload.run(self._folder.path, [*registry.later_arrays(self._folder.path), *parts])
            self._parts = parts
        for record in gained.records:
            if record.kind == Kind.CHECKPOINT_COMPLETED:
                self._completed[int(record.value)] = gained.offset
            elif record.kind == Kind.SYNCER_STARTED and (cut := record.detail.get("cut")):
                self._rolled_back |= {number for number in self._completed if number > cut["snapshot"]}
        self.scanned = gained.offset
        self._frame_ends.append(gained.offset)
        return True

    def wanted(self, committed: MirrorContents) -> MirrorContents:
        """Return the journal's length and the bundles of the next entry."""
        while self._frame_ends and self._frame_ends[0] <= committed.journal_bytes:
            self._frame_ends.popleft()
        end = self._frame_ends[0] if self._frame_ends else committed.journal_bytes
        for later in self._frame_ends:
            if later > committed.journal_bytes + SEGMENT_BYTES:
                break
            end = later
        ready = {name: prefix for name, prefix in self._uploaded.copy().items() if self._is_covered(name, end)}
        names = {**committed.bundles, **ready}
        if end > committed.journal_bytes and FINAL not in ready:
            names.pop(FINAL, None)  # the run has gone on
        usable = [number for number in MirrorContents(end, names).checkpoints if number not in self._rolled_back]
        kept = {f"{CHECKPOINT}{number}" for number in usable[-min(self._kept or CHECKPOINTS_MAX, CHECKPOINTS_MAX) :]}
        return MirrorContents(
            end, {name: names[name] for name in names if name in kept or not name.startswith(CHECKPOINT)}
        )

    def _is_covered(self, name: str, journal_bytes: int) -> bool:
        """Return whether a journal of this length has the records that a bundle belongs to."""
        if name.startswith(CHECKPOINT):
            return self._completed[int(name.removeprefix(CHECKPOINT))] <= journal_bytes
        return name != FINAL or journal_bytes >= self.scanned

    def segment(self, committed: MirrorContents, wanted: MirrorContents) -> bytes:
        length = wanted.journal_bytes - committed.journal_bytes
        if not length:
            return b""
        with self._folder.journal.open("rb") as file:
            file.seek(committed.journal_bytes)
            return file.read(length)

    def advance(self, committed: MirrorContents, final: bool, is_evicted: bool = False) -> bool:
        """Start the next transfer unless one is under way; return whether one is. A failed one raises its error here.

        With ``final`` the run has ended. Its tape and last weights go before a checkpoint: they are smaller, and lose
        no merge. A run that ``is_evicted`` and about to end keeps the link free for them.
        """
        if self._job is not None and not self._job.done():
            return True
        job = self._job
        self._job = None
        if job is not None:
            self.failing = job.exception() is not None
            job.result()
        if task := self._next_task(committed, final, is_evicted):
            self._job = self._thread.submit(task)
        self.failing = self.failing and task is not None
        return task is not None

    def _next_task(self, committed: MirrorContents, final: bool, is_evicted: bool) -> Callable[[], None] | None:
        names = {*committed.bundles, *self._uploaded}
        if SETUP not in names:
            return lambda: self._upload(SETUP, self._folder.path, bundles.SETUP_FILES)
        if final and self.caught_up and FINAL not in self._uploaded:
            return lambda: self._upload(FINAL, self._folder.path, bundles.FINAL_FILES)
        if is_evicted:
            return None
        newest = max(self._completed.keys() - self._rolled_back, default=0) if self.caught_up else 0
        if newest and f"{CHECKPOINT}{newest}" not in names and newest in list_checkpoints(self._folder.checkpoints):
            return lambda: self._upload_checkpoint(newest)
        if self._swept != {*committed.bundles.values()} and self.wanted(committed).bundles == committed.bundles:
            self._swept = {*committed.bundles.values()}
            oldest = min(committed.checkpoints, default=0)
            for number in self._completed:
                if number < oldest:
                    self._uploaded.pop(f"{CHECKPOINT}{number}", None)
            self._unfinished = None  # its files are deleted too
            keep = {*self._swept, *self._uploaded.values()}
            return lambda: bundles.delete_others(self._bucket, keep, self._term)
        return None

    def _upload(self, name: str, root: Path, names: tuple[str, ...]) -> None:
        if self._unfinished is None or self._unfinished.name != name:
            self._unfinished = bundles.BundleUpload(self._bucket.bulk, name, self._term)
        self._uploaded[name] = self._unfinished.run(root, bundles.files_in(root, names))
        self._unfinished = None

    def _upload_checkpoint(self, number: int) -> None:
        """Upload hard links to a checkpoint, which outlive it if newer ones replace it during a slow upload."""
        staging = self._folder.path / STAGING
        name = f"{self._folder.checkpoints.name}/{number}"
        shutil.rmtree(staging, ignore_errors=True)
        try:
            staging.mkdir(mode=0o700)
            for path in bundles.files_in(self._folder.path, [name]):
                (staging / path).parent.mkdir(parents=True, exist_ok=True)
                link_or_copy(self._folder.path / path, staging / path)
            if number in list_checkpoints(self._folder.checkpoints)[-self._kept :]:  # else its deletion may have begun
                self._upload(f"{CHECKPOINT}{number}", staging, (name,))
        finally:
            shutil.rmtree(staging, ignore_errors=True)
