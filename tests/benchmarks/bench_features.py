"""CPU time of every feature through Python, the command and the page, ranked by the seconds lost to its yardstick.

Run as ``python -m tests.benchmarks.bench_features [FEATURE ...] [--size SIZE] [--inputs FOLDER]``. The features are
the rows of `tests.benchmarks.feature_table`. Each figure is one measurement, and includes all processes that the
feature starts. A page's figure is the time of its server alone.
"""

import argparse
import shlex
import subprocess
import sys
import tempfile
import time
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from functools import cache, partial
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlencode

import psutil

import workbench as wb
from docs.make.pictures import served
from tests.benchmarks import feature_inputs
from tests.benchmarks.bench_pages import open_folder_and_browser
from tests.benchmarks.feature_table import CHIPS, FEATURES, Case, Feature
from tests.benchmarks.rows import Row, figure

QUIET_S = 2.0
QUIET_CPU_S = 0.05
"""A page is complete when its server and its browser have used no more CPU time than this for `QUIET_S` [s]."""
PAGE_WAITS_MAX = 30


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


def measure_python_s(*words: str) -> float:
    """Return the CPU time of a new interpreter with these arguments [s]."""
    return measure_cpu_s(partial(subprocess.run, [sys.executable, *words], check=True, stdout=subprocess.DEVNULL))


@cache
def measure_imports_s(libraries: str) -> float:
    return measure_python_s("-c", f"import {libraries}")


def fill_command(command: str, case: Case) -> list[str]:
    """Return the words of a feature's command for a case."""
    copy = case.copy() if "{copy}" in command else None
    runs = shlex.join(map(str, case.runs))
    return shlex.split(command.format(path=case.path, out=case.out, copy=copy, runs=runs, chips=CHIPS[case.size]))


def find_input(feature: Feature, size: str, folder: Path) -> Path:
    """Return a feature's input, after writing it if the folder lacks it."""
    if feature.write_input is None:
        return folder
    kind = feature.write_input.__name__.removeprefix("write_")
    path = folder / f"{kind}-{size}{feature.suffix}"
    if not path.exists():
        feature.write_input(path, size)
    return path


def time_calls(name: str, size: str, inputs: Path) -> Iterator[Timing]:
    """Time a feature through Python and through the command."""
    feature = FEATURES[name]
    with tempfile.TemporaryDirectory() as scratch:
        case = Case(size, find_input(feature, size, inputs), Path(scratch, "python"))
        work_s = measure_work_s(feature, case)
        if feature.python is not None:
            yield Timing(f"{name}, {size}, Python", measure_cpu_s(partial(feature.python, case)), work_s)
        if feature.command is not None:
            words = fill_command(feature.command, case._replace(out=Path(scratch, "command")))
            command_s = measure_python_s("-m", "workbench", *words)
            yield Timing(f"{name}, {size}, command", command_s, work_s + measure_imports_s(feature.libraries))


def measure_work_s(feature: Feature, case: Case) -> float:
    return 0.0 if feature.least_work is None else measure_cpu_s(partial(feature.least_work, case))


def time_pages(cases: list[tuple[str, str]], inputs: Path) -> Iterator[Timing]:
    """Time the server's start, and its work for the first visit of a page, for each feature and size."""
    with ExitStack() as contexts:
        _, browser = contexts.enter_context(open_folder_and_browser())
        others = set(psutil.Process().children())
        address = contexts.enter_context(served(inputs))
        (server,) = set(psutil.Process().children()) - others
        tab = browser.new_page()
        yield Timing("serve, command", visit_page(tab, address, server), measure_imports_s(FEATURES["share"].libraries))

        for name, size in cases:
            feature = FEATURES[name]
            case = Case(size, find_input(feature, size, inputs), inputs)
            paths = case.runs if feature.page == "compare" else [case.path]
            runs = [path.relative_to(inputs.parent) for path in paths if feature.write_input is not None]
            query = urlencode({"page": feature.page, "run": runs}, doseq=True)
            before_s = read_cpu_s(server)
            after_s = visit_page(tab, f"{address}&{query}", server)
            yield Timing(f"{name}, {size}, page", after_s - before_s, measure_work_s(feature, case))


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


def survey(names: list[str], sizes: Sequence[str], inputs: Path) -> list[Timing]:
    """Time the features, and print each figure as it comes; return them with the greatest loss first."""
    for name in wb.__all__:  # no feature pays for the imports of the next
        getattr(wb, name)
    feature_inputs.train_alone(feature_inputs.configure("small", rounds=2))  # nor for compiling their common step

    cases = [(name, size) for name in names for size in FEATURES[name].sizes if size in sizes]
    measurements = [time_calls(name, size, inputs) for name, size in cases]
    if with_pages := [(name, size) for name, size in cases if FEATURES[name].page is not None]:
        measurements.append(time_pages(with_pages, inputs))

    timings = []
    for timing in chain.from_iterable(measurements):
        print(timing, file=sys.stderr)
        timings.append(timing)
    return sorted(timings, key=lambda timing: -timing.lost_s)


def run(
    names: list[str] | None = None, sizes: Sequence[str] = feature_inputs.SIZES, inputs: Path | None = None
) -> list[Row]:
    """Print the ranking; return the seconds that all features lose together."""
    with tempfile.TemporaryDirectory() as folder, warnings.catch_warnings(action="ignore", category=wb.RunWarning):
        inputs = inputs or Path(folder)
        inputs.mkdir(exist_ok=True)
        timings = survey(names or list(FEATURES), sizes, inputs.absolute())
    print(f"{'':<32} {'CPU s':>8} {'yardstick':>10} {'lost':>8}", *timings, sep="\n")
    return [figure("lost by all features together", sum(timing.lost_s for timing in timings), "CPU s")]


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("names", nargs="*", choices=list(FEATURES), metavar="FEATURE", help=", ".join(FEATURES))
    parser.add_argument("--size", choices=feature_inputs.SIZES, help="only this size of input")
    parser.add_argument("--inputs", type=Path, help="keep the inputs in this folder, for the next time")
    arguments = parser.parse_args()
    run(arguments.names, [arguments.size] if arguments.size else feature_inputs.SIZES, arguments.inputs)
