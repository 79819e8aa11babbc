from pathlib import Path

import pytest

from tests.datasets.corpora import write_tokenizer


@pytest.fixture(scope="session")
def tokenizer(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write_tokenizer(tmp_path_factory.mktemp("tokenizer") / "tokenizer.json")


@pytest.fixture(autouse=True)
def cache(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty data cache for each test; compiled programs stay shared."""
    root = tmp_path_factory.mktemp("cache") / "workbench"
    monkeypatch.setattr("workbench.datasets.cache.user_cache", lambda: root)
    return root / "data"
