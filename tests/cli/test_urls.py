"""Every path argument honours a URL or refuses it: none becomes a local folder named after the scheme."""

from pathlib import Path

import pytest

import workbench as wb
from workbench.cli.main import VERBS, build_parser, main
from workbench.config import ConfigError, load
from workbench.utils.paths import scheme_of

# No store has this scheme, so nothing is contacted even where URLs are honoured.
URL = "hdfs://user:hunter2@cluster/run"
DEMO = str(Path(__file__).parents[2] / "data" / "demo-tape")


@pytest.fixture(autouse=True)
def nothing_is_written(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    yield
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("verb", VERBS)
def test_every_argument_of_type_path_refuses_a_url(verb):
    parser = build_parser(verb)
    for action in parser._actions:
        if action.type is Path:
            with pytest.raises(Exception, match="is a URL"):
                parser._get_value(action, URL)


@pytest.mark.parametrize(
    "words",
    [
        ["train", "--out", URL],
        ["train", "--data", URL],
        ["train", "--model", URL],
        ["train", "--tokenizer", URL],
        ["train", "--set", f"data.path={URL}"],
        ["train", "--set", f"model.pretrained={URL}"],
        ["train", "--set", f"merge={URL}.py:rule"],
        ["export", DEMO, "--format", "csv", "--out", URL],
        ["share", DEMO, "--out", f"{URL}.html"],
        ["replay", DEMO, "--out", URL],
        ["inspect", URL],
        ["resume", URL],
    ],
    ids=" ".join,
)
def test_a_verb_refuses_in_one_line_that_repeats_no_credential(words, capsys):
    assert main(words) == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert "URL" in line and "hunter2" not in line


CALLS = {
    "launch": lambda url: wb.launch(out=url),
    "attach": wb.attach,
    "resume": wb.resume,
    "open_tape": wb.open_tape,
    "config file": lambda url: load(None, url),
    "faults": lambda url: wb.launch(faults=url),
    "export": lambda url: wb.export(DEMO, "csv", url),
    "load_weights": wb.load_weights,
    "evaluate": wb.evaluate,
    "what_if": lambda url: wb.what_if(DEMO, merge="mean", out=url),
    "sweep": lambda url: wb.sweep({"merge": ["mean", "rda"]}, out=url),
    "import_logs": lambda url: wb.import_logs([url], None, "run"),
    "read_failures": wb.read_failures,
}


@pytest.mark.parametrize("kind", [str, Path])
@pytest.mark.parametrize("name", CALLS)
def test_a_function_refuses_a_url_as_text_and_as_path(name, kind):
    with pytest.raises(ConfigError, match="URL"):
        CALLS[name](kind(URL))


@pytest.mark.parametrize("path", ["runs/first", "/data/s3://x", "./s3:/bucket", "hf:owner/name", "12:00/run", "C:/x"])
def test_a_local_path_is_no_url(path):
    assert scheme_of(path) == ""
