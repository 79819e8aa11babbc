"""The wall clock of the machine may jump: it decides nothing in a run, and stands in no time of its tape."""

import ast
import os
import shutil
import struct
import subprocess
import sys
import time
from collections import defaultdict
from itertools import pairwise
from pathlib import Path

import pytest

import workbench
from tests.engine.real_runs import GUARD_S, of_kind, records_of, tiny
from workbench.engine.launch import launch
from workbench.protocol.records import Kind
from workbench.replay.exact import replay
from workbench.replay.machines import rerun_machines
from workbench.tape import open_tape

PACKAGE = Path(workbench.__file__).parent
WALL = {
    "time.time",
    "time.time_ns",
    "time.ctime",
    "time.localtime",
    "time.gmtime",
    "time.strftime",
    "datetime.now",
    "datetime.utcnow",
    "datetime.today",
    "date.today",
    "time.clock_gettime",
    "time.CLOCK_REALTIME",
}
READERS = {
    "__init__.py": "whether a source file was edited after the import, which outdates stored results",
    "engine/remote/standalone_learner.py": "a process number that rises, above what the syncer knows anyhow",
    "engine/runtime_folder.py": "whether a folder without an owner's name was left long ago",
    "engine/supervisor/driver.py": "how long a run was down before its resume, which is only reported",
    "dashboard/alerts.py": "whether a run was written to since the server started",
    "dashboard/live/commands.py": "when a click was made, for whoever reads it",
    "dashboard/start/run_table.py": "when a run was last written to, on the list of runs",
    "host/compile_cache.py": "whether another process has just trimmed the cache",
    "tape/local_slots.py": "whether local slots that no run names were left long ago",
    "tape/mirror/copies.py": "the age of a mirror's newest entry, for display",
    "tape/store/repository.py": "the time that a commit bears, compared with those of other commits",
    "trackers/tensorboard.py": "the wall time that TensorBoard shows beside a scalar",
    "training/script/program.py": "which checkpoints a script wrote during its run, for a warning",
}
"""Modules that read the wall clock, and what for: no other may, and none of them for what decides in a run."""
HOUR_S = 3600


def test_only_listed_modules_read_the_wall_clock() -> None:
    readers = set()
    for path in PACKAGE.rglob("*.py"):
        text = path.read_text()
        for node in ast.walk(ast.parse(text)) if "time" in text else ():
            if isinstance(node, ast.Attribute) and ast.unparse(node) in WALL:
                readers.add(str(path.relative_to(PACKAGE)))
            if isinstance(node, ast.ImportFrom) and node.module == "time":
                names = {f"time.{alias.name}" for alias in node.names}
                assert not names & WALL, f"{path} hides {names} behind a name of its own"
    assert readers == set(READERS)


@pytest.fixture
def clock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, real_processes: None) -> Path:
    """File of the seconds by which the wall clock of processes that start from now on is off."""
    compiler = shutil.which("cc") or shutil.which("gcc")
    if compiler is None:
        pytest.skip("needs a C compiler: on Debian apt install gcc")
    library = tmp_path / "wall_clock.so"
    file = tmp_path / "seconds"
    source = Path(__file__).with_name("wall_clock.c")
    subprocess.run([compiler, "-shared", "-fPIC", "-O1", "-o", library, source, "-ldl"], check=True, timeout=GUARD_S)
    file.write_bytes(struct.pack("<q", 0))
    monkeypatch.setenv("WALL_CLOCK_FILE", str(file))
    monkeypatch.setenv("LD_PRELOAD", str(library))
    return file


RECORDED = """
import os, struct, sys
from pathlib import Path
from tests.tape.examples import run_records
from workbench.tape import JournalWriter, Recorder, open_tape

folder, records = Path(sys.argv[1]), run_records()
parts = records[:9], records[9:18], records[18:]
with JournalWriter(folder / "journal", {"run_id": "r"}) as journal, Recorder(folder) as recorder:
    for seconds, part in zip((0, -3600, 24 * 3600), parts):
        before = os.open(folder / "tape", os.O_RDONLY)  # open: no later folder gets its inode
        with open(os.environ["WALL_CLOCK_FILE"], "r+b") as file:  # not truncated: other threads read its mapping
            file.write(struct.pack("<q", seconds))
        journal.append(part)
        recorder.drain()
        print(os.path.samestat(os.fstat(before), os.stat(folder / "tape")))
assert open_tape(folder).wb.records() == records
"""


def test_a_tape_is_laid_anew_if_no_commit_can_follow_the_last(clock: Path, tmp_path: Path) -> None:
    words = [sys.executable, "-c", RECORDED, str(tmp_path)]
    done = subprocess.run(words, capture_output=True, text=True, timeout=GUARD_S, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.split() == ["True", "False", "True"], "the same tape, but where the clock was set back"


def set_clock(clock: Path, seconds: int) -> None:
    """Set the wall clock by so many seconds, in all processes at once."""
    with clock.open("r+b") as file:
        os.pwrite(file.fileno(), struct.pack("<q", seconds), 0)


def test_a_run_goes_on_through_a_clock_that_is_set_back_and_forward(clock: Path, tmp_path: Path) -> None:
    path = tmp_path / "run"
    began = time.monotonic()
    # a busy machine is no silent learner
    with launch(tiny(2, checkpoint_every=10, heartbeat_limit_s=60.0), path) as run:
        for seconds in (0, -HOUR_S, 24 * HOUR_S):
            set_clock(clock, seconds)
            run.wait(rounds=run.status()["merges"] + 20, timeout_s=GUARD_S)
        assert run.status()["phase"] == "running"
    took = time.monotonic() - began
    assert run.outcome() == (0, "")
    records = records_of(path)
    assert not of_kind(records, Kind.QUORUM_LOST)
    assert {r.reason for r in of_kind(records, Kind.CHECKPOINT_ABANDONED)} <= {"run_ended"}
    assert all(r.value < HOUR_S / 10 for r in of_kind(records, Kind.SELF_STOPPED)), "as long as it really stood still"
    assert {r.reason for r in of_kind(records, Kind.LEARNER_LOST)} <= {"left", "ended"}
    assert {r.reason for r in of_kind(records, Kind.PROCESS_ENDED)} == {"exit 0"}
    times = defaultdict(list)
    for record in records:
        times[record.process].append(record.time_ns)
    assert all(a <= b for of_one in times.values() for a, b in pairwise(of_one)), "times of a process never go back"
    assert min(r.time_ns for r in records) >= 0 and max(r.time_ns for r in records) < took * 1e9
    tape = open_tape(path)
    assert tape.wb.closed and tape["events"].sizes["event"] == len(records)
    assert tape.wb.records() == records
    assert replay(path).bit_exact
    assert rerun_machines(path).equal
