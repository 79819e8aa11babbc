"""A fault from outside is named, measured and priced as its injected twin is, on real processes.

Both runs have the same length on their own clocks, and get their faults at the same time of training. What only the
machine's load decides is not compared: how late a fault was caused.
"""

import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import pytest
import xarray as xr

import workbench as wb
from tests.engine.twins.faults import HANG, STALL, Twin
from tests.engine.twins.harness import local_run, write_config
from workbench.analysis.metrics import goodput
from workbench.config import RunConfig
from workbench.replay.machines import rerun_machines

HEARTBEAT_LIMIT_S = RunConfig().heartbeat_limit_s
GOODPUT_TOLERANCE = 0.03
LEARNERS = 2
HORIZON = 16
"""Merges of an effect's arms after the fork."""
TWINS = {2.0: STALL, 10.0: HANG}
"""Faults by their time, in a run of `SECONDS`."""
SECONDS = 18.0


class FaultyRun(NamedTuple):
    """A finished run, and the times at which its faults were in fact caused [s of training]."""

    path: Path
    caused_s: list[float]


def record_run(place: Path, is_injected: bool) -> FaultyRun:
    config = write_config(place, {"learners": LEARNERS, "until.seconds": SECONDS})
    caused_s = []
    with local_run(config) as watched:
        for time_s, twin in TWINS.items():
            watched.sleep_until(time_s)
            caused_s.append(watched.now())
            if is_injected:
                twin.inject(watched)
            else:
                twin.cause(watched)
    shutil.rmtree(watched.switches)  # replays need not be slow
    return FaultyRun(watched.run.path, caused_s)


def find_outage(run: FaultyRun, index: int, twin: Twin) -> xr.Dataset:
    """Return the first outage of a twin's process that is not over when its fault is caused."""
    outages = wb.open_tape(run.path).wb.outages()
    is_match = (outages["process"] == twin.process) & (outages["end_s"] > run.caused_s[index])
    assert is_match.any(), outages
    return outages.isel(outage=int(is_match.values.argmax()))


def measure_times_s(run: FaultyRun, index: int, outage: xr.Dataset) -> tuple[float, float | None]:
    """Return an outage's start and end from its cause on; the end is None if it lasted as long as the run."""
    caused_s = run.caused_s[index]
    end_s = outage["end_s"].item() - caused_s if outage["over"] else None
    return outage["start_s"].item() - caused_s, end_s


def measure_goodput(run: FaultyRun) -> float:
    return goodput.report(wb.open_tape(run.path))["goodput"]


@pytest.mark.timeout(1800)
@pytest.mark.usefixtures("real_processes", "one_worker")
def test_a_fault_from_outside_is_the_twin_of_an_injected_one(tmp_path: Path) -> None:
    with ThreadPoolExecutor() as threads:  # at once, since they mostly wait, and so under the same load
        recordings = [
            threads.submit(record_run, tmp_path / "outside", is_injected=False),
            threads.submit(record_run, tmp_path / "injected", is_injected=True),
        ]
    outside, injected = (recording.result() for recording in recordings)

    for index, twin in enumerate(TWINS.values()):
        real = find_outage(outside, index, twin)
        planted = find_outage(injected, index, twin)
        real_times_s = measure_times_s(outside, index, real)
        planted_times_s = measure_times_s(injected, index, planted)
        print(f"{twin.kind} of {twin.process}: from outside {real_times_s}, injected {planted_times_s}")
        assert (real["kind"].item(), real["fault"].item()) == (twin.kind, -1)
        assert (planted["kind"].item(), planted["fault"].item()) == (twin.kind, index + 1)
        assert real_times_s == pytest.approx(planted_times_s, abs=HEARTBEAT_LIMIT_S)

    real_goodput = measure_goodput(outside)
    planted_goodput = measure_goodput(injected)
    print(f"goodput: from outside {real_goodput:.3f}, injected {planted_goodput:.3f}")
    assert real_goodput == pytest.approx(planted_goodput, abs=GOODPUT_TOLERANCE)

    for run in (outside, injected):
        assert wb.replay(run.path, trust=True).bit_exact
        assert rerun_machines(run.path).equal
        for twin in TWINS.values():
            effect = wb.effect(run.path, without=f"{twin.kind}:{twin.process}", pairs=1, horizon=HORIZON, trust=True)
            differences = effect["loss_difference"].values
            print(f"without the {twin.kind}, {run.path.parent.name}: loss {differences[0, -1]:+.5f}")
            assert differences.any()
