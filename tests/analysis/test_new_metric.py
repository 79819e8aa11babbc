"""The manual's recipe for a new metric, followed in a copy of the package."""

import json
import os
import shutil
import subprocess
import sys
from copy import replace
from pathlib import Path

import pytest

import workbench
from tests.analysis.runs import began, ended, joined, step
from tests.analysis.tapes import taped

METRIC = """
def spread(tape):
    steps = tape["steps"].dataset
    last = steps["loss"].groupby(steps["learner"]).last()
    return float(last.max() - last.min())
"""
USER = """
import json, workbench as wb
from workbench import analysis
tape = wb.open_tape("run")
print(json.dumps([tape.wb.spread(), analysis.spread(tape), analysis.ACCESSORS["spread"](tape), dir(tape.wb)]))
"""


@pytest.mark.usefixtures("real_processes")
def test_one_declaration_makes_a_metric_a_method_of_every_tape(tmp_path):
    steps = [replace(step(learner, 0, 1), value=loss) for learner, loss in enumerate((2.0, 2.75))]
    taped(tmp_path / "run", [joined(0), joined(1), began(), *steps, ended(1)])
    package = tmp_path / "workbench"
    shutil.copytree(Path(workbench.__file__).parent, package, ignore=shutil.ignore_patterns("examples"))
    (package / "analysis/metrics/spread.py").write_text(METRIC)
    accessor = package / "analysis/accessor.py"
    source = accessor.read_text()
    source = source.replace("\nfrom ", "\nfrom workbench.analysis.metrics.spread import spread\nfrom ", 1)
    accessor.write_text(source.replace("    uptime = ", "    spread = _metric(spread)\n    uptime = "))

    environment = os.environ | {"PYTHONPATH": str(tmp_path)}
    printed = subprocess.check_output([sys.executable, "-c", USER], cwd=tmp_path, env=environment, timeout=120)

    *values, methods = json.loads(printed)
    assert values == pytest.approx([0.75] * 3)
    assert "spread" in methods
