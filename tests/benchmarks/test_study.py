"""The benchmark of a study's run works in a new process, whose threads no test has set."""

import json
import os
import subprocess
import sys

import pytest

from tests.test_pretraining_job import GCIDE

SHORT_BENCHMARK = """
import json
from tests.benchmarks.bench_study import run

print(json.dumps([row.value for row in run(repeats=1, total_steps=24)]))
"""


@pytest.mark.slow
@pytest.mark.skipif(not GCIDE.exists(), reason="Debian's dict-gcide is not installed")
def test_both_ways_of_training_are_timed():
    environment = {name: value for name, value in os.environ.items() if name != "PJRT_NPROC"}
    command = [sys.executable, "-c", SHORT_BENCHMARK]
    done = subprocess.run(command, env=environment, stdout=subprocess.PIPE, text=True, check=True)
    bare_s, study_s, ratio = json.loads(done.stdout.splitlines()[-1])
    assert ratio == pytest.approx(study_s / bare_s)
    assert min(bare_s, study_s) > 0
