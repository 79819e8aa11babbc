import io
import json
import re
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from rich.console import Console
from rich.text import Text

from tests.analysis.runs import CONFIG, SECOND, began, ended, joined, simulated
from tests.messages import assert_mentions
from workbench.analysis import ACCESSORS
from workbench.analysis.reports import REPORTS, ROWS
from workbench.analysis.tables import tables_of_records
from workbench.cli import output, overview, tables
from workbench.cli.inspect import TABLES
from workbench.cli.main import main
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind
from workbench.tape import JournalWriter, open_tape, read_header, read_journal
from workbench.tape.run_folder import OUTCOME_FILE
from workbench.utils.files import write_private
from workbench.utils.formatting import seconds
from workbench.views.incident_text import count_faults_by_kind
from workbench.views.summary_table import describe_availability, summarize_merge_availability

RunJson = Callable[..., dict[str, Any]]


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Callable[..., str]:
    """Run inspect on a terminal of a given width and return what it printed, without ends of lines."""

    def look(*words: str, width: int = 80, code: int = 0) -> str:
        monkeypatch.setenv("COLUMNS", str(width))
        capsys.readouterr()
        assert main(["inspect", *words]) == code
        out = capsys.readouterr().out
        assert max((len(line.rstrip()) for line in out.splitlines() if str(words[0]) not in line), default=0) <= width
        return " ".join(out.split())

    return look


def test_faults_that_the_run_was_too_short_for_are_named(small_run: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tape = open_tape(small_run)
    more = '[[fault]]\nkind = "kill"\nlearner = 2\nat_s = 999.0\n[[fault]]\nkind = "stall_syncer"\nat_merge = 2000\n'
    tape.attrs["faults"] = {"chaos": "", "scenario": more}
    report = REPORTS["overview"](tape)
    printed = io.StringIO()
    monkeypatch.setattr("sys.stdout", printed)
    for part in overview.render_incidents(report):
        output.console().print(part)
    stdout = " ".join(printed.getvalue().split())
    assert len(report["faults_unstruck"]) == 2
    assert_mentions(stdout, "never", "kill L2 at 999 s", "stall syncer at merge 2,000")
    assert REPORTS["overview"](open_tape(small_run))["faults_unstruck"] == []
    assert REPORTS["overview"](tape, written=True)["run"]["state"] == "finished"


def journaled(folder: Path, like: Path, without: Callable[[int, Any], bool]) -> Path:
    """Write a run folder whose journal holds the records of another run but some."""
    records = [r for i, r in enumerate(read_journal(like / "journal").records) if not without(i, r)]
    folder.mkdir()
    shutil.copy(like / "config.toml", folder)
    with JournalWriter(folder / "journal", read_header(like / "journal")) as journal:
        journal.append(records)
    return folder


def test_the_overview_reports_settings_faults_and_incidents(small_run: Path, run_json: RunJson) -> None:
    report = run_json("inspect", str(small_run))
    run = report["run"]
    assert (run["state"], run["merges"], run["changed"]["rounds"][1]) == ("finished", 60, 60)
    assert [run["config"][key] for key in ("learners", "quorum", "eligibility", "grace")] == [3, 2, "fresh", "adaptive"]
    assert report["ledger"]["balanced"] is True
    assert [(row["kind"], row["learner"], row["effect"]) for row in report["faults"]] == [
        ("kill", 1, True),
        ("kill", 1, False),  # L1 is still down
        ("stall", 2, True),
        ("nan", 0, True),
        ("kill_syncer", None, True),
    ]
    assert (report["faults"][0]["for_s"], report["faults"][-1]["for_s"]) == pytest.approx((1.0, 0.5))
    assert report["faults"][0]["merges_missed"] > 0
    assert report["incidents"]["syncer_restarts"] == 1
    assert report["staleness"]["behind_all"]["median"] < 1


def test_the_overview_prints_the_values_of_its_report(small_run: Path, terminal: Callable[..., str]) -> None:
    out = terminal(str(small_run))
    report = REPORTS["overview"](open_tape(small_run))
    missed = report["faults"][0]["merges_missed"]
    assert_mentions(out, "finished: 60 merges", "3 learners", "quorum 2", "fresh", "grace adaptive", "rounds 60")
    assert_mentions(out, f"{report['validation']['last']:.3f} nats/byte", "versions behind 0.", ": balanced")
    assert_mentions(out, "2 kill, 1 stall, 1 nan (1 ", "kill L1 for 1 s", f" {missed} merges missed", "merged again")
    assert_mentions(out, "kill L1 none", "kill syncer for 500 ms", "syncer restarted once")
    assert_mentions(out, "learners steps", " L0 ", " L1 ", " L2 ", "TABLE", "ledger")


def test_goodput_shows_each_phase_of_a_recovery(small_run: Path, terminal: Callable[..., str]) -> None:
    kill_phases_s = open_tape(small_run).wb.fault_costs()["after_s"].values[0]
    cells = " ".join(seconds(delay_s) for delay_s in kill_phases_s)
    assert f"kill L1 {cells}" in terminal(str(small_run), "goodput")


def test_a_wait_in_which_no_merge_was_due_is_explained_beside_the_availability() -> None:
    def report(quorum: int) -> dict[str, Any]:
        config = CONFIG.set(quorum=quorum)
        records = simulated((Fault("kill", 4 * SECOND, learner=1, for_ns=20 * SECOND),), config)
        rounds: dict[str, Any] = REPORTS["overview"](tables_of_records(records, config))["rounds"]
        return rounds

    def lines(quorum: int) -> list[str]:
        return [str(line) for line in tables.render_waits(report(quorum)) if isinstance(line, Text)]

    assert re.fullmatch(r"100 %, \D+ \d+ ms", describe_availability(report(2)))
    wait = r"100 %, \D+ (2\d\.\d s)"
    waited = re.fullmatch(rf"{wait} \(.*quorum.* ([\d.]+) (ms|s)\b.*\)", describe_availability(report(3)))
    assert waited and float(waited[2]) / (1e3 if waited[3] == "ms" else 1) < 5.0
    (longest,) = [line for line in lines(3) if "the longest, " in line]
    assert_mentions(longest, waited[1], "quorum", f"{waited[2]} {waited[3]}")
    assert not any("the longest, " in line for line in lines(2))


@pytest.mark.parametrize(
    ("code", "line", "message"),
    [
        (0, "", ""),
        (1, "L1 failed", "exit code 1: L1 failed"),
        (3, "supervisor gone", "exit code 3: supervisor gone"),
        (3, "", "exit code 3: no message"),
    ],
)
def test_however_a_run_ended_its_outcome_is_reported(
    code: int, line: str, message: str, small_run: Path, tmp_path: Path, terminal: Callable[..., str], run_json: RunJson
) -> None:
    run = journaled(tmp_path / "run", small_run, lambda i, r: r.kind == Kind.RUN_ENDED)
    write_private(run / OUTCOME_FILE, json.dumps({"code": code, "line": line}).encode())
    for words in ([], ["ledger"]):
        out = terminal(str(run), *words)
        assert_mentions(out, "cut off", "60 of 60 merges")
        assert message in out if message else "exit code" not in out
    assert run_json("inspect", str(run))["run"]["outcome"] == {"code": code, "line": line}
    assert run_json("inspect", str(small_run))["run"]["outcome"] is None


@pytest.mark.parametrize(
    ("kind", "message"), [("late", "start late L1 for 8 s"), ("cut", "6.2 s before cut L1 for 8 s")]
)
def test_incidents_before_training_have_no_negative_time(
    kind: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    kinds = ("starved", "stalled", "quorums_lost", "own_stops", "own_ends", "settings_changed", "syncer_restarts")
    nothing: dict[str, list[Any]] = {name: [] for name in kinds}
    lost = {"start_s": -6.2, "for_s": 8.0, "missing": ["L1"], "possible": 1, "quorum": 2, "regained": True}
    lost |= {"quarantined": []}
    row = {
        "time_s": -6.2,
        "kind": kind,
        "learner": 1,
        "for_s": 8.0,
        "effect": True,
        "skipped": False,
        "merges_missed": 0,
    }
    faults = [{**row, "merged_again_s": 2.0}]
    incidents = {**nothing, "quorums_lost": [lost], "quorum_lost_s": 8.0}
    for part in overview.render_incidents({"faults": faults, "faults_unstruck": [], "incidents": incidents}):
        output.console().print(part)
    out = " ".join(capsys.readouterr().out.split())
    assert_mentions(out, message, "once, for 8 s", "6.2 s before", "1 of 2")
    assert "-6.2" not in out


def test_faults_without_effect_are_counted_apart() -> None:
    rows: list[Any] = [
        {"kind": kind, "effect": effect, "skipped": False}
        for kind, effect in (("kill", True), ("kill", False), ("nan", False))
    ]
    assert count_faults_by_kind(rows).endswith(": 1 kill (2 without a target)")
    assert count_faults_by_kind(rows[:1]).endswith(": 1 kill")
    assert count_faults_by_kind(rows[1:2]).endswith(": none (1 without a target)")
    skipped: Any = {"kind": "kill", "effect": False, "skipped": True}
    assert count_faults_by_kind([skipped]).endswith(": none (1 skipped)")
    assert count_faults_by_kind([*rows, skipped]).endswith(": 1 kill (2 without a target, 1 skipped)")


@pytest.mark.parametrize("table", TABLES)
def test_every_table_fits_a_wide_terminal_and_its_rows_a_narrow_one(
    table: str, small_run: Path, terminal: Callable[..., str]
) -> None:
    assert "finished: 60 merges" in terminal(str(small_run), table, width=120)
    assert terminal(str(small_run), table, "--rows", "3")


@pytest.mark.parametrize(
    ("table", "texts"),
    [
        ("ledger", ["token accounting: balanced", "in 3 learners x 6 fragments", "lost death", "tokens by learner"]),
        ("participation", ["expected contributions", "not expected down", "in a merge", "why learners missed merges"]),
        ("staleness", ["merge lag", "by learner: median/p95/max", "H = 6 updates median"]),
        ("goodput", ["useful of", "dead or stopped", "by learner allocated goodput", "per cell"]),
        ("rounds", ["first ready → quorum", "learners per merge", "between two merges:", "bound B"]),
        ("validation", ["nats/byte", "tokens processed", "┤", "reach each loss", "untrained model"]),
    ],
)
def test_every_table_has_its_headings(
    table: str, texts: list[str], small_run: Path, terminal: Callable[..., str]
) -> None:
    out = terminal(str(small_run), table)
    assert [text for text in texts if text not in out] == []


@pytest.mark.parametrize("table", TABLES)
def test_json_is_the_report_and_the_rows_behind_it(table: str, small_run: Path, run_json: RunJson) -> None:
    tape = open_tape(small_run)
    report = run_json("inspect", str(small_run), table)
    assert (report["table"], report["path"], report["run"]["state"]) == (table, str(small_run), "finished")
    assert set(REPORTS[table](tape)) <= set(report)
    rows = ACCESSORS[ROWS[table]](tape)
    assert report["rows"]["dims"] == dict(rows.sizes)
    assert set(report["rows"]["data_vars"]) == set(map(str, rows.data_vars))
    few = run_json("inspect", str(small_run), table, "--rows", "-2")
    assert all(few["rows"]["dims"][dim] == 2 for dim in rows.sizes if dim in ("merge", "contribution", "row"))


def test_the_numbers_of_the_json(small_run: Path, run_json: RunJson) -> None:
    goodput = run_json("inspect", str(small_run), "goodput")
    for row in goodput["by_learner"]:
        assert row["goodput"] + sum(row["badput"].values()) == pytest.approx(1.0)
    rounds = run_json("inspect", str(small_run), "rounds")
    assert sum(row["merges"] for row in rounds["contributors"]) == 60
    validation = run_json("inspect", str(small_run), "validation", "--reach", "5.3,0.001")
    assert [row["loss"] for row in validation["reached"]] == [5.3, 0.001]
    assert validation["reached"][1]["merges"] is None
    overview = run_json("inspect", str(small_run))
    assert overview["validation"]["last"] == validation["last"]
    assert len(overview["learners"]) == 3


def test_rows_are_those_asked_for(small_run: Path, terminal: Callable[..., str]) -> None:
    first = terminal(str(small_run), "rounds", "--rows", "2", width=200)
    assert "row round fragment epoch version outcome" in first and " 0 1 " in first
    last = terminal(str(small_run), "participation", "--rows", "-1", width=200)
    assert " 59 " in last and "included L2" in last
    every = terminal(str(small_run), "validation", "--rows", "0")
    assert len(every.split()) > 7 * 6


def test_a_ledger_that_does_not_balance_is_code_1(
    small_run: Path, tmp_path: Path, terminal: Callable[..., str], run_json: RunJson
) -> None:
    run = journaled(tmp_path / "run", small_run, lambda i, record: record.kind == Kind.STEP_ENDED and 400 < i < 500)
    assert_mentions(terminal(str(run), "ledger", code=1), "NOT balanced", "3 learners x 6 fragments: L")
    assert "NOT balanced" in terminal(str(run), code=1)
    assert run_json("inspect", str(run), "ledger", code=1)["balanced"] is False


def test_a_run_that_was_cut_off_is_reported_up_to_there(
    small_run: Path, tmp_path: Path, terminal: Callable[..., str]
) -> None:
    count = len(read_journal(small_run / "journal").records)
    run = journaled(tmp_path / "run", small_run, lambda i, record: i > count // 2)
    for words in ((), ("participation",), ("rounds",)):
        assert "cut off after" in terminal(str(run), *words)


def test_a_run_that_has_just_begun_is_reported(small_run: Path, tmp_path: Path, terminal: Callable[..., str]) -> None:
    run = journaled(tmp_path / "run", small_run, lambda i, record: i > 3)
    for words in ((), *((table,) for table in TABLES)):
        assert "0 of 60 merges" in terminal(str(run), *words)


def test_a_copied_tape_alone_is_reported(small_run: Path, tmp_path: Path, terminal: Callable[..., str]) -> None:
    shutil.copytree(small_run / "tape", tmp_path / "copy")
    assert "finished: 60 merges" in terminal(str(tmp_path / "copy"))


@pytest.mark.parametrize(
    ("words", "parts"),
    [
        (["--rows", "3"], ["--rows ", "ledger", "validation"]),
        (["goodput", "--reach", "2"], ["--reach ", "inspect RUN validation"]),
        (["validation", "--reach", "two"], ["--reach two ", "numbers"]),
        (["weather"], ["invalid choice: 'weather'"]),
        (["rounds", "--rows", "few"], ["invalid int value: 'few'"]),
    ],
)
def test_flags_that_do_not_go_together_are_one_line(
    words: list[str], parts: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["inspect", str(tmp_path), *words]) == 2
    err = capsys.readouterr().err
    assert_mentions(err, *parts)
    assert err.count("\n") == 1


def test_train_prints_what_inspect_knows(
    small_words: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    out = tmp_path / "run"
    assert main(["train", *small_words, "--set", "rounds=8", "--set", "learners=2", "--out", str(out)]) == 0
    text = " ".join(capsys.readouterr().out.split())
    assert "finished: 8 merges in" in text and "token accounting: balanced" in text and "weights hash" in text
    assert main(["inspect", str(out), "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["run"]["merges"] == 8


def test_legend_of_the_learner_table_wraps_as_one_paragraph(
    small_run: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["inspect", str(small_run)]) == 0
    lines = capsys.readouterr().out.splitlines()
    first = next(i for i, line in enumerate(lines) if line.startswith("step: median"))
    legend = lines[first : first + 4]
    assert_mentions(" ".join(legend), "step:", "merged:", "part.:", "alive:", " in:", " 60;", "starts:")
    assert len(legend[0]) <= 80 < len(f"{legend[0]} {legend[1].split()[0]}"), "it wraps only where the line is full"


def test_a_quorum_that_was_awaited_is_not_lost(capsys: pytest.CaptureFixture[str]) -> None:
    kinds = ("starved", "stalled", "quorums_lost", "own_stops", "own_ends", "settings_changed", "syncer_restarts")
    incidents: dict[str, Any] = {name: [] for name in kinds} | {"quorum_lost_s": 0.0, "quorum_awaited_s": 13.2}
    for part in overview.render_incidents({"faults": [], "faults_unstruck": [], "incidents": incidents}):
        output.console().print(part)
    out = " ".join(capsys.readouterr().out.split())
    assert_mentions(out, "waited", "13.2 s")
    assert "lost" not in out


def test_the_ledger_of_a_failover_fits_a_terminal_without_a_broken_word() -> None:
    fates = {"merged": 46434, "overwritten": 9287, "not_merged": 107, "blended": 0, "lost": 32, "rolled_back": 3968}
    fates["local"] = 44
    row = {"learner": 0, "processed": 59872, "fates": fates, "merged_share": 0.776}
    shares = {fate: tokens / 59872 for fate, tokens in fates.items()}
    report = row | {
        "balanced": True,
        "learners": 1,
        "fragments": 3,
        "shares": shares,
        "reasons": [],
        "by_learner": [row],
    }
    console = Console(file=io.StringIO(), width=80)
    with console.capture() as drawn:
        console.print(list(tables.render_ledger(report, 80))[-1])
    assert {"processed", "overwritten", "59,872"} <= set(drawn.get().split())


def test_changed_settings_are_shown_by_their_documented_keys(small_run: Path, terminal: Callable[..., str]) -> None:
    card = open_tape(small_run).wb._repr_html_()
    for text in (terminal(str(small_run)), card):
        assert_mentions(text, "model.seq_len", "inner.batch_size")
        assert "model.context" not in text
    changed = json.loads(terminal(str(small_run), "--json", width=10**6))["run"]["changed"]
    assert (changed["model.seq_len"][1], changed["inner.batch_size"][1]) == (16, 2)


def test_a_run_without_a_merge_has_no_share_of_merge_availability() -> None:
    report = REPORTS["overview"](tables_of_records([began(0.0), joined(0, 0.0), ended(0.1)], CONFIG))
    assert report["run"]["merges"] == 0
    assert "%" not in summarize_merge_availability(report).value
    assert not [line for line in tables.render_waits(report["rounds"]) if "%" in str(line)]
