""".ci/find-python, in a checkout of its own and on a PATH whose uv and python3 are fakes."""

import shutil
import subprocess
import sys

import pytest

from tests.distribution import ROOT
from tests.messages import assert_mentions

pytestmark = pytest.mark.usefixtures("real_processes")

VERSION = "{}.{}".format(*sys.version_info[:2])
UV = """
case "$1 $2" in
    "python find") cat "$HOME/found" ;;
    "python install") echo Downloading; cat "$HOME/downloadable" > "$HOME/new" && cp "$HOME/new" "$HOME/found" ;;
    *) exit 2 ;;
esac
"""
"""Finds the interpreter that the file ``found`` names, and downloads that of ``downloadable``."""
PYTHON3 = """
[ -e .python-version ] && exit 127  # as pyenv's shim does if it lacks that version
case "$2" in
    venv) mkdir -p "$4/bin" && cp "$0" "$4/bin/python" ;;
    pip) echo Installing; cp "$HOME/index/uv" "$(dirname "$0")" ;;
    *) exit 2 ;;
esac
"""
"""Makes an environment, into which its pip installs the uv of the folder ``index``."""


class Machine:
    """A home folder with a checkout, and a PATH that has only the script's shell tools and the programs added."""

    def __init__(self, home):
        self.home = home
        self.checkout = home / "a checkout"
        (self.checkout / ".ci").mkdir(parents=True)
        shutil.copy(ROOT / ".ci" / "find-python", self.checkout / ".ci")
        (self.checkout / ".python-version").write_text(f"{VERSION}\n")
        (self.checkout / "requirements.lock").write_text("tornado==1.0\nuv==1.2.3\nuvloop==4.5\n")
        (home / "bin").mkdir()
        for tool in ("cat", "cp", "dirname", "grep", "mkdir"):
            (home / "bin" / tool).symlink_to(shutil.which(tool))

    def add_program(self, name, script):
        path = self.home / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(f'#!/bin/sh\necho "${{0##*/}} $*" >> "$HOME/calls"\n{script}')
        path.chmod(0o755)
        return path

    def offer_python(self, how):
        (self.home / how).write_text(f"{sys.executable}\n")

    def find_python(self, named=""):
        """Run the script as make does; return its result, and the calls of fakes that it made."""
        calls = self.home / "calls"
        calls.write_text("")
        options = {"cwd": self.checkout, "env": {"PATH": str(self.home / "bin"), "HOME": str(self.home)}, "text": True}
        result = subprocess.run(["/bin/sh", ".ci/find-python", named], capture_output=True, **options)
        return result, [line.split() for line in calls.read_text().splitlines()]


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


def assert_found(result):
    assert (result.returncode, result.stdout) == (0, f"{sys.executable}\n"), result.stderr


def assert_refused(result, cause, version=VERSION):
    assert (result.returncode, result.stdout) == (2, "")
    assert_mentions(result.stderr, cause, f"Python {version}")
    assert result.stderr.split()[-3:] == ["make", "setup", f"PYTHON=/path/to/python{version}"]


@pytest.mark.parametrize(("how", "verbs"), [("found", ["find"]), ("downloadable", ["find", "install", "find"])])
def test_uv_downloads_the_version_only_if_it_finds_none(machine, how, verbs):
    machine.add_program("bin/uv", UV)
    machine.offer_python(how)
    result, calls = machine.find_python()
    assert_found(result)
    assert [(call[2], call[-1]) for call in calls] == [(verb, VERSION) for verb in verbs]


def test_a_failed_download_ends_with_advice(machine):
    machine.add_program("bin/uv", UV)
    result, _ = machine.find_python()
    assert_refused(result, "download")


def test_without_uv_that_of_the_lock_is_installed_once(machine):
    machine.add_program("bin/python3", PYTHON3)
    machine.add_program("index/uv", UV)
    machine.offer_python("found")
    result, calls = machine.find_python()
    assert_found(result)
    assert [call[-1] for call in calls if "pip" in call] == ["uv==1.2.3"]

    result, calls = machine.find_python()
    assert_found(result)
    assert [call[0] for call in calls] == ["uv"]


@pytest.mark.parametrize("has_python3", [True, False])
def test_a_failed_install_of_uv_ends_with_advice(machine, has_python3):
    if has_python3:
        machine.add_program("bin/python3", PYTHON3)
    result, _ = machine.find_python()
    assert_refused(result, "uv")


def test_a_named_interpreter_needs_no_uv(machine):
    machine.add_program("bin/uv", UV)
    result, calls = machine.find_python(sys.executable)
    assert_found(result)
    assert calls == []


@pytest.mark.parametrize("name", ["broken", "missing"])
def test_a_named_interpreter_that_does_not_run_is_not_replaced(machine, name):
    machine.add_program("bin/uv", UV)
    machine.offer_python("found")
    machine.add_program("bin/broken", "exit 127")
    result, _ = machine.find_python(name)
    assert_refused(result, name)


@pytest.mark.parametrize("named", [sys.executable, ""], ids=["named", "found"])
def test_an_interpreter_of_another_version_is_refused(machine, named):
    machine.add_program("bin/uv", UV)
    machine.offer_python("found")
    (machine.checkout / ".python-version").write_text("3.99\n")
    result, _ = machine.find_python(named)
    assert_refused(result, sys.executable, version="3.99")
