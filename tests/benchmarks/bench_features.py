"""CPU time of every feature through Python, the command and the page, ranked by the seconds lost to its yardstick.

Run as ``python -m tests.benchmarks.bench_features [FEATURE ...] [--size SIZE] [--inputs FOLDER]``. The features are
the rows of `tests.benchmarks.feature_table`. Each figure is one measurement, and includes all processes that the
feature starts. A page's figure is the time of its server alone, and that of a request to a live run leaves out the run.
"""

import argparse
import os
import shlex
import subprocess
import sys
import tempfile
import time
import traceback
import warnings
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, cached_property, partial
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlencode

import psutil

import workbench as wb
from docs.make.pictures import served
from tests.benchmarks import feature_inputs
from tests.benchmarks.bench_pages import open_folder_and_browser
from tests.benchmarks.bench_syncer_memory import address_of
from tests.benchmarks.feature_table import CHIPS, FEATURES, WORK_WITHOUT_INPUT, Case, Feature
from tests.benchmarks.rows import Row, at_most, figure, print_rows
from tests.engine.real_runs import until

QUIET_S = 2.0
QUIET_CPU_S = 0.05
"""A page is complete when its server and its browser have used no more CPU time than this for `QUIET_S` [s]."""
PAGE_WAITS_MAX = 30
WATCH_S = 10.0
LIMIT_S = 300.0
"""Time after which a command or the live page counts as failed [s]."""


class Timing(NamedTuple):
    """CPU time of a feature through one interface, and of its yardstick [s]."""

    name: str
    cpu_s: float
    floor_s: float

    @property
    def lost_s(self) -> float:
        return self.cpu_s - self.floor_s

    def __str__(self) -> str:
        return f"{self.name:<32} {self.cpu_s:8.2f} {self.floor_s:10.2f} {self.lost_s:8.2f}"


def read_cpu_s(root: psutil.Process) -> float:
    """Return the CPU time so far of a process and all its descendants, alive or ended [s]."""
    total_s = 0.0
    for process in (root, *root.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):
            total_s += sum(process.cpu_times()[:4])
    return total_s


def measure_cpu_s(function: Callable[[], object]) -> float:
    before_s = read_cpu_s(psutil.Process())
    function()
    return read_cpu_s(psutil.Process()) - before_s


def measure_own_cpu_s(function: Callable[[], object]) -> float:
    """As `measure_cpu_s`, but of other processes only those count that the function waits for, with all their time."""
    before_s = sum(os.times()[:4])
    function()
    return sum(os.times()[:4]) - before_s


@contextmanager
def start_command(words: list[str]) -> Iterator[subprocess.Popen[bytes]]:
    """Start ``workbench`` with these arguments; leaving the context ends it."""
    with subprocess.Popen([sys.executable, "-m", "workbench", *words], stdout=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


def await_command(process: subprocess.Popen[bytes]) -> None:
    if process.wait(LIMIT_S):
        raise subprocess.CalledProcessError(process.returncode, process.args)


def run_command(words: list[str]) -> None:
    with start_command(words) as process:
        await_command(process)


@cache
def measure_imports_s(libraries: str) -> float:
    return measure_own_cpu_s(partial(subprocess.run, [sys.executable, "-c", f"import {libraries}"], check=True))


def fill_command(command: str, case: Case, **values: object) -> list[str]:
    """Return the words of a feature's command for a case."""
    copy = case.copy() if "{copy}" in command else None
    runs = shlex.join(map(str, case.runs))
    chips = CHIPS[case.size]
    return shlex.split(command.format(path=case.path, out=case.out, copy=copy, runs=runs, chips=chips, **values))


def find_input(feature: Feature, size: str, folder: Path) -> Path:
    """Return a feature's input, after writing it if the folder lacks it."""
    if feature.write_input is None:
        return folder
    kind = feature.write_input.__name__.removeprefix("write_")
    path = folder / f"{kind}-{size}{feature.suffix}"
    if not path.exists():
        feature.write_input(path, size)
    return path


def measure_work_s(least_work: Callable[[Case], object] | None, size: str, path: Path) -> float:
    """Return the CPU time of a yardstick [s]. Features with the same work share one measurement."""
    if least_work is None:
        return 0.0
    if least_work in WORK_WITHOUT_INPUT:
        path = Path()
    return _measure_once_s(least_work, Case(size, path, out=path))


@cache
def _measure_once_s(least_work: Callable[[Case], object], case: Case) -> float:
    return measure_own_cpu_s(partial(least_work, case))


def time_roles(name: str, case: Case, work_s: float) -> Iterator[Timing]:
    """Time the command of a standalone syncer, and those of all its learners together."""
    feature = FEATURES[name]
    assert feature.command is not None and feature.learner_command is not None
    imports_s = measure_imports_s(feature.libraries)
    with ExitStack() as processes:
        syncer = processes.enter_context(start_command(fill_command(feature.command, case)))
        until(lambda: syncer.poll() is not None or bool(address_of(case.out)), "the syncer listens")
        learners = []
        for learner in range(case.config.learners):
            words = fill_command(feature.learner_command, case, address=address_of(case.out), learner=learner)
            learners.append(processes.enter_context(start_command(words)))
        learners_s = sum(measure_own_cpu_s(partial(await_command, learner)) for learner in learners)
        syncer_s = measure_own_cpu_s(partial(await_command, syncer))
    yield Timing(f"{name}, {case.size}, syncer", syncer_s, imports_s)
    yield Timing(f"{name}, {case.size}, learners", learners_s, work_s + len(learners) * imports_s)


class Survey:
    """The figures so far, and the live run and the dashboard that the features share, until ``contexts`` is closed."""

    def __init__(self, inputs: Path, contexts: ExitStack) -> None:
        self.timings: list[Timing] = []
        self.failures: list[str] = []
        self._inputs = inputs
        self._contexts = contexts

    def collect(self, name: str, timings: Iterable[Timing]) -> None:
        """Keep and print each figure as it comes. An error costs only the figures that are left of these."""
        try:
            for timing in timings:
                print(timing, file=sys.stderr)
                self.timings.append(timing)
        except Exception:
            print(f"{name} failed: {traceback.format_exc()}", file=sys.stderr)
            self.failures.append(name)

    def time_calls(self, name: str, size: str) -> Iterator[Timing]:
        """Time a feature through Python and through the command."""
        feature = FEATURES[name]
        if feature.python is None and feature.command is None:
            return
        path = self._find_input(feature, size)
        work_s = measure_work_s(feature.least_work, size, path)
        measure = measure_own_cpu_s if feature.is_live else measure_cpu_s
        with tempfile.TemporaryDirectory() as scratch:
            if feature.python is not None:
                python_s = measure(partial(feature.python, Case(size, path, Path(scratch, "python"))))
                yield Timing(f"{name}, {size}, Python", python_s, work_s)

            case = Case(size, path, Path(scratch, "command"))
            if feature.learner_command is not None:
                yield from time_roles(name, case, work_s)
            elif feature.command is not None:
                command_s = measure(partial(run_command, fill_command(feature.command, case)))
                yield Timing(f"{name}, {size}, command", command_s, work_s + measure_imports_s(feature.libraries))

    def time_page(self, name: str, size: str) -> Iterator[Timing]:
        """Time the server's work for the first visit of a feature's page, if it has one."""
        feature = FEATURES[name]
        if feature.page is None:
            return
        tab, address, server = self._dashboard
        path = self._find_input(feature, size)
        paths = Case(size, path, out=path).runs if feature.page == "compare" else [path]
        runs = [run.relative_to(self._inputs.parent) for run in paths if run != self._inputs]
        query = urlencode({"page": feature.page, "run": runs}, doseq=True)

        visit = watch_live_page if feature.is_live else visit_page
        before_s = read_cpu_s(server)
        after_s = visit(tab, f"{address}&{query}", server)
        yield Timing(f"{name}, {size}, page", after_s - before_s, measure_work_s(feature.least_work, size, path))

    def _find_input(self, feature: Feature, size: str) -> Path:
        return self._live_run.path if feature.is_live else find_input(feature, size, self._inputs)

    @cached_property
    def _live_run(self) -> wb.Run:
        folder = self._contexts.enter_context(tempfile.TemporaryDirectory(dir=self._inputs))
        return self._contexts.enter_context(feature_inputs.train_slowly(Path(folder), rounds=100_000))

    @cached_property
    def _dashboard(self) -> tuple[Any, str, psutil.Process]:
        """A browser's tab, and the address and the process of a server. Its start is a figure too."""
        _, browser = self._contexts.enter_context(open_folder_and_browser())
        others = set(psutil.Process().children())
        address = self._contexts.enter_context(served(self._inputs))
        (server,) = set(psutil.Process().children()) - others
        tab = browser.new_page()
        start_s = visit_page(tab, address, server)
        self.collect("serve", [Timing("serve, command", start_s, measure_imports_s(FEATURES["share"].libraries))])
        return tab, address, server


def visit_page(tab: Any, address: str, server: psutil.Process) -> float:
    """Open a page and wait until all is quiet; return the CPU time that the server has used since its start [s]."""
    tab.goto(address, timeout=0)
    for _ in range(PAGE_WAITS_MAX):
        before_s = read_cpu_s(psutil.Process())
        time.sleep(QUIET_S)
        if read_cpu_s(psutil.Process()) - before_s <= QUIET_CPU_S * QUIET_S:
            assert tab.locator(".banner.bad:visible").all_inner_texts() == []
            return read_cpu_s(server)
    raise TimeoutError(f"{address} keeps its server or its browser busy")


def watch_live_page(tab: Any, address: str, server: psutil.Process) -> float:
    """As `visit_page`, for a page that is never quiet: watch it for `WATCH_S` once it shows the learners."""
    tab.goto(address, timeout=0)
    tab.locator('.cell[data-state="training"]').first.wait_for(timeout=1000 * LIMIT_S)
    time.sleep(WATCH_S)
    assert tab.locator(".banner.bad:visible").all_inner_texts() == []
    return read_cpu_s(server)


def survey_features(names: list[str], sizes: Sequence[str], inputs: Path) -> Survey:
    for name in wb.__all__:  # no feature pays for the imports of the next
        getattr(wb, name)
    feature_inputs.train_alone(feature_inputs.configure("small", rounds=2))  # nor for compiling their common step

    cases = [(name, size) for name in names for size in FEATURES[name].sizes if size in sizes]
    stored_cases = [(name, size) for name, size in cases if not FEATURES[name].is_live]
    live_cases = [(name, size) for name, size in cases if FEATURES[name].is_live]
    with ExitStack() as contexts:
        survey = Survey(inputs, contexts)
        for name, size in stored_cases:
            survey.collect(f"{name}, {size}", survey.time_calls(name, size))
        # The dashboard and the live run go on until the end, and would count for the calls above.
        for name, size in stored_cases + live_cases:
            survey.collect(f"{name}, {size}, page", survey.time_page(name, size))
        for name, size in live_cases:
            survey.collect(f"{name}, {size}", survey.time_calls(name, size))
    return survey


def run(
    names: list[str] | None = None, sizes: Sequence[str] = feature_inputs.SIZES, inputs: Path | None = None
) -> list[Row]:
    """Print the ranking; return the seconds that all features lose together, and the number of failures."""
    with tempfile.TemporaryDirectory() as folder, warnings.catch_warnings(action="ignore", category=wb.RunWarning):
        inputs = inputs or Path(folder)
        inputs.mkdir(exist_ok=True)
        survey = survey_features(names or list(FEATURES), sizes, inputs.absolute())
    ranking = sorted(survey.timings, key=lambda timing: -timing.lost_s)
    print(f"{'':<32} {'CPU s':>8} {'yardstick':>10} {'lost':>8}", *ranking, sep="\n")
    for name in survey.failures:
        print(f"{name:<32} failed")
    return [
        figure("lost by all features together", sum(timing.lost_s for timing in ranking), "CPU s"),
        at_most("measurements that failed", len(survey.failures), 0),
    ]


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("names", nargs="*", choices=list(FEATURES), metavar="FEATURE", help=", ".join(FEATURES))
    parser.add_argument("--size", choices=feature_inputs.SIZES, help="only this size of input")
    parser.add_argument("--inputs", type=Path, help="keep the inputs in this folder, for the next time")
    arguments = parser.parse_args()
    print_rows(run(arguments.names, [arguments.size] if arguments.size else feature_inputs.SIZES, arguments.inputs))
