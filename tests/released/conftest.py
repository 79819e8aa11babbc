import tarfile
from pathlib import Path

import pytest

from tests.released.samples import path_with_this_python
from tests.released.surface import HERE
from workbench.config.script_folder import MOVED_VARIABLE


@pytest.fixture(scope="session")
def runs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Folder of the runs that the released code stored."""
    folder = tmp_path_factory.mktemp("released")
    with tarfile.open(HERE / "runs.tar.xz") as archive:
        archive.extractall(folder, filter="data")
    return folder


@pytest.fixture
def among_runs(runs: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Work in that folder: the runs name their text by a relative path."""
    monkeypatch.chdir(runs)
    return runs


@pytest.fixture
def among_its_runs(commit, tmp_path_factory, monkeypatch):
    """Work in the folder of the runs of a frozen release, which the parameter ``commit`` names."""
    folder = tmp_path_factory.getbasetemp() / commit
    if not folder.exists():
        with tarfile.open(HERE / commit / "runs.tar.xz") as archive:
            archive.extractall(folder, filter="data")
    monkeypatch.chdir(folder)
    monkeypatch.setenv(MOVED_VARIABLE, str(folder))
    monkeypatch.setenv("PATH", path_with_this_python())
