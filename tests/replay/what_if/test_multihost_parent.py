"""Counterfactuals of a run whose learners people started: no supervisor told how they came and went."""

import tarfile
from pathlib import Path

import pytest
import xarray as xr

import workbench as wb
from tests.replay.what_if.standalone_parent import ARCHIVE, LEARNERS, VICTIM
from workbench.protocol.records import Kind, process_of
from workbench.replay.machines import rerun_machines
from workbench.replay.what_if.processes import find_standalone_processes
from workbench.tape import open_tape

SLACK_NS = 50_000_000
"""Tolerance for the delays of messages, which the tape does not record."""


@pytest.fixture(scope="module")
def parent(tmp_path_factory: pytest.TempPathFactory) -> xr.DataTree:
    """A stored run, because the delays of a new one depend on the machine's load."""
    folder = tmp_path_factory.mktemp("standalone")
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(folder, filter="data")
    return open_tape(folder / "run")


def test_the_tape_knows_the_starts_from_what_the_syncer_saw(parent: xr.DataTree) -> None:
    records = parent.wb.records()
    assert {r.peer for r in records if r.kind == Kind.PROCESS_STARTED}.isdisjoint(map(process_of, range(LEARNERS)))
    processes = find_standalone_processes(records)
    assert [process.learner for process in processes].count(VICTIM) == 2 and len(processes) == LEARNERS + 1
    first, again = (process for process in processes if process.learner == VICTIM)
    assert first.started_ns < first.ended_ns < again.started_ns
    loss = next(r for r in records if r.kind == Kind.LEARNER_LOST and r.time_ns == first.ended_ns)
    assert loss.reason == "socket"


def test_simulated_again_from_the_start_everybody_comes_and_goes_as_then(parent: xr.DataTree, tmp_path: Path) -> None:
    result = wb.what_if(parent, resimulate=True, out=tmp_path / "child")
    assert result.calibration is not None
    print(f"{result.calibration.text()}; merges {result.calibration.merges}; drawn {result.drawn}")
    assert not {"start", "adopt"} & result.drawn.keys(), "the tape has them, under the numbers of its own processes"
    here = result.tape.wb.records()
    there = parent.wb.records()
    came, comes = ([r for r in made if r.kind == Kind.LEARNER_JOINED] for made in (there, here))
    assert [r.peer for r in comes] == [r.peer for r in came]
    assert max(abs(a.time_ns - b.time_ns) for a, b in zip(came, comes, strict=True)) < SLACK_NS
    gone, again = (process for process in find_standalone_processes(there) if process.learner == VICTIM)
    down = [
        r for r in here if r.kind == Kind.MERGED and gone.ended_ns + SLACK_NS < r.detail["pull_ns"] < again.started_ns
    ]
    assert down and not any(VICTIM in r.detail["learners"] for r in down)
    assert any(VICTIM in r.detail["learners"] for r in here if r.kind == Kind.MERGED and r.time_ns > again.started_ns)


def test_had_the_process_not_been_killed_it_would_have_gone_on(parent: xr.DataTree, tmp_path: Path) -> None:
    result = wb.what_if(parent, without=[f"end:{VICTIM}"], out=tmp_path / "child")
    assert result.kind == "schedule" and result.without[0].startswith(f"end of L{VICTIM}'s process at ")
    there = parent.wb.records()
    here = result.tape.wb.records()
    assert [r.peer for r in here if r.kind == Kind.LEARNER_JOINED].count(process_of(VICTIM)) == 1
    gone, again = (process for process in find_standalone_processes(there) if process.learner == VICTIM)
    meanwhile = [r for r in here if r.kind == Kind.MERGED and gone.ended_ns < r.time_ns < again.started_ns]
    assert any(VICTIM in r.detail["learners"] for r in meanwhile)
    report = rerun_machines(result.tape)
    assert report.equal, report.first_difference
    assert wb.replay(result.tape).verify().bit_exact
    with pytest.raises(wb.ConfigError, match=r"no such fault or outage.*end of L1"):
        wb.what_if(parent, without=["end:0"], out=tmp_path / "none")
