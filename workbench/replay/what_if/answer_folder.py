"""The folder of an answer: an ordinary run folder whose header names its parent, and its clean-up after an abort."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from workbench.algorithms.digest import digest
from workbench.config import RunConfig, registry, to_toml
from workbench.protocol.learner.input_log import InputRow
from workbench.protocol.records import Kind, Record
from workbench.replay.what_if.parent import ParentRun
from workbench.replay.what_if.records import select_records
from workbench.tape import Input, create_run_folder
from workbench.tape.branch import share_past
from workbench.tape.errors import is_full, no_room
from workbench.tape.run_files import folder_of
from workbench.tape.run_folder import RunFolder
from workbench.training.program import run_header
from workbench.training.trainer import Program
from workbench.utils.interrupts import sigterm_as_interrupt
from workbench.utils.ownership import layout_at, remove_own
from workbench.utils.run_layout import ANSWERS_LAYOUT
from workbench.virtual.tape_writer import TapeWriter

PARTIAL_REMOVED = "partial output was removed"


def build_header(
    parent: ParentRun, config: RunConfig, program: Program, clock: str, lineage: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the header of an answer's run.

    Parameters
    ----------
    parent : ParentRun
        Its plan of faults is repeated in the header.
    config, program
        The answer's configuration, and its model and data.
    clock : str
        ``real`` if it has the schedule of a real run, or else ``virtual``.
    lineage : mapping
        What it says about its parent and the question. It enters the run's id, so that two answers have different ones.
    """
    header = run_header(config, program.corpus, program, clock, parent.header["faults"])
    identity = f"{header['run_id']} {sorted(lineage.items())!r}"
    return header | {"run_id": f"{digest(identity.encode()):016x}-{header['run_id'][-8:]}", "parent": dict(lineage)}


class RunWriter(TapeWriter):
    """The writer of an answer's journal and tape.

    Parameters
    ----------
    out : Path
        The new folder.
    config : RunConfig
    header : dict
        From `build_header`.
    parent : ParentRun
        If it was read from an origin on, the new run begins with its past up to there.
    """

    def __init__(self, out: Path, config: RunConfig, header: dict[str, Any], parent: ParentRun) -> None:
        self.folder = create_run_folder(out, to_toml(config))
        shared_bytes = 0
        source = folder_of(parent.tape)
        if parent.origin is not None and source:
            shared_bytes = share_past(parent.tape, RunFolder(source), self.folder, header, parent.origin)
            self._store_parts(parent.records[: parent.first_event])
        super().__init__(self.folder, header, shared_bytes)

    def append_recomputed(self, frames: Sequence[tuple[list[Input], list[Record]]]) -> None:
        """Write the inputs and records of a recomputation, which `ScheduleReplay.frames` has in pairs."""
        for inputs, records in frames:
            self._store_parts(records)
            self.journal.append([*inputs, *records])

    def append(self, inputs: list[InputRow], records: list[Record]) -> None:
        self._store_parts(records)
        super().append(inputs, records)

    def _store_parts(self, records: Sequence[Record]) -> None:
        """Store the source of each custom part that a live change has chosen, so that the answer can be replayed."""
        for change in select_records(records, Kind.SETTING_CHANGED):
            registry.store(self.folder.path, map(str, change.detail["values"].values()))


@contextmanager
def keep_only_complete_runs(out: Path) -> Iterator[list[Path]]:
    """Remove unfinished runs from ``out`` if Ctrl-C, SIGTERM or a full disk ends a question.

    It yields a list, to which the caller adds each run that is complete. It then raises `KeyboardInterrupt`, or
    `StorageFull` for a full disk, with a message that names those runs. Any other error passes, and removes nothing.
    """
    existed = out.exists()
    complete_runs: list[Path] = []
    try:
        with sigterm_as_interrupt():
            yield complete_runs
    except BaseException as error:
        if not is_full(error) and not isinstance(error, KeyboardInterrupt):
            raise
        remove_unfinished_runs(out, complete_runs, existed)
        outcome = PARTIAL_REMOVED
        if complete_runs:
            outcome = f"complete: {', '.join(map(str, complete_runs))}; {PARTIAL_REMOVED}"
        if is_full(error):
            raise no_room(f"the answer in {out}", outcome) from error
        raise KeyboardInterrupt(f"interrupted; {outcome}") from error


def remove_unfinished_runs(out: Path, complete_runs: Sequence[Path], existed: bool) -> None:
    """Remove all but the ``complete_runs`` from ``out``. Unless it ``existed`` before, remove it too if it is empty."""
    if not out.is_dir() or out in complete_runs:
        return
    for path in out.iterdir():
        if path not in complete_runs:
            remove_own(path, layout_at(ANSWERS_LAYOUT, path.name))
    if not existed and not any(out.iterdir()):
        out.rmdir()
