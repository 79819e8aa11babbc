"""The hangs that the watchdog of a run has found."""

from pathlib import Path

import psutil

from tests.engine.real_runs import GUARD_S, of_kind, records_of, until
from workbench.engine.launch import Run
from workbench.protocol.records import Kind, Record

SHORT = {"machine.hang_limit_s": 2.0}
"""The shortest limit, which a healthy process must survive on a busy machine too."""
LONG_S = 5 * GUARD_S
"""Time in which the machine is busy does not count toward a limit."""


def hangs_of(run: Path) -> list[Record]:
    return of_kind(records_of(run), Kind.PROCESS_HUNG)


def await_hangs(run: Run, count: int) -> list[Record]:
    until(lambda: len(hangs_of(run.path)) >= count, f"{count} processes are found hung", LONG_S)
    return hangs_of(run.path)


def await_merges(run: Run, count: int = 6) -> None:
    run.wait(rounds=run.status()["merges"] + count, timeout_s=LONG_S)


def list_processes(run: Run) -> list[psutil.Process]:
    """Return the supervisor and all that it has started."""
    assert run._supervisor is not None
    supervisor = psutil.Process(run._supervisor.pid)
    return [supervisor, *supervisor.children(recursive=True)]


def find_process(run: Run, name: str) -> psutil.Process:
    (process,) = [process for process in list_processes(run) if process.name() == f"wb-{name}"]
    return process


def read_log(run: Run, name: str) -> str:
    return (run.folder.logs / f"{name}.log").read_text()
