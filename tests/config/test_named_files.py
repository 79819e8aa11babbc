"""Code that a file of settings names is executed only if the user trusts it."""

from functools import partial

import pytest

import workbench as wb
from workbench.cli.main import main
from workbench.config import ConfigError, load
from workbench.config.given_keys import given_keys
from workbench.sweeps.planning import plan_sweep
from workbench.sweeps.spec import read_sweep

BROKEN = 'merge = "broken.py:mine"'


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "rule.py").write_text("def mine(v, w, state):\n    return w @ v\n")
    (tmp_path / "broken.py").write_text("open('executed', 'w').close()\nraise RuntimeError('executed')\n")
    return tmp_path / "settings.toml"


@pytest.mark.parametrize(
    ("read", "text"),
    [
        (partial(load, None), BROKEN),
        (partial(load, None), '[model]\ncustom = "broken.py:mine"'),
        (wb.train_virtual, BROKEN),
        (wb.launch, BROKEN),
        (lambda file, trust: plan_sweep({"quorum": [1, 2]}, config=file, trust=trust), BROKEN),
        (plan_sweep, '[sweep]\nmerge = ["rda", "broken.py:mine"]'),
        (plan_sweep, f"{BROKEN}\n[sweep]\nquorum = [1, 2]"),
        (plan_sweep, f"[arms.A]\n{BROKEN}"),
    ],
)
def test_code_of_a_file_is_executed_only_with_trust(read, text, file):
    file.write_text(text)
    with pytest.raises(ConfigError) as refusal:
        read(file, trust=False)
    assert refusal.value.code == "untrusted"
    assert not file.with_name("executed").exists()

    with pytest.raises(ConfigError, match="RuntimeError: executed"):
        read(file, trust=True)


@pytest.mark.parametrize("words", [["train", "--config"], ["bench", "--config"], ["sweep"]])
def test_a_command_executes_it_only_with_its_flag(words, file):
    axes = "\n[sweep]\nquorum = [1, 2]" if words == ["sweep"] else ""
    file.write_text(BROKEN + axes)
    for flags in ([], ["--trust"]):
        assert main([*words, str(file), *flags]) == 2
        assert file.with_name("executed").exists() == bool(flags)


@pytest.mark.parametrize("text", ["script = %\n[sweep]\nquorum = [1, 2]", "[sweep]\nscript.command = [%]"])
def test_a_command_is_never_read_as_code(text, file):
    file.write_text(text.replace("%", '"broken.py:mine"'))
    for read in (partial(load, None), plan_sweep):
        with pytest.raises(ConfigError):
            read(file)
    assert not file.with_name("executed").exists()


def test_typed_code_needs_no_trust(file):
    file.write_text('merge = "rule.py:mine"')
    trusted = load(toml=file, trust=True)
    assert trusted.merge == load(sets=["merge=rule.py:mine"]).merge
    assert given_keys(trusted) == {"merge"}


@pytest.mark.parametrize(
    ("text", "has_command"),
    [
        ("[sweep]\nquorum = [1, 2]", False),
        ('script = ["python"]\n[sweep]\nquorum = [1, 2]', True),
        ('[sweep]\nscript = [["python"], ["sh"]]', True),
        ('[arms.A]\nscript = ["python"]', True),
    ],
)
def test_a_sweep_tells_whether_trust_would_cover_a_command(text, has_command, file):
    file.write_text(text)
    assert read_sweep(file).has_command == has_command
