"""``workbench what-if``: what it asks for, what it prints, what it refuses."""

import json
import re
import shutil
from pathlib import Path
from typing import Any, ClassVar
from unittest.mock import MagicMock

import pytest
import xarray as xr

from tests.cli.test_interrupted_runs import files_up_to
from tests.messages import assert_mentions
from workbench.analysis.compare.comparison import compare
from workbench.cli.main import main
from workbench.cli.what_if import _list_facts, parse_moves
from workbench.config import ConfigError
from workbench.replay.what_if.answer_folder import RunWriter
from workbench.replay.what_if.result import WhatIf
from workbench.tape import open_tape
from workbench.tape.run_folder import FileLock


def test_an_arithmetic_question_is_answered_exactly(
    small_run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["what-if", str(small_run), "--set", "merge=mean", "--out", str(tmp_path / "child"), "--json"]) == 0
    report = json.loads(capsys.readouterr().out)
    assert (report["class"], report["seeds"], report["branch_event"]) == ("arithmetic", 1, None)
    assert report["changes"] == {"merge": "mean"}
    assert report["child"]["merges"] == report["parent"]["merges"] == 60
    assert report["child"]["val_loss_last"] != report["parent"]["val_loss_last"]
    assert {"within_seed_noise", "untuned"} <= {caveat["code"] for caveat in report["caveats"]}
    compared = compare(small_run, report["tape"]).caveats  # it has other names for the two runs
    assert [caveat["code"] for caveat in report["caveats"]] == [caveat.code for caveat in compared]
    assert main(["replay", report["tape"], "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["machines_agree"] is True
    assert main(["inspect", report["tape"]]) == 0
    assert "merge mean" in capsys.readouterr().out


def test_live_changes_of_what_is_asked_about_are_reported() -> None:
    class FakeAnswer:
        changed_again = WhatIf.changed_again
        changes: ClassVar = {"merge": "mean"}
        tape: ClassVar = {
            "settings": xr.DataTree(
                xr.Dataset(
                    {
                        "key": ("n", ["merge", "merge", "quorum", "merge"]),
                        "value": ("n", ['"rda"', '"mean"', "2", '"median"']),
                        "who": ("n", ["python", "what-if", "python", "python"]),
                    }
                )
            )
        }

    result: Any = FakeAnswer()
    assert result.changed_again == [("merge", "median")]
    facts = _list_facts(MagicMock(changes={}, changed_again=result.changed_again))
    assert next(text for name, text in facts if name == "changed again").endswith(": merge = median")


def test_a_page_says_class_branch_and_what_was_drawn(
    small_run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    words = ["what-if", str(small_run), "--without", "kill:1", "--seeds", "2", "--out", str(tmp_path / "children")]
    assert main(words) == 0
    out = capsys.readouterr().out
    page = " ".join(out.split())
    lines = out.split("what happened:")[0].splitlines()
    assert max(len(line) for line in lines if str(small_run) not in line) <= 80
    assert_mentions(page, "class schedule:", "without kill of L1", "fault injected into L1")
    drawn = page.split(" sampled ")[1]
    counts = re.findall(r"[\d,]+ of [\d,]+ ([a-z ]+)", drawn.split("times count")[0])
    assert {"steps", "messages"} <= {count.strip() for count in counts} and len(set(counts)) == len(counts)
    assert page.count("times count") == 1 and "training time [s]" in page
    assert_mentions(page, "timing model", f"workbench what-if {small_run} --resimulate")
    assert "min max" in page
    assert "No winner" in page and "tuned" not in page, "the kills outlasted the schedule, and no setting changed"
    assert f"workbench replay {tmp_path / 'children' / 'seed-0'}" in page


def test_arithmetic_from_a_round_on_says_where_it_leaves_the_parent(
    small_run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    words = ["what-if", str(small_run), "--set", "merge=mean", "--from-round", "20", "--out"]
    assert main([*words, str(tmp_path / "child")]) == 0
    page = " ".join(capsys.readouterr().out.split())
    assert_mentions(page, "class arithmetic:", "branch", "exact", "changed merge = mean", "from round 20")
    assert "sampled" not in page and "timing model" not in page
    assert main([*words, str(tmp_path / "again"), "--json"]) == 0
    report = json.loads(capsys.readouterr().out)
    assert (report["class"], report["changes"], report["from_round"]) == ("arithmetic", {"merge": "mean"}, 20)
    assert not report["durations_drawn"]
    branch = report["branch_event"]
    assert_mentions(page, "changed", "branch", "round 20", f"event {branch}")
    assert main(["compare", str(small_run), str(tmp_path / "child"), "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["first_divergence"]["event"] >= branch > 0


@pytest.mark.parametrize(
    ("words", "parts"),
    [
        (["--set", "model.width=32"], ["cannot change model.width"]),
        (["--set", "seed=3"], ["cannot change seed"]),
        (["--set", "learners=9"], ["cannot", "learners = 9"]),
        (["--without", "cut"], ["no such fault"]),
        (["--move", "1"], ["--move 1: ", "seconds"]),
        (["--move", "1=nan"], ["--move 1=nan: ", "seconds"]),
        (["--move", "1=-2"], ["--move 1=-2: ", "seconds"]),
        (["--move", "1=99999"], ["fault 1 to 99999 s", "allowed: 0 to"]),
        (["--move", "99=1"], ["no fault 99"]),
        (["--move", "1=1", "--move", "1=2"], ["fault 1", "twice"]),
        (["--without", "kill:7"], ["no such fault"]),
        (["--from-round", "99999", "--set", "quorum=1"], ["last round"]),
        (["--from-round", "9", "--set", "quorum=1", "--resimulate"], ["from_round", "resimulate"]),
        (["--set", "grace"], ["--set grace", "no value"]),
    ],
)
def test_an_invalid_what_if_exits_with_2_and_one_line(
    words: list[str], parts: list[str], small_run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["what-if", str(small_run), *words, "--out", str(tmp_path / "child")]) == 2
    error = capsys.readouterr().err
    assert_mentions(error, *parts)
    assert error.count("\n") == 1
    assert not (tmp_path / "child").exists()


def test_a_question_without_a_change_says_so_and_compares(
    small_run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["what-if", str(small_run), "--seeds", "2", "--out", str(tmp_path / "same")]) == 0
    page = " ".join(capsys.readouterr().out.split())
    assert_mentions(page, "changed nothing", "bit for bit", "2 seeds")
    assert main(["what-if", str(small_run), "--resimulate", "--out", str(tmp_path / "again"), "--json"]) == 0
    report = json.loads(capsys.readouterr().out)
    with_times = open_tape(small_run).wb
    assert report["parent"]["time_s"] == pytest.approx(compare(small_run, small_run).figures[0]["time_s"])
    assert with_times.at(0).time_s < 0 and repr(with_times.at(0)).startswith("event 0, before training began: ")
    assert report["calibration"]["merges"] == [60, 60]
    assert report["calibration"]["interval_error"] <= 0.1
    assert report["calibration"]["same_set"] >= 0.9


def test_move_flag_is_parsed_or_refused() -> None:
    assert parse_moves(["3=2.5"]) == {3: 2.5}
    with pytest.raises(ConfigError, match="as in --move 1=2"):
        parse_moves(["x=2"])


def test_a_full_disk_leaves_whole_answers_alone(
    small_run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    out = tmp_path / "child"
    for words in (["--set", "merge=mean"], ["--without", "kill:1"], ["--resimulate"]):
        capsys.readouterr()
        with files_up_to(60_000):
            assert main(["what-if", str(small_run), *words, "--out", str(out)]) == 3
        (error,) = [line for line in capsys.readouterr().err.splitlines() if line.startswith("workbench: ")]
        assert_mentions(error, "no room", f"{out}:", "removed")
        assert not out.exists()


def interrupted_in(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let Ctrl-C come at the 100th write of the answer in a folder of that name."""
    append = RunWriter.append
    counted = [0]

    def appending(self: RunWriter, *words: Any) -> None:
        append(self, *words)
        counted[0] += self.folder.path.name == name
        if counted[0] == 100 and self.folder.path.name == name:
            raise KeyboardInterrupt

    monkeypatch.setattr(RunWriter, "append", appending)


def test_ctrl_c_says_what_is_left(
    small_run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    out = tmp_path / "child"
    words = ["what-if", str(small_run), "--resimulate", "--out", str(out)]
    interrupted_in("child", monkeypatch)
    assert main(words) == 130
    assert_mentions(capsys.readouterr().err, "interrupted;", "removed")
    assert not out.exists()
    interrupted_in("seed-1", monkeypatch)
    assert main([*words, "--seeds", "2"]) == 130
    assert_mentions(capsys.readouterr().err, f"complete: {out / 'seed-0'};", "removed")
    assert [each.name for each in out.iterdir()] == ["seed-0"]
    assert main([*words, "--seeds", "2"]) == 2
    stderr = capsys.readouterr().err
    assert_mentions(stderr, "(seed-0 whole)", f"rm -r {out})")


def test_a_folder_in_which_an_answer_was_killed_is_named(
    small_run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    out = tmp_path / "child"
    words = ["what-if", str(small_run), "--resimulate", "--out", str(out)]
    assert main(words) == 0
    merges = cut_off(out)
    capsys.readouterr()
    assert main(words) == 2
    assert_mentions(
        capsys.readouterr().err, f"{out} ", "cut off", f"{merges} of 60 merges", f"rm -r {out})", f"--out {out}-2"
    )
    assert main([*words[:-1], str(small_run)]) == 2
    assert_mentions(capsys.readouterr().err, f"{small_run} ", "holds a run;")


def cut_off(run: Path) -> int:
    """Leave what kill -9 leaves of a run: half a journal, a tape that is open.  How many merges that are."""
    with (run / "journal").open("r+b") as journal:
        journal.truncate((run / "journal").stat().st_size // 2)
    shutil.rmtree(run / "tape")
    return int(open_tape(run)["merges"].sizes["merge"])


@pytest.mark.parametrize("asked", [["--set", "merge=mean"], ["--without", "kill:1"]])
def test_a_run_that_goes_on_is_asked_what_it_has_so_far(
    asked: list[str], small_run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run = Path(shutil.copytree(small_run, tmp_path / "run"))
    merges = cut_off(run)
    with FileLock(run / "journal.lock", "the journal"):
        assert main(["what-if", str(run), *asked, "--out", str(tmp_path / "child")]) == 0
    lines = [line for line in capsys.readouterr().err.splitlines() if line.startswith("workbench: ")]
    assert len(lines) == 1 and 0 < merges < 60
    assert_mentions(lines[0], f"{run} ", "running", f" {merges} merges")
