"""The verbs of runs by hand: what is refused before anything is started, and the command lines that are printed."""

import argparse
import json
import socket
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.messages import assert_mentions
from workbench.cli import control, multihost
from workbench.cli.main import main
from workbench.cli.options import Parser
from workbench.config import RunConfig, load
from workbench.engine.remote.auth import (
    client_keys,
    joining_line,
    make_key_folder,
    new_listening,
    reachable,
    server_keys,
)


def parsed(*words: str) -> argparse.Namespace:
    parser = Parser()
    multihost.add_syncer(parser)
    return parser.parse_args(["--listen", "tcp://127.0.0.1:0", *words])


def test_keys_are_made_and_reported_where_they_go(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    folder = tmp_path / "keys"
    assert main(["keys", str(folder), "--learners", "2"]) == 0
    assert "learner-M.key" in capsys.readouterr().out
    assert len(server_keys(folder).clients) == 2
    assert main(["keys", str(folder), "--learners", "3", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["made"] == ["learner-2"]


@pytest.mark.parametrize(
    ("words", "line"),
    [
        (["--listen", "tcp://0.0.0.0:5555"], "without keys"),
        (["--listen", "5555"], "expected tcp://HOST:PORT"),
        (["--listen", "tcp://127.0.0.1:0", "--set", "quorum=9"], "quorum = 9"),
    ],
)
def test_a_refused_syncer_leaves_no_files(
    words: list[str], line: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["syncer", *words, "--out", str(tmp_path / "run")]) == 2
    assert line in capsys.readouterr().err and not (tmp_path / "run").exists()


def free_port_pair() -> int:
    """Return the first of two free ports, below those that the kernel gives to other tests' connections."""
    for port in range(20_000, 30_000, 2):
        with (
            suppress(OSError),
            socket.create_server(("127.0.0.1", port)),
            socket.create_server(("127.0.0.1", port + 1)),
        ):
            return port
    raise AssertionError("no two free ports")


@pytest.mark.usefixtures("real_processes")
@pytest.mark.parametrize("offset", [0, 1])
def test_a_port_in_use_is_named(offset: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    port = free_port_pair()
    with socket.create_server(("127.0.0.1", port + offset)):
        code = main(["syncer", "--listen", f"tcp://127.0.0.1:{port}", "--out", str(tmp_path / "run")])
        assert code == 2
        error = capsys.readouterr().err
        assert f"tcp://127.0.0.1:{port + offset}" in error and "already in use" in error and error.count("\n") == 1
        assert not (tmp_path / "run").exists()


OF_MANY = ["--connect", "tcp://127.0.0.1:9", "--learner", "0", "--coordinator"]
"""Words of a learner over several hosts, before the address of the first."""


@pytest.mark.parametrize(
    ("words", "line"),
    [
        (["--connect", "tcp://127.0.0.1:0", "--learner", "0"], "--connect tcp://127.0.0.1:0: port 0"),
        (["--connect", "far", "--learner", "0"], "expected tcp://HOST:PORT"),
        (["--connect", "tcp://127.0.0.1:9", "--learner", "-4"], "allowed: 0 to 3"),
        (["--connect", "tcp://127.0.0.1:9", "--learner", "4096"], "allowed: 0 to 3"),
        (["--connect", "tcp://10.0.0.7:9", "--learner", "0"], "give --keys FOLDER"),
        (["--connect", "tcp://127.0.0.1:9", "--learner", "0", "--patience", "-1"], "--patience -1"),
        (["--connect", "tcp://127.0.0.1:9", "--learner", "0", "--keys", "none"], "workbench keys none --learners N"),
        (["--learner", "0"], "--connect"),
        ([*OF_MANY, "tcp://127.0.0.1:9", "--host", "2/2"], "--host 2/2: allowed: 0/2 and 1/2"),
        ([*OF_MANY, "tcp://127.0.0.1:9"], "--host (nothing): allowed: 0/2 and 1/2"),
        ([*OF_MANY[:-1], "--host", "0/2"], "--coordinator tcp://HOST:PORT"),
        ([*OF_MANY, "tcp://10.0.0.7:9", "--host", "0/2"], "give --keys FOLDER"),
        ([*OF_MANY, "tcp://127.0.0.1:9", "--host", "0/2"], "type --mesh data=2 on each"),
        (
            [*OF_MANY, "tcp://127.0.0.1:9", "--host", "0/4", "--mesh", "data=2,model=2"],
            "type --mesh data=4,model=2 on each",
        ),
    ],
)
def test_invalid_learner_arguments_exit_with_2_and_one_line(
    words: list[str], line: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["learner", *words]) == 2
    error = capsys.readouterr().err
    assert line in error and error.count("\n") == 1


def test_a_learner_needs_its_own_key_alone(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    make_key_folder(tmp_path / "keys", 1)
    words = ["learner", "--connect", "tcp://10.0.0.7:9", "--keys", str(tmp_path / "keys"), "--learner"]
    parser = Parser()
    multihost.add_learner(parser)
    multihost.check_learner(parser.parse_args([*words[1:], "0"]), RunConfig())
    assert client_keys(tmp_path / "keys", 0).own.public in server_keys(tmp_path / "keys").clients
    assert main([*words, "1"]) == 2
    assert "learner-1.key" in capsys.readouterr().err


@pytest.mark.usefixtures("real_processes")
def test_without_a_syncer_the_first_line_comes_soon_and_the_exit_at_the_limit(tmp_path: Path) -> None:
    words = ["learner", "--connect", "tcp://127.0.0.1:9", "--learner", "0", "--set", "connect_limit_s=4", "--json"]
    with subprocess.Popen(
        [sys.executable, "-m", "workbench", *words],
        cwd=tmp_path,
        stderr=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stderr is not None and process.stdout is not None
        began = time.monotonic()
        first = process.stderr.readline()
        print(f"first line after {time.monotonic() - began:.1f} s")
        last = process.stderr.readlines()[-1]
        assert process.wait(40.0) == 3
        report = json.loads(process.stdout.read())
    assert_mentions(first, "L0 waits", "tcp://127.0.0.1:9, 0 s", "nothing answers")
    assert_mentions(last, "no syncer", "tcp://127.0.0.1:9", "connect_limit_s = 4 ")
    assert (report["learner"], report["code"], report["step"]) == (0, 3, 0)


def test_the_command_line_of_a_learner_repeats_what_the_run_was_given() -> None:
    words = ["--preset", "tiny-4", "--seed", "3", "--set", "quorum=2", "--set", "lead=none", "--keys", "my keys"]
    listening = new_listening("tcp://10.0.0.1:0", None, multihost.list_learner_flags(parsed(*words)))
    line = joining_line(listening, "tcp://10.0.0.1:5000", 2)
    assert line == (
        "workbench learner --connect tcp://10.0.0.1:5000 --learner 2 --preset tiny-4 --seed 3 --keys 'my keys' "
        "--set quorum=2 --set lead=none"
    )


@pytest.mark.parametrize("host", ["0.0.0.0", "*", "[::]"])
def test_a_wildcard_address_is_printed_as_the_host_name(host: str) -> None:
    assert reachable(f"tcp://{host}:5000") == f"tcp://{socket.gethostname()}:5000"


@pytest.mark.parametrize("method", ["sparseloco", "muloco", "demo", "noloco"])
def test_a_method_keeps_its_own_codec_across_machines(method: str) -> None:
    across = parsed("--method", method)
    config = load("tiny-4").set(method=method)
    across.listen = "tcp://10.0.0.1:5000"
    assert multihost.with_codec(config, across)[0] == config


@pytest.mark.parametrize("mirror", [None, {"url": "s3://bucket/run"}])
def test_an_added_learner_connects_as_the_others_do(mirror: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    address = "tcp://127.0.0.1:5000"
    monkeypatch.setattr("workbench.engine.remote.auth.read_listening", lambda path: new_listening(address, None))
    run = SimpleNamespace(path=None, status=lambda: {"address": address, "mirror": mirror})
    (line,) = control.describe_added_learners(run, [4])["start"]
    assert line.split()[2:] == ["--connect", mirror["url"] if mirror else address, "--learner", "4"]


def test_the_codec_follows_the_network_unless_somebody_chose_one(tmp_path: Path) -> None:
    here = parsed()
    across = parsed()
    across.listen = "tcp://10.0.0.1:5000"
    config, note = multihost.with_codec(load("tiny-4"), here)
    assert config.codec == "f32" and "this machine only" in note
    config, note = multihost.with_codec(load("tiny-4"), across)
    assert config.codec == "bf16" and "--set codec=f32" in note
    across.sets = ["codec=f32"]
    assert multihost.with_codec(load("tiny-4", sets=across.sets), across)[0].codec == "f32"
    across.sets = []
    across.config = tmp_path / "config.toml"
    across.config.write_text('codec = "f32"\n')
    config, note = multihost.with_codec(load(toml=across.config), across)
    assert config.codec == "f32" and "as asked for" in note
