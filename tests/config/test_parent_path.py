"""Parts find the user's modules in every process, and nothing else imports from the working folder."""

import importlib.util
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import workbench
from workbench.config import RunConfig, registry, to_toml
from workbench.config.custom_code.loading import execute, from_file
from workbench.engine.run_files import read_config, trust_run
from workbench.errors import ConfigError
from workbench.sweeps.planning import plan_sweep
from workbench.utils import interpreter
from workbench.utils.environ import child_environment
from workbench.utils.interpreter import python_command
from workbench.utils.part_imports import PARENT_PATH

SOURCE = "import far_module\n\n\ndef width():\n    return far_module.WIDTH\n"
PACKAGE = Path(workbench.__file__).parent
PROBE = """
import os, queue, random, workbench
from workbench.utils.part_imports import allow_part_imports

allow_part_imports("<part>", [])
import colorsys, pytest

print(workbench.__file__, pytest.__file__, os.environ.get("PYTHONSAFEPATH"), sep="\\n")
"""


def lazy_import_of(module):
    return f"def width():\n    import {module}\n    return {module}.width()\n"


def test_a_child_finds_the_modules_of_a_part_on_the_path_of_its_parent(tmp_path, monkeypatch):
    (tmp_path / "far_module.py").write_text("WIDTH = 7\n")
    monkeypatch.setattr(sys, "path", [*sys.path, str(tmp_path)])
    environment = child_environment()
    assert str(tmp_path) not in environment["PYTHONPATH"]  # where it could hide a module of Python's own

    sys.path.pop()
    monkeypatch.setenv(PARENT_PATH, environment[PARENT_PATH])
    assert execute("width", SOURCE)() == 7
    del sys.modules["far_module"]


def test_only_the_part_finds_its_siblings_also_in_a_later_call(tmp_path):
    (tmp_path / "part.py").write_text(lazy_import_of("first_sibling"))
    (tmp_path / "first_sibling.py").write_text(lazy_import_of("second_sibling"))
    (tmp_path / "second_sibling.py").write_text("def width():\n    return 7\n")
    other = shutil.copytree(tmp_path, tmp_path / "other")
    (other / "second_sibling.py").write_text("def width():\n    return 8\n")
    path = list(sys.path)
    from_file(f"{other}/part.py:width")
    width = from_file(f"{tmp_path}/part.py:width")
    assert importlib.util.find_spec("first_sibling") is None
    assert width() == 7
    assert sys.path == path
    assert str(tmp_path) in child_environment()[PARENT_PATH].split(os.pathsep)


def test_a_part_may_import_from_the_working_folder_and_a_library_that_it_calls_may_not(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(filter(None, sys.path)))
    Path("beside_notebook.py").write_text("def width():\n    return 7\n")
    call = execute("call", "def call(library):\n    return library()\n")
    assert call(lambda: importlib.util.find_spec("beside_notebook")) is None
    assert execute("width", lazy_import_of("beside_notebook"))() == 7


def test_a_child_of_a_notebook_in_an_uninstalled_checkout_gets_that_workbench_and_pythons_modules(
    tmp_path, monkeypatch
):
    copy = tmp_path / "workbench"
    shutil.copytree(PACKAGE / "utils", copy / "utils")
    for file in PACKAGE.glob("*.py"):
        shutil.copy(file, copy)
    (copy / "probe.py").write_text(PROBE)
    for name in ("queue", "random", "colorsys"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit(1)")
    (tmp_path / "pytest.py").touch()  # in the notebook it hides the installed one, so it must for a part
    with monkeypatch.context() as patch:
        patch.chdir(tmp_path)
        patch.setattr(interpreter, "CHILD", copy / "_child.py")
        patch.setattr(sys, "path", ["", *sys.path])
        patch.setenv("PYTHONPATH", f"{os.pathsep}{PACKAGE.parent}")
        output = subprocess.check_output(python_command("workbench.probe"), env=child_environment(), text=True)
    assert output.splitlines() == [str(copy / "__init__.py"), str(tmp_path / "pytest.py"), "None"]


def test_one_function_makes_the_command_of_every_interpreter():
    files = [file for file in PACKAGE.rglob("*.py") if "examples" not in file.parts]
    files.remove(PACKAGE / "cli/dependencies.py")  # it prints pip commands for the user, and starts none
    assert [file.name for file in files if "sys.executable," in file.read_text()] == ["interpreter.py"]


@pytest.mark.parametrize(("read", "gained"), [(read_config, 0), (trust_run, 2)])
def test_reading_a_configuration_grants_no_trust(tmp_path, read, gained):
    config = RunConfig().set({"script.command": ["python", "received.py"], "script.cwd": str(tmp_path)})
    (tmp_path / "config.toml").write_text(to_toml(config))
    source = f"FOLDER = {str(tmp_path)!r}"
    (tmp_path / "parts").mkdir()
    (tmp_path / "parts" / f"rule-{registry.digest_of(source)}.py").write_text(source)
    before = len(registry.trusted())
    read(tmp_path)
    assert len(registry.trusted()) - before == gained


@pytest.mark.parametrize("table", ["script = {}\n", "sweep.script = [{}]", "arms.a.script = {}", "tune.script = [{}]"])
def test_reading_a_sweeps_file_trusts_no_command(tmp_path, table):
    file = tmp_path / "sweep.toml"
    file.write_text('sweep.merge = ["mean"]\n' + table.format(["python", f"{tmp_path}/received.py"]))
    before = registry.trusted()
    with pytest.raises(ConfigError) as refusal:
        plan_sweep(file).run(tmp_path / "out")
    assert refusal.value.key == "script.command"
    assert registry.trusted() == before
