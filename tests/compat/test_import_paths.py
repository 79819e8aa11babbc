"""Import paths of earlier releases lead to today's objects, and the project itself uses none of them."""

import importlib
import inspect
import pickle
import re
import subprocess
import sys
from pathlib import Path

import pytest
from workbench.config.capture import source_of

import workbench as wb
from workbench import Model, merge_rule
from workbench._compat.released_paths import MOVED_MODULES, RENAMED_NAMES

ROOT = Path(__file__).parents[2]


def defined_names(module):
    return [
        name
        for name, value in vars(module).items()
        if name != "__annotate__" and getattr(value, "__module__", "") == module.__name__
    ]


def test_a_moved_module_gives_the_objects_of_its_successor():
    for old_path, new_path in MOVED_MODULES.items():
        old, new = (importlib.import_module(f"workbench.{path}") for path in (old_path, new_path))
        assert [name for name in defined_names(new) if getattr(old, name) is not getattr(new, name)] == []


def test_a_renamed_object_answers_to_its_old_name():
    for path, names in RENAMED_NAMES.items():
        module = importlib.import_module(f"workbench.{path}")
        for old_name, new_path in names.items():
            home, _, new_name = new_path.rpartition(".")
            assert getattr(module, old_name) is vars(importlib.import_module(f"workbench.{home or path}"))[new_name]


@pytest.mark.usefixtures("real_processes")
def test_every_form_of_import_works_in_a_new_process():
    program = """
import workbench as wb
from workbench.protocol.syncer import SyncerMachine
from workbench.fleet import faults
from workbench.fleet.strikes import *
import workbench.simulate.training_run
assert Strikes.__name__ == "FaultInjector" and faults.Fault.__module__ == "workbench.faults.kinds"
assert workbench.simulate.training_run.train_virtual is wb.train_virtual
assert callable(wb.simulate)
"""
    assert subprocess.run([sys.executable, "-W", "error", "-c", program]).returncode == 0


def test_simulate_stays_a_function_after_its_old_package_is_imported():
    package = importlib.import_module("workbench.simulate")
    assert inspect.signature(package) == inspect.signature(wb._load("simulate"))


def test_a_pickle_that_names_an_old_module_loads():
    assert pickle.loads(b"cworkbench.cluster.hardware\nCluster\n.") is wb.Cluster


@pytest.mark.parametrize("path", ["workbench.fleet.missing", "workbench.missing"])
def test_a_module_that_never_existed_is_not_found(path):
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module(path)


def test_the_project_imports_no_old_path():
    gone = [path for path in MOVED_MODULES if not Path(ROOT, "workbench", *path.split("."), "__init__.py").exists()]
    old_import = re.compile(rf"(?:from|import) workbench\.({'|'.join(map(re.escape, gone))})\b")
    patterns = ("workbench/**/*.py", "apps/*.py", "docs/**/*.py", "notebooks/*.ipynb")
    paths = [path for pattern in patterns for path in ROOT.glob(pattern)]
    assert [path for path in paths if old_import.search(path.read_text(encoding="utf-8"))] == []


def test_stored_code_imports_public_paths():
    @merge_rule
    def rule(v, w, state):
        return Model

    imports = [line for line in source_of(rule).splitlines() if line.startswith("from workbench")]
    assert imports == ["from workbench import Model as Model", "from workbench import merge_rule as merge_rule"]
