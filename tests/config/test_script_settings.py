"""The settings of a training script, and when its command is trusted."""

import json
import pickle
import shlex

import pytest

import workbench as wb
from workbench.cli import options
from workbench.cli.main import build_parser, main
from workbench.cli.multihost import list_learner_flags
from workbench.config import ConfigError, RunConfig, ScriptConfig, from_toml, load, registry, to_toml
from workbench.config.script_trust import command_text, prepare_command
from workbench.sweeps.planning import plan_sweep

COMMAND = ["python", "my train.py", "--debug", "--data", "a@0123456789abcdef", "--", "$(x)"]


@pytest.fixture(autouse=True)
def nothing_trusted(monkeypatch, tmp_path):
    monkeypatch.setattr("workbench.config.custom_code.sources._sources", {})
    monkeypatch.chdir(tmp_path)


def is_trusted(config):
    try:
        prepare_command(config.script)
    except ConfigError as error:
        assert error.code == "untrusted" and shlex.join(config.script.command) in str(error)
        return False
    return True


def stored_config():
    return RunConfig(script=ScriptConfig(tuple(COMMAND), "/elsewhere"))


@pytest.mark.parametrize(
    "words",
    [["train"], ["syncer", "--listen", "x"], ["learner", "--connect", "x", "--learner", "0"]],
    ids=lambda w: w[0],
)
def test_the_words_after_two_dashes_are_the_command(words, tmp_path):
    arguments = build_parser(words[0]).parse_args([*words[1:], "--set", "learners=3", "--", *COMMAND])
    config = options.build_config(arguments)
    assert (config.script.command, config.script.cwd, config.learners) == (tuple(COMMAND), str(tmp_path), 3)
    assert config.data.path == "" and is_trusted(config)
    assert list_learner_flags(arguments)[-len(COMMAND) - 1 :] == ["--", *COMMAND]


def test_a_typed_working_folder_is_made_absolute(tmp_path):
    config = options.build_config(build_parser("train").parse_args(["--set", "script.cwd=below", "--", "python"]))
    assert config.script.cwd == str(tmp_path / "below") and is_trusted(config)


def test_a_script_has_longer_to_start_unless_a_limit_is_chosen():
    assert load(script=COMMAND).start_limit_s == RunConfig().set(script=COMMAND).start_limit_s == 600
    assert load(script=COMMAND, start_limit_s=5).start_limit_s == 5
    assert RunConfig(start_limit_s=5).set(script=COMMAND).start_limit_s == 5


def test_a_command_survives_toml_and_is_no_custom_part():
    config = stored_config()
    assert from_toml(to_toml(config)) == config == pickle.loads(pickle.dumps(config))
    assert registry.list_custom_names(to_toml(config)) == []
    assert "script" not in to_toml(RunConfig())


@pytest.mark.parametrize("value", ["python train.py", ["python", 3], [""], ["a\0b"], ["\udcff"], 7], ids=ascii)
def test_what_is_no_command_is_refused(value):
    with pytest.raises(ConfigError) as refusal:
        load(script=value)
    assert (refusal.value.code, refusal.value.key) == ("wrong_type", "script.command")


@pytest.mark.parametrize("text", [f"script = {json.dumps(COMMAND)}", to_toml(stored_config())], ids=["short", "stored"])
def test_a_command_from_a_file_is_not_trusted(text, tmp_path, capsys):
    (tmp_path / "c.toml").write_text(text)
    config = load(toml="c.toml")
    assert config.script.command == tuple(COMMAND) and not is_trusted(config)

    learner = ["learner", "--connect", "tcp://127.0.0.1:1", "--learner", "0"]
    for words in (["train"], ["train", "--clock", "virtual"], ["syncer", "--listen", "tcp://127.0.0.1:0"], learner):
        assert main([*words, "--config", "c.toml"]) == 2
        assert shlex.join(COMMAND) in capsys.readouterr().err
    for start in (wb.launch, wb.train_virtual, lambda config: wb.sweep({"merge": ["mean"]}, config=config)):
        with pytest.raises(ConfigError) as refusal:
            start(config)
        assert refusal.value.code == "untrusted"
    assert [path.name for path in tmp_path.iterdir()] == ["c.toml"]


@pytest.mark.parametrize("text", ['script = ["a"]\n[sweep]\nmerge = ["mean"]', '[sweep]\nscript = [["a"], ["b"]]'])
def test_a_command_from_a_sweep_file_needs_trust(text, tmp_path):
    (tmp_path / "s.toml").write_text(text)
    with pytest.raises(ConfigError) as refusal:
        wb.sweep("s.toml")
    assert refusal.value.code == "untrusted"
    assert all(is_trusted(cell.config) for cell in plan_sweep("s.toml", trust=True).cells)


def test_a_typed_command_does_not_run_in_a_stored_folder(tmp_path):
    (tmp_path / "c.toml").write_text(to_toml(stored_config()))
    (tmp_path / "s.toml").write_text('script.cwd = "/elsewhere"\n[sweep]\nmerge = ["mean"]')
    assert load(toml="c.toml", script=COMMAND).script.cwd == str(tmp_path)
    assert stored_config().set(script=COMMAND).script.cwd == str(tmp_path)
    assert plan_sweep("s.toml", script=COMMAND).cells[0].config.script.cwd == str(tmp_path)
    assert not is_trusted(stored_config())


def test_a_text_from_a_form_is_not_trusted():
    assert not is_trusted(RunConfig().set(script=json.dumps(COMMAND)))


def test_a_command_cannot_hide_a_part_of_itself_in_a_terminal():
    assert command_text(ScriptConfig(("rm", "x\r\x1b[2Kpython\u202e"))).isprintable()
