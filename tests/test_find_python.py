import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.messages import assert_mentions

pytestmark = pytest.mark.usefixtures("real_processes")

SCRIPT = Path(__file__).parent.parent / ".ci" / "find-python"
VERSION = "{}.{}".format(*sys.version_info[:2])


def find(folder: Path, path: str, named: str = "", version: str = "") -> subprocess.CompletedProcess[str]:
    environment = {"PATH": path, "HOME": str(folder)}
    return subprocess.run(["/bin/sh", SCRIPT, named, version], env=environment, capture_output=True, text=True)


def command(path: Path, text: str) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n", encoding="utf-8")
    path.chmod(0o755)
    return path


def test_a_shim_that_does_not_run_is_passed_over(tmp_path: Path) -> None:
    for version in ("3.14", "3.13", "3.12", "3.11"):
        command(tmp_path / "shims" / f"python{version}", "echo not for you >&2; exit 127")
    real = command(tmp_path / "real" / f"python{VERSION}", f'exec "{sys.executable}" "$@"')
    result = find(tmp_path, f"{tmp_path / 'shims'}{os.pathsep}{tmp_path / 'real'}")
    assert (result.returncode, result.stdout.strip()) == (0, str(real))


def test_an_interpreter_in_pyenvs_own_folder_counts(tmp_path: Path) -> None:
    real = command(tmp_path / f".pyenv/versions/{VERSION}.0/bin/python", f'exec "{sys.executable}" "$@"')
    result = find(tmp_path, str(tmp_path))
    assert result.returncode == 0
    # A machine's own Python in these folders may be newer, and then goes first.
    assert result.stdout.strip() == str(real) or result.stdout.startswith(("/usr/local/bin/", "/opt/homebrew/bin/"))


def test_only_the_version_asked_for_is_taken(tmp_path):
    real = command(tmp_path / "python3", f'exec "{sys.executable}" "$@"')
    assert find(tmp_path, str(tmp_path), version=VERSION).stdout.strip() == str(real)
    assert find(tmp_path, str(tmp_path), version="3.99").returncode == 2


def test_a_named_one_is_taken_or_refused(tmp_path: Path) -> None:
    assert find(tmp_path, "/bin", sys.executable).stdout.strip() == sys.executable
    refused = find(tmp_path, "/bin", str(command(tmp_path / "python3.9", "exit 1")))
    assert refused.returncode == 2
    assert_mentions(refused.stderr, "python3.9 ", "3.11 to 3.14")
