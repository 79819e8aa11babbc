"""CPU time of reading a small, unchanged file in a script's copy: ``python -m tests.benchmarks reads``.

The copies are real, with the kernel's guard and the log of a sweep's inputs. Each takes turns with a plain Python that
reads the same files from the page cache, on the same core. A figure is the median ratio of the turns.
"""

import json
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir, closing, nullcontext
from pathlib import Path
from statistics import median
from typing import TextIO

from tests.benchmarks.rows import Row
from workbench.config import RunConfig, load
from workbench.sweeps.recording import read_log
from workbench.training.script.environment import script_environment
from workbench.training.script.process import CopyPlace, ScriptProcess
from workbench.training.script.trainer import step_order
from workbench_loop.plan import CopyPlan

SCRIPT = Path(__file__).with_name("reading_script.py")
FILE_BYTES = 1000
FILES_PER_FOLDER = 300
TURNS = 11
BUDGET = 3.0
START_LIMIT_S = 60.0
PHASES = ("start", "loop")

Cases = dict[str, list[list[str]]]
"""The paths of each turn, by the name of the case."""


def run() -> list[Row]:
    """Return the ratio to plain Python for each kind of copy, phase and way of reading."""
    with tempfile.TemporaryDirectory() as root, socket.socket(socket.AF_UNIX) as listener:
        project = Path(root, "project").resolve()
        project.mkdir()
        listener.bind(f"{root}/socket")
        listener.listen()
        listener.settimeout(START_LIMIT_S)
        command = [sys.executable, str(SCRIPT), f"{root}/socket"]
        with chdir(project), subprocess.Popen(command), _accept(listener) as plain:
            cases = {phase: _write_cases(phase) for phase in PHASES}
            config = load(script=[*command, "joins"], learners=1, fragments=1)
            rows: list[Row] = []
            for kind in ("run", "sweep", "question"):
                place = CopyPlace("L0", run=None if kind == "question" else Path(root, kind))
                with read_log() if kind == "sweep" else nullcontext(), ThreadPoolExecutor(1) as driver:
                    driven = driver.submit(_drive_copy, config, place)
                    for phase in PHASES:
                        with _accept(listener) as copy:
                            rows += _compare(f"{kind}, {phase}", copy, plain, cases[phase])
                    driven.result()
            return rows


def _write_cases(phase: str) -> Cases:
    relative = _write_files(Path("images", phase))
    Path(phase).symlink_to(Path.cwd().parent)
    return {
        "one file again and again": [[relative[0][0]] * FILES_PER_FOLDER] * TURNS,
        "each file once, relative path": relative,
        "each file once, absolute path": _write_files(Path.cwd() / "sounds" / phase),
        "each file once, linked folder": _write_files(Path(phase, "texts", phase)),
    }


def _write_files(root: Path) -> list[list[str]]:
    turns = [[f"{root}/{turn}/{index}.dat" for index in range(FILES_PER_FOLDER)] for turn in range(TURNS)]
    for paths in turns:
        Path(paths[0]).parent.mkdir(parents=True)
        for path in map(Path, paths):
            path.write_bytes(bytes(FILE_BYTES))
            path.read_bytes()  # the first read also stores the time of access
    return turns


def _accept(listener: socket.socket) -> TextIO:
    with listener.accept()[0] as connection:
        return connection.makefile("rw")


def _drive_copy(config: RunConfig, place: CopyPlace) -> None:
    plan = CopyPlan(learners=1, is_trial=True)
    with closing(ScriptProcess(config.script, place, script_environment(1), plan)) as process:
        for n in (1, 2):
            process.ask(step_order(config, 0, n, n - 1, 1.0))


def _compare(name: str, copy: TextIO, plain: TextIO, cases: Cases) -> Iterator[Row]:
    for case, turns in cases.items():
        times_s = [(_read_s(copy, paths), _read_s(plain, paths)) for paths in turns]
        ratio = median(copy_s / plain_s for copy_s, plain_s in times_s)
        plain_us = 1e6 * median(plain_s for _, plain_s in times_s)
        yield Row(f"{name}: {case}", ratio, f"times {plain_us:.0f} us", BUDGET, ratio <= BUDGET)


def _read_s(reader: TextIO, paths: list[str]) -> float:
    print(json.dumps(paths), file=reader, flush=True)
    return float(reader.readline())
