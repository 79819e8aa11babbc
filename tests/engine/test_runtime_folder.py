"""The runtime folder: private, short, and swept when its owner is gone."""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.engine.real_runs import until
from workbench.engine import runtime_folder
from workbench.engine.processes.child import is_stopped
from workbench.engine.runtime_folder import NAME_MAX, SOCKET_PATH_MAX, RuntimeFolder

SLEEPER = "import sys; sys.stdin.read()"


@pytest.fixture(autouse=True)
def _own_root(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with tempfile.TemporaryDirectory(dir="/tmp") as root:  # on macOS, pytest's folders are too long for sockets
        monkeypatch.setattr(runtime_folder, "roots", lambda: [Path(root)])
        yield


def test_a_folder_is_private_and_short() -> None:
    folder = RuntimeFolder.create()
    try:
        assert os.stat(folder.path).st_mode & 0o777 == 0o700
        assert len(str(folder.path)) + 1 + NAME_MAX <= SOCKET_PATH_MAX
        assert folder.path not in RuntimeFolder.sweep()
    finally:
        folder.remove()
    folder.remove()
    assert not folder.path.exists()


@pytest.mark.usefixtures("real_processes")
def test_whether_a_process_is_stopped_is_seen_whoever_stopped_it() -> None:
    with subprocess.Popen([sys.executable, "-c", SLEEPER], stdin=subprocess.PIPE) as process:
        for number, stopped in ((signal.SIGSTOP, True), (signal.SIGCONT, False)):
            process.send_signal(number)
            until(lambda: is_stopped(process.pid) == stopped, f"{number.name} acts")  # noqa: B023
        assert process.stdin is not None
        process.stdin.close()
    assert not is_stopped(process.pid)


OWNER = """
import sys
from pathlib import Path
from workbench.engine import runtime_folder
runtime_folder.roots = lambda: [Path(sys.argv[1])]
print(runtime_folder.RuntimeFolder.create().path, flush=True)
sys.stdin.read()
"""


@pytest.mark.usefixtures("real_processes")
def test_the_folder_of_a_process_that_ended_is_swept() -> None:
    (root,) = runtime_folder.roots()
    words = [sys.executable, "-c", OWNER, str(root)]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        path = Path(process.stdout.readline().strip())
        (path / "block").write_bytes(b"x")
        assert path not in RuntimeFolder.sweep()
        process.kill()
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)  # still a zombie: gone all the same
        assert RuntimeFolder.sweep() == [path]
    assert not path.exists()


@pytest.mark.usefixtures("real_processes")
def test_a_process_in_another_container_sweeps_only_what_is_dead() -> None:
    apart = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"]
    if not shutil.which("unshare") or subprocess.run([*apart, "true"], capture_output=True).returncode:
        pytest.skip("no process numbers of one's own here")
    (root,) = runtime_folder.roots()
    folder = RuntimeFolder.create()
    dead = RuntimeFolder.create()
    dead._lock.release()
    script = OWNER.replace("RuntimeFolder.create().path", "RuntimeFolder.sweep()")
    words = [*apart, sys.executable, "-c", script, str(root)]
    result = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=True)
    assert result.stdout.strip() == str([dead.path]) and folder.path.exists()
    folder.remove()


def test_folders_of_others_and_half_made_ones_are_left_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    open_to_all, half = (RuntimeFolder.create().path for _ in range(2))
    os.chmod(open_to_all, 0o755)
    (half / "owner.json").unlink()
    assert RuntimeFolder.sweep() == []
    users = half.with_name("wb-baseline")
    users.mkdir(mode=0o700)
    (users / "notes.md").touch()
    os.utime(users, (1, 1))
    os.utime(half, (1, 1))
    assert RuntimeFolder.sweep() == [half]


def test_a_long_path_is_passed_over(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    long = tmp_path / ("x" * 80)
    long.mkdir()
    monkeypatch.setattr(runtime_folder, "roots", lambda: [long])
    with pytest.raises(OSError, match=f"{long.name} .*too long.*XDG_RUNTIME_DIR"):
        RuntimeFolder.create()
    assert list(long.iterdir()) == []
