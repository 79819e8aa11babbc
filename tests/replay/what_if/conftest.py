"""Parents that the tests of counterfactuals share: quiet, with a slow learner, with faults, with a kill."""

import pickle
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import xarray as xr

import workbench as wb
from tests.replay.runs import FAULTS, SECOND, Live, config_of, live, tape_of
from tests.shared_runs import SharedRuns
from workbench.config import VirtualConfig
from workbench.datasets import open_text
from workbench.faults.kinds import Fault
from workbench.protocol.records import Record
from workbench.replay.machines import rerun_machines
from workbench.replay.what_if.result import WhatIf
from workbench.training.program import TrainingProgram


class ParentRun(NamedTuple):
    """A run and its tape."""

    run: Live
    path: Path
    tape: xr.DataTree


def train_parent(text: Path, folder: Path, faults: Sequence[Fault] = (), changes: Any = (), **keys: Any) -> ParentRun:
    """Train, and lay the tape."""
    run = live(config_of(text, **{"seed": 5, "eval_every": 6, **keys}), faults, changes)
    return ParentRun(run, folder, tape_of(run, folder))


def shared_parent(shared_runs: SharedRuns, name: str, text: Path, *arguments: Any, **keys: Any) -> ParentRun:
    """Return a copy of a parent that `train_parent` trains once for all workers."""

    def record(folder: Path) -> None:
        run = train_parent(text, folder / "run", *arguments, **keys).run
        (folder / "live.pickle").write_bytes(pickle.dumps(run._replace(program=None)))  # it holds compiled functions

    folder = shared_runs.copy(name, record)
    run = pickle.loads((folder / "live.pickle").read_bytes())
    program = TrainingProgram(run.config, open_text(run.config.data))
    return ParentRun(run._replace(program=program), folder / "run", wb.open_tape(folder / "run"))


@pytest.fixture(scope="session")
def quiet(corpus_path: Path, shared_runs: SharedRuns) -> ParentRun:
    """No faults."""
    return shared_parent(shared_runs, "quiet", corpus_path, quorum=2, rounds=36)


@pytest.fixture(scope="session")
def one_slow(corpus_path: Path, shared_runs: SharedRuns) -> ParentRun:
    """The last learner takes a third longer; the grace window lets it take part."""
    virtual = VirtualConfig(slow=(1.0, 1.0, 1.3))
    return shared_parent(shared_runs, "slow", corpus_path, rounds=60, virtual=virtual, eval_every=0)


@pytest.fixture(scope="session")
def faulty(corpus_path: Path, shared_runs: SharedRuns) -> ParentRun:
    """Faults of a process, a link and numbers, a syncer that dies, live changes."""
    changes = [(0.9, {"quorum": 1}), (1.1, {"rounds": 3})]
    return shared_parent(shared_runs, "faulty", corpus_path, FAULTS, changes, quorum=2, rounds=36)


@pytest.fixture(scope="session")
def killed(corpus_path: Path, shared_runs: SharedRuns) -> ParentRun:
    """One learner is killed in the middle and comes back much later."""
    fault = Fault("kill", int(1.5 * SECOND), learner=1, for_ns=2 * SECOND)
    return shared_parent(shared_runs, "killed", corpus_path, [fault], quorum=2, rounds=36)


def check(result: WhatIf, parent: ParentRun, replay: bool = True) -> list[Record]:
    """The child shares what is before its branch, and is a run like any other."""
    records = result.tape.wb.records()
    shared = result.shared_events
    assert records[:shared] == parent.run.records[:shared]
    assert records[shared:] != parent.run.records[shared:]
    marks = result.tape.wb.marks().values
    assert set(marks[:shared].tolist()) <= {0, 2}
    assert set(marks[shared:].tolist()) == {1}
    assert result.tape.attrs["parent"]["event"] == result.branch_event
    report = rerun_machines(result.tape)
    assert report.equal, report.first_difference
    assert not replay or wb.replay(result.tape).verify().bit_exact
    assert result.tape.wb.summary()["merges"] == result.children[0]["merges"]
    return records
