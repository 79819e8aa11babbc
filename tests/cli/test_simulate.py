"""``workbench simulate``: its JSON, its refusals, and what Ctrl-C leaves."""

import json
import os
import signal

import pytest

import workbench as wb
from workbench.cli.main import main
from workbench.cluster_sim import published


def run_simulate(capsys, *words) -> tuple[int, str, str]:
    code = main(["simulate", *words])
    out, err = capsys.readouterr()
    return code, out, err


def test_the_published_tables_as_json(capsys, monkeypatch) -> None:
    monkeypatch.setattr(published, "DAYS", 1.0)
    _, out, _ = run_simulate(capsys, "--paper", "--json", "--seeds", "2")
    rows = json.loads(out)
    keys = "system learners chips goodput goodput_published uptime uptime_published low high"
    assert len(rows) == 30 and all(list(row) == keys.split() for row in rows)
    assert {row["system"] for row in rows} == {"data_parallel", "elastic_data_parallel", "decoupled"}
    assert all(row["low"] <= row["goodput"] <= row["high"] <= 101 for row in rows)


def test_cells_as_json_and_as_a_table(capsys) -> None:
    words = ("--chips", "1.2M", "--learners", "1,8", "--days", "1", "--seeds", "2", "--tokens", "1T")
    code, out, _ = run_simulate(capsys, *words, "--json")
    cells = json.loads(out)
    assert code == 0 and [cell["learners"] for cell in cells] == [1, 8]
    assert cells[0]["goodput"] < cells[1]["goodput"] and cells[0]["time_to_budget"] > cells[1]["time_to_budget"]
    code, out, _ = run_simulate(capsys, *words)
    assert code == 0 and "goodput" in out and "█" in out


def test_a_plan_says_how_many_learners(capsys) -> None:
    code, out, _ = run_simulate(capsys, "--plan", "--days", "2", "--seeds", "1", "--json")
    plan = json.loads(out)
    assert code == 0 and plan["learners"] == 8 and str(plan["learners"]) in plan["sentence"]


def test_the_command_and_python_give_the_same_answers(capsys) -> None:
    _, out, _ = run_simulate(capsys, "--chips", "16384", "--learners", "2", "--json")
    assert json.loads(out)[0]["goodput"] == pytest.approx(float(wb.simulate(chips=16384, learners=2).goodput), abs=1e-9)

    _, out, _ = run_simulate(capsys, "--plan", "--chips", "16384", "--json")
    assert json.loads(out)["goodput"] == wb.plan(chips=16384).goodput


@pytest.mark.parametrize(
    ("words", "is_ignored"),
    [("--method diloco --learners 2 --quorum 2", True), ("--plan --quorum 1", False)],
)
def test_a_quorum_that_has_no_effect_gets_a_warning(words: str, is_ignored: bool, capsys) -> None:
    code, _, err = run_simulate(capsys, *words.split(), "--days", "1", "--seeds", "1")
    assert code == 0 and ("quorum" in err) == is_ignored


def test_a_plan_refuses_a_quorum(capsys) -> None:
    assert run_simulate(capsys, "--plan", "--quorum", "2")[0] == 2


@pytest.mark.parametrize(
    ("words", "named"),
    [
        ("--mtbi-years=-1", "mtbi_years = -1"),
        ("--chips=1M --learners=3", "learners = 3 does not divide"),
        ("--chips=16,384", "16384, or 16, 384"),
        ("--chips=100 --set slice_chips=0.01", "slice_chips = 0.01"),
        ("--chips=100 --set slice_chips=200", "slice_chips = 200"),
        ("--chips=1G --days=36500", "allowed: one hour"),
        ("--days=40000", "100 years"),
        ("--set colour=3", "no 'colour'"),
        ("--set repair=soon", "repair = 'soon'"),
        ("--method=magic", "method = 'magic'"),
        ("--log=nothing.csv", "nothing.csv does not exist"),
    ],
)
def test_a_wrong_request_gets_one_line(words, named, capsys) -> None:
    code, out, err = run_simulate(capsys, *words.split())
    assert (code, out) == (2, "") and named in err and err.count("\n") == 1


def test_ctrl_c_leaves_what_was_done() -> None:
    results = wb.simulate(
        learners=[1, 2, 4, 8], days=20, seeds=30, progress=lambda *_: os.kill(os.getpid(), signal.SIGINT)
    )
    assert results.attrs["interrupted"] == 1 and 0 < int(results.seeds.sum()) < 120
    assert float(results.goodput.max()) > 0.5
