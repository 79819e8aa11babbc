import json
import math
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from packaging.requirements import Requirement

from tests.distribution import JAX_FAMILY, ROOT, requirements
from workbench.cli import dependencies, doctor, trial_step
from workbench.cli.doctor import CHECKS, Diagnostic
from workbench.cli.main import explain_error, main
from workbench.config import load

pytestmark = pytest.mark.usefixtures("real_processes")  # the doctor makes its trial step in another interpreter


@pytest.fixture
def few_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave out the checks that start JAX's devices."""
    monkeypatch.setattr(doctor, "try_training_step", lambda: [Diagnostic("training step", "left out")])


def broken(folder: Path) -> Iterator[Diagnostic]:
    raise RuntimeError("driver is gone\nand a stack of calls")


def test_doctor_shows_this_machine(few_checks: None, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["doctor", "--out", str(tmp_path / "not" / "yet")]) == 0
    out = capsys.readouterr().out
    names = ["python", "jaxlib", "icechunk", "cores", "memory", "disk", "write speed", "xla_flags", "cpu_features"]
    assert [name for name in names if name not in out] == []
    assert str(tmp_path) in "".join(out.split())
    assert list(tmp_path.iterdir()) == []


def test_a_check_that_raises_is_reported_and_the_others_go_on(
    few_checks: None, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(CHECKS, "memory", broken)
    assert main(["doctor", "--json"]) == 1
    report = json.loads(capsys.readouterr().out)
    by_name = {entry["name"]: entry for entry in report["checks"]}
    assert report["ok"] is False
    assert by_name["memory"]["note"] == "RuntimeError: driver is gone"
    assert by_name["disk"]["broken"] is False


def pretend_versions(monkeypatch, versions):
    """Let packages have other versions; None stands for a missing one."""
    installed_version = dependencies.installed_version
    monkeypatch.setattr(dependencies, "installed_version", lambda name: versions.get(name, installed_version(name)))


def checks_of(capsys):
    return {check["name"]: check for check in json.loads(capsys.readouterr().out)["checks"]}


def installs(command):
    """Return the requirements that a command installs, by name."""
    return {requirement.name: requirement for requirement in map(Requirement, re.findall(r"'(\S+>=\S+)'", command))}


def shadow_package(name, text, folder, monkeypatch):
    """Let new processes import this text in place of a package."""
    (folder / f"{name}.py").write_text(text)
    monkeypatch.setenv("PYTHONPATH", str(folder), prepend=os.pathsep)


@pytest.mark.parametrize("name", ["zarr", "safetensors"])
def test_a_missing_package_is_named_with_what_to_type(name, few_checks, monkeypatch, capsys):
    pretend_versions(monkeypatch, {name: None})
    assert main(["doctor", "--json"]) == 1
    check = checks_of(capsys)[name]
    assert check["broken"]
    assert installs(check["type_this"]) == {name: requirements()[name]}


def test_an_untested_jax_that_trains_is_a_warning_and_its_companions_move_with_it(few_checks, monkeypatch, capsys):
    pretend_versions(monkeypatch, {"jax": "99.0"})
    assert main(["doctor", "--json"]) == 0
    assert installs(checks_of(capsys)["jax"]["type_this"]) == {name: requirements()[name] for name in JAX_FAMILY}


def test_an_installed_plugin_moves_with_jax(monkeypatch):
    pretend_versions(monkeypatch, {"jaxlib": "0.4.0", "jax-cuda13-plugin": "0.4.0"})
    assert installs(dependencies.build_repair_command())["jax"].extras == {"cuda13"}


def test_a_command_that_mends_several_problems_is_printed_once(few_checks, monkeypatch, capsys):
    pretend_versions(monkeypatch, {"jax": "99.0", "jaxlib": "99.0"})
    main(["doctor"])
    assert capsys.readouterr().out.count(dependencies.build_repair_command()) == 1


def test_a_failed_step_gives_its_cause_a_command_and_exit_code_1(tmp_path, monkeypatch, capsys):
    shadow_package("flax", "import os; os.abort()", tmp_path, monkeypatch)
    monkeypatch.chdir(tmp_path)  # for a core dump
    pretend_versions(monkeypatch, {"jax": "99.0"})
    assert main(["doctor", "--selftest", "--preset", "tiny-4", "--json"]) == 1
    step = checks_of(capsys)["training step"]
    assert step["broken"] and "SIGABRT" in step["note"]
    assert tuple(installs(step["type_this"])) == JAX_FAMILY


def test_a_failure_within_the_ranges_installs_everything_anew(tmp_path, monkeypatch):
    shadow_package("numpy", "raise ImportError('a truncated file')", tmp_path, monkeypatch)
    command = trial_step.try_training_step()[-1].type_this
    assert "--force-reinstall" in command
    assert list(installs(command).values()) == list(requirements().values())


def test_a_doctor_that_cannot_be_imported_still_prints_a_command(tmp_path, monkeypatch):
    shadow_package("rich", "raise ImportError('a truncated file')", tmp_path, monkeypatch)
    process = subprocess.run([sys.executable, "-m", "workbench", "doctor"], capture_output=True, text=True)
    assert process.returncode == 1
    assert "rich" in installs(process.stderr)


def test_verbs_point_to_the_doctor_if_a_library_does_not_load(tmp_path, monkeypatch):
    words = ("replay", ROOT / "data" / "demo-tape")
    shadow_package("flax", "raise ImportError('no _registry')", tmp_path, monkeypatch)
    process = subprocess.run([sys.executable, "-m", "workbench", *words], cwd=tmp_path, capture_output=True, text=True)
    assert process.returncode == 3
    assert "workbench doctor" in process.stderr and "Traceback" not in process.stderr


def test_an_unexpected_error_points_to_the_doctor_only_beside_an_untested_version(monkeypatch):
    assert "workbench doctor" not in explain_error(AttributeError("no config"))[0]
    pretend_versions(monkeypatch, {"jax": "99.0"})
    assert "workbench doctor" in explain_error(AttributeError("no config"))[0]


def test_little_space_is_a_warning_only(
    few_checks: None, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(doctor.shutil, "disk_usage", lambda path: SimpleNamespace(free=10**6))
    assert main(["doctor"]) == 0
    out = capsys.readouterr().out
    assert "warning: disk: little space" in out
    assert "--out FOLDER" in out


def test_a_folder_without_hard_links_is_broken(few_checks, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(os, "link", Mock(side_effect=PermissionError))
    assert main(["doctor", "--out", str(tmp_path), "--json"]) == 1
    assert "--out" in checks_of(capsys)["hard links"]["type_this"]
    assert list(tmp_path.iterdir()) == []


def test_uncompiled_packages_are_noticed(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    origin = tmp_path / "jax" / "__init__.py"
    monkeypatch.setattr(doctor.importlib.util, "find_spec", lambda name: SimpleNamespace(origin=str(origin)))
    [finding] = doctor.check_bytecode(Path())
    assert finding.value == "missing"
    assert finding.type_this.endswith(str(tmp_path))


def test_the_compiler_says_what_a_learner_needs() -> None:
    config = load("tiny-4").set({"model.layers": 1, "model.width": 16, "model.mlp": 32})
    assert 0.0001 < float(doctor.diagnose_step_memory(config).value.partition(" GB")[0]) < 0.1


def test_the_step_lowers_the_loss_of_an_untrained_model(tmp_path, monkeypatch):
    shadow_package("sitecustomize", "print('a line without an end', end='')", tmp_path, monkeypatch)
    devices, finding = trial_step.try_training_step()
    assert "platform cpu" in devices.value
    before, after = map(float, re.findall(r"\d+\.\d+", finding.value))
    assert not finding.broken
    assert after < before == pytest.approx(math.log(256), rel=0.15)
