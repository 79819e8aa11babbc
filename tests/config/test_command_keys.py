"""A configuration has a placeholder for each key of its command. All keys are made up."""

import argparse
import json
import os
import shlex
from copy import replace
from unittest.mock import patch

import pytest

import workbench as wb
from tests.utils.test_keys import FORMS, KEY, ORDINARY, nested
from workbench.cli.multihost import list_learner_flags
from workbench.config import ScriptConfig, from_toml, load, to_toml
from workbench.config.placeholders import key_variables
from workbench.config.script_trust import admit_command
from workbench.engine.remote.script_comparison import ScriptFacts, script_differences
from workbench.sweeps.recording import UserFiles, recording
from workbench.sweeps.spec import SweepSpec, spec_toml
from workbench.tape.validity import changed_inputs
from workbench.utils.environ import child_environment
from workbench.utils.keys.command_keys import fill_keys, hand_over_keys, replace_keys

WORDS = ["python", "train.py", "--pwd", KEY]


@pytest.fixture(autouse=True)
def environment():
    with patch.dict(os.environ), patch.dict("workbench.utils.environ._for_children"):
        yield


def test_a_key_of_any_form_is_replaced_once_and_comes_back():
    commands = [shlex.split(form.replace("%", KEY)) for form in FORMS]
    commands += [["--pwd", KEY, f"-p{KEY}"], ["--pwd", f"{KEY} it's $HOME {{0}} \\1"]]
    for words in (nested(command, depth) for command in commands for depth in (0, 1, 2)):
        replaced = replace_keys(words)
        assert KEY not in str(replaced)
        assert replace_keys(replaced) == replaced
        hand_over_keys(replaced)
        assert list(map(fill_keys, replaced)) == words
    assert KEY in child_environment().values() and KEY not in str(dict(os.environ))


def test_ordinary_arguments_stay():
    for line in (*ORDINARY, "--credentials lab/creds2.json --token=a/{steps} --pwd …"):
        assert list(replace_keys(shlex.split(line))) == shlex.split(line)


def test_every_entry_gives_one_command(tmp_path):
    (tmp_path / "settings.toml").write_text(f"script = {json.dumps(WORDS)}")
    typed = load(script=WORDS)
    configs = [
        load(toml=tmp_path / "settings.toml"),
        load(sets=[f"script.command={json.dumps(WORDS)}"]),
        wb.RunConfig(script=ScriptConfig(tuple(WORDS))),
        replace(typed, script=replace(typed.script, command=tuple(WORDS))),
        from_toml(to_toml(typed)),
    ]
    assert {config.script.command for config in configs} == {typed.script.command}
    assert KEY not in to_toml(typed) and KEY not in os.environ.values()  # until the command may be executed
    assert load(script=[*WORDS[:-1], "hunter-23"]) != typed


def test_the_variable_of_a_key_is_named_when_it_is_missing(monkeypatch):
    monkeypatch.setenv("LAB_PASSWORD", KEY)
    script = load(script=["python", "train.py", "-p", KEY]).script
    assert script.command[-1] == "{key:LAB_PASSWORD}"

    with recording(UserFiles(key_variables=key_variables(script))) as inputs:
        pass
    monkeypatch.setenv("LAB_PASSWORD", "hunter-23")
    assert "$LAB_PASSWORD" in changed_inputs(inputs)

    monkeypatch.delenv("LAB_PASSWORD")
    with pytest.raises(wb.ConfigError, match="LAB_PASSWORD") as refusal:
        admit_command(script, trust=True)
    assert refusal.value.code == "missing_key"


def test_the_file_of_a_study_and_the_line_of_a_learner_have_no_key():
    spec = SweepSpec({"script.command": [WORDS, ["python"]]}, fixed={"script": WORDS})
    assert spec_toml(spec).count(replace_keys(WORDS)[-1]) == 2

    flags = dict.fromkeys(["preset", "method", "model", "config", "seed", "mesh", "data", "tokenizer", "keys"])
    arguments = argparse.Namespace(**flags, sets=[f"script.command={json.dumps(WORDS)}"], until=[], command=WORDS)
    assert str(list_learner_flags(arguments)).count(replace_keys(WORDS)[-1]) == 2


def test_a_standalone_learner_may_have_its_own_key():
    learner = ScriptFacts([*WORDS[:-1], "{key:LAB_PASSWORD}"], modules={})
    for command in (WORDS, list(replace_keys(WORDS))):
        assert script_differences(ScriptFacts(command, modules={}), learner) == {}
