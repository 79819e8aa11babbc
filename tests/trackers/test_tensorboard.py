"""A log that several followers write in turn has the points of one that a single follower wrote."""

import os
import struct
from pathlib import Path

import pytest
from tensorboardX.proto.event_pb2 import Event

from workbench.protocol.records import EVALUATOR, SYNCER, Kind, Record
from workbench.tape.journal.file import JournalWriter
from workbench.tape.run_folder import RunFolder
from workbench.trackers import tensorboard
from workbench.trackers.tensorboard import EVENT_FILES, PROGRESS_FILE, TensorBoardFollower

HEADER = {"config": "tensorboard = true"}


def merged(step: int) -> Record:
    return Record(Kind.MERGED, SYNCER, 1, 0, 0, round=step, tokens=step, detail={"learners": [0]})


def evaluated(merges: int) -> Record:
    return Record(Kind.EVALUATED, EVALUATOR, 1, 0, 0, steps=merges, value=float(merges))


SITTINGS = (
    [merged(10), Record(Kind.CHECKPOINT_RECORDED, SYNCER, 1, 0, 0), merged(20), merged(30), merged(40)],
    [evaluated(3), merged(50)],
    [Record(Kind.SYNCER_STARTED, SYNCER, 2, 0, 0, detail={"cut": {"versions": [1]}}), evaluated(1), merged(21)],
)


def points(folder: RunFolder, tag: str) -> list[tuple[int, float]]:
    """Return step and value of a scalar. An event lies between 8 bytes of length with a checksum, and its checksum."""
    data = b"".join(path.read_bytes() for path in sorted((folder.path / "tensorboard").glob(EVENT_FILES)))
    events = []
    while data:
        end = 12 + struct.unpack_from("<Q", data)[0]
        events.append(Event.FromString(data[12:end]))
        data = data[end + 4 :]
    return [(event.step, value.simple_value) for event in events for value in event.summary.value if value.tag == tag]


@pytest.mark.parametrize("between", ["nothing", "killed before its progress", "no progress"])
def test_a_log_is_continued_after_a_resume(between: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tensorboard, "RECENT_MERGES", 2)
    folder = RunFolder(tmp_path)
    progress = tmp_path / "tensorboard" / PROGRESS_FILE
    with JournalWriter(folder.journal, HEADER) as journal:
        for first, *others in SITTINGS:
            follower = TensorBoardFollower(folder, HEADER)
            journal.append([first])
            follower.follow()
            earlier = progress.read_bytes()
            journal.append(others)
            follower.close()
            if between == "no progress":
                os.unlink(progress)
            elif between != "nothing":
                progress.write_bytes(earlier)
    assert points(folder, "merge/tokens") == [(step, step) for step in (10, 20, 30, 40, 50, 21)]
    assert points(folder, "validation/loss") == [(30, 3), (10, 1)]
    assert len(list(progress.parent.glob(EVENT_FILES))) == (1 if between == "no progress" else len(SITTINGS))
