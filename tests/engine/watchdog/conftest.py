from pathlib import Path

import pytest

from tests.engine.watchdog.obstacles import Obstacles


@pytest.fixture
def obstacles(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Obstacles:
    folder = tmp_path / "obstacles"
    folder.mkdir()
    monkeypatch.setenv("OBSTACLES", str(folder))
    return Obstacles(folder)
