import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.loop_client.fake_run import SCRIPTS, environment, require_package
from tests.reference_libraries import PYTHON

collect_ignore = ["scripts"]  # they run in other interpreters, so they cannot be imported for doctests


@pytest.fixture(scope="session")
def forked_python(real_processes):
    """A program that runs a script as the reference interpreter does, but with PyTorch and its trainers imported."""
    require_package(PYTHON, "lightning")
    with tempfile.TemporaryDirectory() as folder:
        server = [str(SCRIPTS / "fork_server.py"), f"{folder}/socket"]
        program = Path(folder, "python")
        program.write_text(f'#!/bin/sh\nexec {shlex.join([sys.executable, "-S", *server])} "$@"\n')
        program.chmod(0o700)
        with subprocess.Popen([PYTHON, "-u", *server], env=environment(), stdout=subprocess.PIPE, text=True) as process:
            try:
                assert process.stdout.readline() == "ready\n"
                yield str(program)
            finally:
                process.kill()
