"""The workers of a PyTorch loader outlast a notice of preemption, however `multiprocessing` starts them."""

import json
import os
import signal
import subprocess
from pathlib import Path

import pytest

from tests.reference_libraries import PYTHON, needs_reference
from workbench_loop.preemption import NOTICE_VARIABLE

SCRIPT = Path(__file__).parent / "scripts" / "preempted_loader.py"


@needs_reference
@pytest.mark.usefixtures("real_processes")
@pytest.mark.parametrize(
    ("start_method", "notice"), [("forkserver", "SIGTERM"), ("forkserver", "SIGUSR1"), ("fork", "SIGTERM")]
)
def test_the_loader_reads_on_and_other_children_can_still_be_ended(start_method, notice, tmp_path):
    finished = subprocess.run(
        [PYTHON, SCRIPT, start_method, notice],
        env=os.environ | {NOTICE_VARIABLE: str(tmp_path / "notice")},
        start_new_session=True,
        stdout=subprocess.PIPE,
        check=True,
    )
    assert json.loads(finished.stdout) == {"rows": list(range(20)), "exit_code": -signal.SIGTERM}
