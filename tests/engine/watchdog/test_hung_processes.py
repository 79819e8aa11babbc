"""Real processes that are alive but hung are named, write their stack, and are replaced."""

from pathlib import Path

import pytest

from tests.engine.real_runs import Journal, tiny, until
from tests.engine.watchdog.hangs import (
    LONG_S,
    SHORT,
    await_hangs,
    await_merges,
    find_process,
    hangs_of,
    read_log,
)
from workbench.engine.launch import Run, launch
from workbench.protocol.records import SYNCER, process_of
from workbench.supervisor.machine import DONE

pytestmark = [pytest.mark.usefixtures("real_processes"), pytest.mark.timeout(1800)]


def await_return(run: Run, learner: int) -> None:
    """Wait until a learner is merged after the latest hang."""
    journal = Journal(run.path)
    since = journal.records().index(hangs_of(run.path)[-1])
    until(lambda: journal.is_merged(learner, since + 50), "it is merged again", LONG_S)


def list_states(run: Run) -> set[tuple[str, str]]:
    return {(hang["name"], hang["state"]) for hang in run.status()["hangs"]}


def test_a_frozen_syncer_and_a_hung_step_are_replaced(tmp_path: Path) -> None:
    with launch(tiny(1, **SHORT), tmp_path / "run") as run:
        run.wait(rounds=1, timeout_s=LONG_S)
        find_process(run, "syncer").suspend()
        await_hangs(run, 1)
        await_merges(run, 2)
        run.hang(0)
        await_hangs(run, 2)
        await_return(run, 0)
        assert list_states(run) == {("syncer", "replaced"), ("L0", "replaced")}
    assert run.outcome() == (DONE, "")
    assert [(hang.peer, hang.reason) for hang in hangs_of(run.path)] == [(SYNCER, "syncer"), (process_of(0), "step")]
    assert "in _turn" in read_log(run, "syncer")
