"""A file of settings says which code it executes, before it does so."""

import pytest

from workbench.config import ConfigError, load
from workbench.config.given_keys import given_keys
from workbench.sweeps.planning import plan_sweep


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "rule.py").write_text("def mine(v, w, state):\n    return w @ v\n")
    (tmp_path / "broken.py").write_text("raise RuntimeError('executed')\n")
    return tmp_path / "settings.toml"


@pytest.mark.parametrize(
    ("read", "text"),
    [
        (lambda file: load(toml=file), 'merge = "broken.py:mine"'),
        (lambda file: load(toml=file), '[model]\ncustom = "broken.py:mine"'),
        (plan_sweep, '[sweep]\nmerge = ["rda", "broken.py:mine"]'),
        (plan_sweep, 'merge = "broken.py:mine"\n[sweep]\nquorum = [1, 2]'),
        (plan_sweep, '[arms.A]\nmerge = "broken.py:mine"'),
    ],
)
def test_code_is_named_before_it_is_executed(read, text, file, caplog):
    file.write_text(text)
    with pytest.raises(ConfigError, match="RuntimeError: executed"):
        read(file)
    assert [record.args for record in caplog.records] == [(file, "'broken.py:mine'")]


def test_a_file_is_announced_once_and_typed_code_never(file, caplog):
    file.write_text('merge = "rule.py:mine"')
    assert load(toml=file).merge == load(sets=["merge=rule.py:mine"]).merge
    assert given_keys(load(toml=file)) == {"merge"}
    assert len(caplog.records) == 1
