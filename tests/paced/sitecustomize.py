"""Pace of the learners in real processes that tests start: no step is shorter than `STEP_S`.

A tiny model's steps take milliseconds.  Learners at that pace would keep all cores busy while a test waits for
something else, and leave many times as many steps to replay.  Python imports this file by itself when it starts.
The environment variable STEP_S sets another pace [s], and REMOTE_FOLDER names a folder that passes for one on NFS.
With SMALL_SOCKETS, the supervisor's links buffer as little as on macOS; it names a file for the actual sizes.
"""

import gc
import os
import socket
import sys
import time
from typing import Any

STEP_S = float(os.environ.get("STEP_S", "0.03"))
MACOS_BUFFER_BYTES = 8192
"""The default of ``net.local.stream.sendspace``."""


def pace() -> None:
    """Let learners sleep for what is left of a step."""
    from workbench.training.learner_arithmetic import LearnerArithmetic

    step = LearnerArithmetic.make_step

    def paced(self: LearnerArithmetic, *arguments: Any, **named: Any) -> Any:
        until = time.monotonic() + STEP_S
        result = step(self, *arguments, **named)
        time.sleep(max(0.0, until - time.monotonic()))
        return result

    LearnerArithmetic.make_step = paced  # type: ignore[method-assign]


def fake_nfs(folder: str) -> None:
    """Let a folder pass for remote, and all others for local."""
    from workbench.host import file_systems

    file_systems.file_system_of = lambda path: file_systems.FileSystem("nfs" if path.is_relative_to(folder) else "ext4")


def shrink_sockets(report: str) -> None:
    """Give each link the send buffer of macOS, and append its process's pid and the size in force to a file."""
    from workbench.engine.transport.control_link import ProcessLink

    init = ProcessLink.__init__
    asked_bytes = MACOS_BUFFER_BYTES // 2 if sys.platform == "linux" else MACOS_BUFFER_BYTES  # Linux doubles it

    def shrunk(self: ProcessLink, sock: socket.socket, *arguments: Any) -> None:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, asked_bytes)
        init(self, sock, *arguments)
        with open(report, "a") as file:
            print(os.getpid(), self.sock.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF), file=file)

    ProcessLink.__init__ = shrunk  # type: ignore[method-assign]


gc.set_threshold(50_000)  # these processes are short-lived, and spend their time on imports, which leave no garbage

PACED = [
    "workbench.engine.supervisor.process",
    "workbench.engine.remote.standalone_learner",
    os.environ.get("PACED", ""),
]
if any(word and word in PACED for word in sys.orig_argv[2:4]):
    gc.disable()
    if "REMOTE_FOLDER" in os.environ:
        fake_nfs(os.environ["REMOTE_FOLDER"])
    if "SMALL_SOCKETS" in os.environ:
        shrink_sockets(os.environ["SMALL_SOCKETS"])
    pace()
    gc.freeze()
    gc.enable()
