"""Runs scripts in forks of one interpreter, since importing PyTorch and its trainers costs more than a test's training.

``fork_server.py SOCKET`` serves. ``fork_server.py SOCKET SCRIPT ...`` stands for ``python SCRIPT ...``: the fork has
that command's environment, folder and output, gives it its exit code, and ends when it is killed.
"""

import contextlib
import gc
import json
import os
import runpy
import signal
import socket
import sys
import threading
import traceback


def serve(address):
    import lightning  # noqa: F401
    import torch
    from transformers import Trainer  # noqa: F401

    torch.optim.AdamW([torch.zeros(1)]).step()  # imports the compiler
    gc.freeze()
    signal.signal(signal.SIGCHLD, reap)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(address)
        listener.listen()
        print("ready", flush=True)
        while True:
            with listener.accept()[0] as connection:
                if not os.fork():
                    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                    supervise(connection)


def reap(number, frame):
    """Wait for the forks that have ended. Ignoring the signal would lose their CPU seconds."""
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def supervise(connection):
    _, outputs, _, _ = socket.recv_fds(connection, 1, 2)
    request = json.loads(connection.makefile().readline())
    os.setsid()
    if not (script := os.fork()):
        run_script(request, outputs)
    threading.Thread(target=lambda: connection.recv(1) or os.killpg(0, signal.SIGKILL), daemon=True).start()
    connection.send(bytes([os.waitstatus_to_exitcode(os.waitpid(script, 0)[1]) % 256]))
    os.killpg(0, signal.SIGKILL)


def run_script(request, outputs):
    for number, descriptor in enumerate(outputs, 1):
        os.dup2(descriptor, number)
    os.chdir(request["cwd"])
    os.environ.update(request["environment"])
    sys.modules["tempfile"].tempdir = None  # the imports have cached the server's, and a copy has its own TMPDIR
    sys.argv = request["command"]
    sys.path[0] = os.path.dirname(os.path.abspath(sys.argv[0]))
    # New interpreters differ in their random states, and a replay must not depend on them.
    sys.modules["torch"].seed()
    sys.modules["numpy"].random.seed()
    try:
        runpy.run_path(sys.argv[0], run_name="__main__")
    except SystemExit as ending:
        if isinstance(ending.code, int | None):
            os._exit(ending.code or 0)
        print(ending.code, file=sys.stderr)
        os._exit(1)
    except BaseException:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


def request_run(address, command):
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(address)
        socket.send_fds(connection, [b" "], [1, 2])
        request = {"command": command, "cwd": os.getcwd(), "environment": dict(os.environ)}
        connection.sendall(json.dumps(request).encode() + b"\n")
        return connection.recv(1)[0]


if __name__ == "__main__":
    sys.exit(request_run(sys.argv[1], sys.argv[2:]) if sys.argv[2:] else serve(sys.argv[1]))
