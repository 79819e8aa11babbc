import json
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import pytest
import xarray as xr
import zarr

import workbench as wb
from tests.messages import assert_mentions
from tests.systems import SEALED_FOLDER
from workbench.cli.main import main
from workbench.replay import checks, environment
from workbench.replay.starting_point import StartingPoint
from workbench.tape.store import repository as store


class Report:
    """Stand-in for the result of a replay, with the fields that the command line reads."""

    merges = 12
    merges_compared = 12
    steps = 48
    final_digest = 0xABC
    verdict = "as the replay judges"
    start = StartingPoint()

    def __init__(self, first_difference: str | None) -> None:
        self.first_difference = first_difference
        self.bit_exact: bool | None = first_difference is None

    @property
    def report(self) -> Report:
        return self

    def weights(self) -> dict[str, np.ndarray]:
        return {"head": np.arange(3, dtype=np.float32), "block0/norm": np.zeros(2, np.float32)}

    def to_json(self) -> dict[str, Any]:
        return {"bit_exact": self.bit_exact, "merges": self.merges, "first_difference": self.first_difference}


class Machines(NamedTuple):
    """Stand-in for the result of a second run of the machines, with the fields that the command line reads."""

    first_difference: str | None = None
    records: int = 90
    compared: int = 90

    @property
    def equal(self) -> bool:
        return self.first_difference is None


Choose = Callable[..., Report]


@pytest.fixture
def outcome(stand_in: Callable[..., None], monkeypatch: pytest.MonkeyPatch) -> Choose:
    """Choose what the replay finds."""

    def choose(first_difference: str | None, machines: Machines | None = None) -> Report:
        report = Report(first_difference)

        def replay(run: Any, progress: Callable[[int, int], None], **asked: int | None) -> Report:
            progress(12, 12)
            return report

        def rerun_machines(run: Any) -> Machines:
            if machines is None:
                return Machines()
            return machines

        stand_in("workbench.replay.exact", replay=replay)
        monkeypatch.setattr(environment, "check_tape_is_known", lambda tape, where: None)
        monkeypatch.setattr(checks, "rerun_machines", rerun_machines)
        monkeypatch.setattr(checks, "read_tape_rules", lambda tape: None)
        monkeypatch.setattr(
            "workbench.tape.open_tape", lambda run: xr.DataTree(xr.Dataset(attrs={"config": "a run's"}))
        )
        return report

    return choose


def test_a_bit_exact_replay_writes_the_weights_and_says_so(
    outcome: Choose, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    outcome(None)
    target = tmp_path / "weights"
    assert main(["replay", "run", "--out", str(target)]) == 0
    with np.load(target, allow_pickle=False) as stored:
        assert {name: stored[name].tolist() for name in stored} == {"head": [0, 1, 2], "block0/norm": [0, 0]}
    assert [path.name for path in tmp_path.iterdir()] == ["weights"]
    out = capsys.readouterr().out
    assert "0000000000000abc" in out
    assert "as the replay judges" in out
    assert "first difference" not in out


def test_upto_skips_the_rerun_of_the_state_machines(outcome: Choose, capsys: pytest.CaptureFixture[str]) -> None:
    outcome(None)
    assert main(["replay", "run", "--upto", "7", "--workers", "2"]) == 0
    out = capsys.readouterr().out
    assert "to merge 7" in out
    assert "not checked (--upto)" in out
    assert main(["replay", "run", "--upto", "-5"]) == 0
    assert_mentions(capsys.readouterr().out, "(-5,", "from the end")
    assert main(["replay", "run", "--workers", "0"]) == 2
    assert_mentions(capsys.readouterr().err, "--workers 0", "1 or more")


def test_a_difference_is_named_and_is_code_1(outcome: Choose, capsys: pytest.CaptureFixture[str]) -> None:
    outcome("merge 7 of fragment 3")
    assert main(["replay", "run"]) == 1
    assert "merge 7 of fragment 3" in capsys.readouterr().out


def test_json_is_the_report(outcome: Choose, capsys: pytest.CaptureFixture[str]) -> None:
    outcome("merge 7")
    assert main(["replay", "run", "--json"]) == 1
    assert json.loads(capsys.readouterr().out) == {
        "bit_exact": False,
        "merges": 12,
        "first_difference": "merge 7",
        "machines_agree": True,
        "machine_records": 90,
        "machines_first_difference": None,
        "journal_chain": None,
        "config_difference": None,
        "not_checked": [],
        "has_earlier_rules": False,
    }


def test_machines_that_differ_are_code_1_unless_left_out(
    outcome: Choose, capsys: pytest.CaptureFixture[str], run_json: Callable[..., dict[str, Any]]
) -> None:
    outcome(None, Machines("event 5: merged of syncer: step is 1 on the tape, 2 here", compared=5))
    assert main(["replay", "run"]) == 1
    out = " ".join(capsys.readouterr().out.split())
    assert "protocol matches no" in out
    assert "events reproduced 5 of 90" in out
    assert "event 5: merged of syncer: step is 1" in out
    assert run_json("replay", "run", code=1)["machines_agree"] is False
    assert main(["replay", "run", "--weights-only"]) == 0
    assert "not checked (--weights-only)" in capsys.readouterr().out
    assert run_json("replay", "run", "--weights-only")["machine_records"] is None


def test_a_tape_with_nothing_to_compare_exits_with_0(
    outcome: Choose, capsys: pytest.CaptureFixture[str], run_json: Callable[..., dict[str, Any]]
) -> None:
    outcome(None, Machines(records=0, compared=0)).bit_exact = None
    assert main(["replay", "run"]) == 0
    out = capsys.readouterr().out
    assert out.count("nothing to compare") == 2
    assert "yes" not in out
    assert (run_json("replay", "run")["bit_exact"], run_json("replay", "run")["machines_agree"]) == (None, None)


@pytest.mark.parametrize(
    ("name", "parts"),
    [
        ("", ["--out NAME"]),
        ("  ", ["--out '  '", "--out NAME"]),
        (".", ["--out '.'", "--out NAME"]),
        ("folder", ["is a folder"]),
        ("file", ["exists", "--force"]),
        ("dangling", ["regular file"]),
        ("gone/weights.npz", ["does not exist"]),
        ("file/weights.npz", ["does not exist"]),
        ("x" * 300, ["type another name"]),
        ("closed/weights.npz", ["cannot be written"]),
        (f"{SEALED_FOLDER}/weights.npz", [f"the folder {SEALED_FOLDER} "]),
        ("weights.npy", ["--out weights.npy", "--out weights.npz"]),
    ],
)
def test_an_invalid_out_path_is_refused_before_the_replay(
    name: str, parts: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "folder").mkdir()
    (tmp_path / "closed").mkdir()
    (tmp_path / "file").write_text("kept", encoding="utf-8")
    (tmp_path / "dangling").symlink_to("nowhere")
    may = os.access
    monkeypatch.setattr(os, "access", lambda path, mode: Path(path).name != "closed" and may(path, mode))
    assert main(["replay", "no-run", "--out", name]) == 2  # said before the run is looked at
    err = capsys.readouterr().err
    assert_mentions(err, *parts)
    assert err.count("\n") == 1
    assert (tmp_path / "file").read_text(encoding="utf-8") == "kept"


def test_python_gets_the_verdict_of_the_command(run_json: Callable[..., dict[str, Any]]) -> None:
    run = wb.testing.train_tiny(rounds=4)
    printed = run_json("replay", str(run.path))
    replayed = wb.replay(run)
    results = replayed.check_all()
    assert not results.has_failed
    assert results.protocol is not None and results.journal is not None
    assert results.protocol.equal is printed["machines_agree"] is True
    assert results.journal._asdict() == printed["journal_chain"]
    assert results.not_checked == printed["not_checked"] == []

    other_head = "0" * 64
    run_json("replay", str(run.path), "--head", other_head, code=1)
    assert replayed.bit_exact and replayed.check_all(other_head).has_failed
    assert replayed.check_all(weights_only=True).not_checked == ["protocol"]
    assert wb.replay(run, since=0, upto=2).check_all().not_checked == ["before_from", "after_upto", "protocol"]


def test_a_deleted_or_altered_input_is_noticed(
    small_run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run = Path(shutil.copytree(small_run, tmp_path / "run"))
    repository = store.open_repository(run / "tape")
    session = repository.writable_session("main")
    array = zarr.open_array(session.store, path="inputs/data")
    array[1000:1008] = 255 - np.asarray(array[1000:1008])
    session.commit("flipped")
    assert main(["replay", str(run)]) in (1, 2)
    session = repository.writable_session("main")
    del zarr.open_group(session.store)["inputs/data"]
    session.commit("deleted")
    capsys.readouterr()
    assert main(["replay", str(run)]) == 2
    err = capsys.readouterr().err
    assert "/inputs/data is missing" in err
    assert f"rm -r {run / 'tape'}" in err


def test_a_changed_config_is_a_warning(small_run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    run = Path(shutil.copytree(small_run, tmp_path / "run"))
    text = (run / "config.toml").read_text(encoding="utf-8")
    (run / "config.toml").write_text(text.replace("rounds = 60", "rounds = 61"), encoding="utf-8")
    assert main(["replay", str(run), "--json"]) == 0
    out, err = capsys.readouterr()
    report = json.loads(out)
    assert "rounds is 61, on the tape 60" in report["config_difference"]
    assert f"workbench: warning: {report['config_difference']}\n" in err
    assert (report["bit_exact"], report["machines_agree"]) == (True, True)
    assert report["machine_records"] > 100
