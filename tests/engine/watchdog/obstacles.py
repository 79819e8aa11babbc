"""Runs of the model with obstacles, and what their watchdog did."""

from pathlib import Path
from typing import Any

import psutil

from tests.engine.real_runs import GUARD_S, PATIENT, of_kind, records_of, until
from workbench.config import RunConfig, load
from workbench.engine.launch import Run
from workbench.protocol.records import Kind, Record

MODEL = Path(__file__).with_name("obstacle_model.py")
SHORT = {"machine.hang_limit_s": 2.0}
"""The shortest limit, which a healthy process must survive on a busy machine too."""
LONG_S = 5 * GUARD_S
"""Time in which the machine is busy does not count toward a limit."""


def obstacle_settings(**values: Any) -> dict[str, Any]:
    sizes = {"learners": 2, "rounds": 10**6, "sync_interval": 6, "fragments": 3, "eval_every": 0}
    parts = {"model": f"{MODEL}:net", "data": f"{MODEL}:batches"}
    return {**sizes, **parts, **PATIENT, "machine.min_step_s": 0.1, "machine.threads": 1, **values}


def obstacle_config(**values: Any) -> RunConfig:
    return load(**obstacle_settings(**values))


class Obstacles:
    """The folder of a test's obstacles."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def put(self, name: str, how: str) -> None:
        draft = self.folder / "draft"
        draft.write_text(how)
        draft.rename(self.folder / name)

    def await_met(self, name: str) -> None:
        until(lambda: not (self.folder / name).exists(), f"the obstacle {name} is met", LONG_S)

    def clear(self) -> None:
        for path in self.folder.iterdir():
            path.unlink()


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
