import tomllib

import numpy as np
import pytest

from workbench.dashboard.folders import DEMO, demo_folder
from workbench.dashboard.replay.recording import Recording
from workbench.protocol.records import Kind
from workbench.training.checkpoints.checkpoint_files import DRAFT

BYTES_MAX = 2_500_000


@pytest.fixture(scope="module")
def recording() -> Recording:
    return Recording(DEMO)


def test_the_demo_tape_is_small_whole_and_holds_the_faults_of_its_scenario(recording: Recording) -> None:
    files = [path for path in DEMO.rglob("*") if path.is_file() and DEMO / "effects" not in path.parents]
    assert demo_folder() == [DEMO] and sum(path.stat().st_size for path in files) < BYTES_MAX
    assert [path for path in files if DRAFT.encode() in path.read_bytes()] == [], "a path of the machine that made it"
    assert recording.tape.wb.closed
    scenario = tomllib.loads((DEMO.parent / "demo-tape.toml").read_text(encoding="utf-8"))
    injected = recording.places("fault")
    assert [recording.record(event).reason for event in injected] == [fault["kind"] for fault in scenario["fault"]]
    assert len(recording.places("exclusion")) > 10


def test_timelines_never_put_an_effect_before_its_cause(recording: Recording) -> None:
    cause = recording.tape["events"].dataset["cause"].values
    effects = np.flatnonzero(cause >= 0)
    for axis in ("tokens", "rounds", "rank"):
        along = recording.timeline(axis)
        assert (along.values[effects] >= along.values[cause[effects]]).all()
        assert (np.diff(along.until) >= 0).all()
        for part in (0.0, 0.3, 0.7, 1.0):
            event = along.event_at(part)
            assert along.until[event] <= along.low + part * (along.high - along.low) + 1e-9
    rank = recording.timeline("rank").values
    assert (rank[effects] > rank[cause[effects]]).all()
    middle = recording.count // 2
    assert rank[middle] == len(recording.tape.wb.past(middle))
    merged = recording.tape["events"].dataset["kind"].values == int(Kind.MERGED)
    assert merged.sum() == len(recording.places("merge"))
