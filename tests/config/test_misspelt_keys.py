"""A misspelt key is named wherever it stands, and a value that holds ``=`` stays whole."""

import pytest

from workbench.cli.control import parse_live_settings
from workbench.cli.main import main
from workbench.config import ConfigError
from workbench.config.load import load
from workbench.config.typed_settings import parse_sets
from workbench.dashboard.components.fields import assignments
from workbench.sweeps.planning import plan_sweep

NEIGHBOURS = [
    "model.layers=1",
    "grace=fixed",
    "outer=delayed_nesterov(rate=0.25, momentum=0.5)",
    "virtual.slow=1,2",
    "inner.mesh=data=2,model=2",
    "data.text_field=body",
    "data.eos_token='a'",
    "data.path=.",
    "lr=0.1",
]


@pytest.mark.parametrize("separator", [" ", ",", ", ", ";", "\n"])
@pytest.mark.parametrize("neighbour", NEIGHBOURS)
@pytest.mark.parametrize("read", [lambda text: load(sets=[text]), assignments], ids=["set", "page"])
def test_misspelt_key_is_named_at_every_position(read, neighbour, separator):
    for position in range(3):
        settings = [neighbour, "rounds=5"]
        settings.insert(position, "qourum='2'")
        with pytest.raises(ConfigError) as refusal:
            read(separator.join(settings))
        assert (refusal.value.code, refusal.value.key) == ("unknown_key", "qourum")


@pytest.mark.parametrize(
    "words",
    [
        ["train", "--set", "model.layers=1 qourum=2"],
        ["what-if", "run", "--set", "grace=none,qourum=2"],
        ["resume", "run", "--set", "grace=none qourum=2"],
        ["simulate", "--set", "chips=1024 qourum=2"],
    ],
    ids=lambda words: words[0],
)
def test_verbs_name_the_misspelt_key(words, capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert main(words) == 2
    error = capsys.readouterr().err
    assert "qourum" in error and "qourum=2" not in error


def test_control_takes_several_settings_in_one_word():
    assert parse_live_settings(["grace=none, quorum=2"]) == {"grace": "none", "quorum": 2}
    with pytest.raises(ConfigError, match="'qourum'"):
        parse_live_settings(["grace=none qourum=2"])


@pytest.mark.parametrize(
    ("text", "key"),
    [
        ("rounds = 5\nqourum = 2\n[sweep]\nperiod = [12]", "qourum"),
        ("[sweep]\nperiod = [12]\nqourum = [1, 2]", "qourum"),
        ("[model]\nlayers = 1\nwidht = 2\n[sweep]\nperiod = [12]", "model.widht"),
    ],
)
def test_files_name_the_misspelt_key(text, key, tmp_path):
    sweep_file = tmp_path / "sweep.toml"
    config_file = tmp_path / "config.toml"
    sweep_file.write_text(text)
    config_file.write_text(text.replace("[sweep]\nperiod = [12]", ""))
    for read in (lambda: plan_sweep(sweep_file), lambda: load(toml=config_file)):
        with pytest.raises(ConfigError) as refusal:
            read()
        assert (refusal.value.code, refusal.value.key) == ("unknown_key", key)


def test_values_with_an_equals_sign_stay_whole(tmp_path):
    corpus = tmp_path / "lang=en,year=2020 model=a"
    corpus.mkdir()
    text = f"inner.mesh=data=2,model=2 data.path={corpus} data.validation=split=val,zz=1* quorum=2 model=moe"
    assert parse_sets([text, "rounds=7 # was n=3"]) == {
        "inner.mesh": "data=2,model=2",
        "data.path": str(corpus),
        "data.validation": "split=val,zz=1*",
        "quorum": 2,
        "model.kind": "moe",
        "rounds": 7,
    }
