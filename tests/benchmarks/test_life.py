"""Memory grows with the model no faster than promised, also through a checkpoint, and the estimate follows it."""

import shutil
import sys

import pytest

from tests.benchmarks.bench_life import BYTES_PER_PARAMETER_MAX, SETTINGS, Life, model_settings
from tests.benchmarks.footprint_meter import FootprintMeter
from workbench.config.footprint import Work, estimate_footprint, least_footprint
from workbench.config.presets import LARGE_MODEL_TIMEOUTS
from workbench.config.sizes import sizes_of

INTERCEPT_BYTES = {Work.REAL: 620_000_000, Work.VIRTUAL: 310_000_000}
"""Memory without parameters, from the benchmark's line through 3M and 30M; with it, one size gives the slope."""


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
@pytest.mark.usefixtures("real_processes")
@pytest.mark.parametrize("work", [Work.REAL, pytest.param(Work.VIRTUAL, marks=pytest.mark.slow)])
def test_ten_million_parameters_keep_their_budget_through_a_checkpoint(work, tmp_path):
    patient = LARGE_MODEL_TIMEOUTS | {"heartbeat_limit_s": 60, "pull_limit_min_s": 20}
    with FootprintMeter(tmp_path) as meter:
        life = Life(model_settings("448") | SETTINGS | patient, tmp_path, meter, verbose=True)
        if work == Work.REAL:
            life.terminate(life.train())
            shutil.rmtree(tmp_path / "real")
        else:
            life.virtual()
    peak_bytes = life.peak_bytes(work)
    assert (peak_bytes - INTERCEPT_BYTES[work]) / life.params <= BYTES_PER_PARAMETER_MAX[work]
    assert least_footprint(life.config, work, sizes_of(life.config)).host_bytes <= peak_bytes
    assert estimate_footprint(life.config, work).host_bytes >= 0.85 * peak_bytes
