import subprocess
import sys

import pytest


@pytest.mark.usefixtures("real_processes")
def test_a_plan_does_not_load_jax() -> None:
    code = "import sys, workbench.cluster_sim.planning; sys.exit('jax' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0
