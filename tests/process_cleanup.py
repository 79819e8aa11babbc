"""Clean-up of everything that a test run started, also if the test run is killed.

A small process waits for the end of the test run, whichever it is.  Then it ends every process that inherited the test
run's mark: runs that were started to go on alone, servers of pages, and what these have forked.
"""

import os
import signal
import subprocess
import sys
import uuid
from pathlib import Path
from typing import Any

MARK = "WORKBENCH_TEST_RUN"


def watch() -> subprocess.Popen[bytes]:
    """Mark this process and all that it starts from now on; its end closes the watcher's input."""
    os.environ[MARK] = uuid.uuid4().hex
    return subprocess.Popen(
        [sys.executable, "-S", str(Path(__file__).resolve()), os.environ[MARK]],
        stdin=subprocess.PIPE,
        start_new_session=True,
    )


def marked(mark: str) -> list[int]:
    """Processes that have inherited a mark."""
    wanted = f"{MARK}={mark}".encode()
    pids = []
    for folder in Path("/proc").glob("[0-9]*"):
        try:
            if wanted in (folder / "environ").read_bytes().split(b"\0"):
                pids.append(int(folder.name))
        except OSError:  # it has ended, or is somebody else's
            continue
    return pids


def end_all(mark: str) -> None:
    """End all processes with a mark but this one; what they start meanwhile too."""
    while left := [process for process in marked(mark) if process != os.getpid()]:
        for process in left:
            try:
                os.kill(process, signal.SIGKILL)
            except ProcessLookupError:
                continue


def main(mark: str) -> Any:
    """Wait for the end of the test run."""
    sys.stdin.buffer.read()
    end_all(mark)


if __name__ == "__main__":
    main(sys.argv[1])
