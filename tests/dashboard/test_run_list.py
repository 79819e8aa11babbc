"""Rows of the start page about each run."""

import os
import time
from contextlib import closing
from copy import replace
from pathlib import Path

import pytest

from tests.analysis.run_sets.made_runs import LONG_ENOUGH, made
from tests.analysis.runs import CONFIG, simulated
from tests.analysis.tapes import taped
from tests.tapes import DEMO
from workbench.analysis.run_summary import facts
from workbench.config import preset, to_toml
from workbench.dashboard.auth import new_access
from workbench.dashboard.components.widgets import Browser
from workbench.dashboard.folders import RunDirectories, changed_s
from workbench.dashboard.session import Session
from workbench.dashboard.site import Site
from workbench.dashboard.start.run_actions import RunActions
from workbench.dashboard.start.run_list import (
    FAILED_TO_START,
    RUNNING,
    STARTING,
    STOPPED_AT_START,
    goodput_of,
    matches,
    pace_like,
    summary,
)
from workbench.dashboard.start.run_scan import RunScan
from workbench.dashboard.start.run_settings import differing
from workbench.dashboard.start.run_table import RunTable
from workbench.dashboard.urls import PageAddress
from workbench.engine.run_files import PLAN_FILE, save
from workbench.protocol.records import Kind
from workbench.tape import Recorder, open_tape
from workbench.tape.run_folder import OUTCOME_FILE, FileLock, RunFolder, create_run_folder


def test_a_run_says_its_state_results_settings_and_age(tmp_path: Path) -> None:
    run = tmp_path / "run"
    taped(run, simulated())
    hour_ago = time.time() - 3700
    os.utime(run / "journal", (hour_ago, hour_ago))
    row = summary(run)
    assert (row.state, row.merges, row.settings["learners"]) == ("✓ finished", 60, 3)
    assert row.changed_s == pytest.approx(hour_ago, abs=1)
    assert matches("learners=3", "run", row) and not matches("learners=30", "run", row)
    alike = tmp_path / "alike"
    taped(alike, simulated(), clock="real")
    pace = pace_like(CONFIG, [run, DEMO, alike])  # the first two are in virtual time
    assert pace is not None and pace[0] == alike and pace[1] > 1
    assert pace_like(CONFIG.set({"learners": 2}), [alike]) is None
    (run / OUTCOME_FILE).write_text('{"code": 3, "line": "lost"}', encoding="utf-8")
    assert summary(run).state == "✕ failed (exit code 3)"
    demo = summary(DEMO)
    assert f"{demo.losses[-1]:.3f}" == "2.230" and len(demo.losses) == 25 and round(demo.tokens or 0) == 397_056
    assert f"{goodput_of(DEMO, changed_s(DEMO)):.3f}" == "0.946"


def test_damaged_and_lost_runs_are_marked(tmp_path: Path) -> None:
    broken = tmp_path / "broken"
    broken.mkdir()
    (broken / "config.toml").write_text("learners = 2\n", encoding="utf-8")
    (broken / "journal").write_bytes(b"nothing of a journal")
    assert summary(broken).state.startswith("✕ damaged: no readable journal")
    assert not summary(broken).losses
    (broken / "tape").mkdir()
    assert summary(broken).state.startswith("✕ damaged: its tape")
    run = tmp_path / "run"
    taped(run, simulated()[:-40])
    assert summary(run).state == "✕ lost"


def test_a_run_is_running_until_its_supervisor_is_gone_and_then_has_the_state_of_its_tape(tmp_path: Path) -> None:
    run = made(tmp_path / "run", [6.0, 3.0], end="stopped", config=LONG_ENOUGH.set(rounds=40))
    (run / PLAN_FILE).write_text("{}")  # of real processes, and its outcome is yet to be written
    with FileLock(RunFolder(run).supervisor_lock, "the run"):
        assert summary(run).state == RUNNING
    assert summary(run).state == f"■ {facts(open_tape(run))['state']}" == "■ stopped"


def test_a_run_that_failed_to_start_has_its_cause(tmp_path: Path) -> None:
    folder = create_run_folder(tmp_path / "dead", to_toml(CONFIG))
    with FileLock(folder.supervisor_lock, "the run"):
        assert summary(folder.path).state == STARTING
        save(folder.path / OUTCOME_FILE, {"code": 2, "line": "no such device"})
    row = summary(folder.path)
    assert (row.state, row.cause) == (FAILED_TO_START, "no such device")


def test_a_run_that_was_stopped_as_it_started_has_not_failed(tmp_path: Path) -> None:
    folder = create_run_folder(tmp_path / "stopped", to_toml(CONFIG))
    save(folder.path / OUTCOME_FILE, {"code": 3, "line": "stopped before the run began"})  # as releases have stored it
    row = summary(folder.path)
    assert (row.state, row.cause) == (STOPPED_AT_START, "")


def test_the_filter_finds_a_grace_window_a_preset_and_a_method(tmp_path: Path) -> None:
    configs = {"a": preset("lab-4").set(grace="500ms"), "b": preset("tiny-4").set(method="data_parallel")}
    rows = {name: summary(create_run_folder(tmp_path / name, to_toml(config)).path) for name, config in configs.items()}
    expected = {"grace=500ms": "a", "grace=0.5": "a", "grace=fixed": "a", "grace=200ms": "", "grace=1e99s": ""}
    expected |= {"preset=lab-4": "a", "tiny-4": "b", "method=data_parallel": "b", "decoupled": "a"}
    assert {query: "".join(name for name in rows if matches(query, name, rows[name])) for query in expected} == expected


def test_a_diverged_run_is_not_listed_as_stopped(tmp_path: Path) -> None:
    records = simulated()
    end = next(index for index, record in enumerate(records) if record.kind == Kind.RUN_ENDED)
    records = [*records[:end], replace(records[end], reason="diverged"), *records[end + 1 :]]
    taped(tmp_path / "run", records)
    Recorder(tmp_path / "run").close()
    (tmp_path / "run" / "config.toml").write_text(to_toml(CONFIG.set(rounds=100)))
    assert summary(tmp_path / "run").state == "✕ diverged"


def test_faults_are_named_even_if_most_runs_have_them(tmp_path: Path) -> None:
    plans = [{}, {"chaos": "mtbi=20s,kinds=kill"}]
    calm, stormy = (
        summary(made(tmp_path / f"run-{number}", [6.0, 3.0], header={"faults": plan})).settings
        for number, plan in enumerate(plans)
    )
    assert ["kill" in text for text in differing([calm, stormy, stormy])] == [False, True, True]
    assert differing([stormy, stormy]) == ["", ""]
    assert "kill" in summary(DEMO).settings["faults"]


def test_a_stopped_run_has_the_share_of_its_nearest_limit(tmp_path: Path) -> None:
    def row_of(name, **limits):
        return summary(made(tmp_path / name, [6.0, 3.0], end="stopped", config=LONG_ENOUGH.set(**limits)))

    endless = row_of("endless", rounds="none")
    by_rounds = row_of("rounds", rounds=40)
    assert (endless.merges, endless.share, by_rounds.share) == (10, None, 0.25)
    assert differing([endless.settings, by_rounds.settings]) == ["rounds none", "rounds 40"]

    tokens = int(open_tape(tmp_path / "endless").wb.summary()["tokens_processed"])
    assert row_of("tokens", rounds=40, until_tokens=2 * tokens).share == 0.5


def test_a_saved_what_if_names_its_parent_and_the_filter_finds_it(tmp_path: Path) -> None:
    parent = made(tmp_path / "first", [6.0, 3.0])
    made(tmp_path / "other", [6.0, 3.1], header={"parent": {"run_id": "id", "path": str(parent)}})
    with closing(Site(RunDirectories([tmp_path]), new_access())) as site:
        session = Session(site, "view", "", PageAddress(find="what-if"))
        table = RunTable(session, RunScan(session), ())
    assert table.listed == [f"{tmp_path.name}/other"]
    assert table.widget.value["differs"][0].startswith("what-if of first")


def test_the_form_for_name_and_note_opens_again_after_a_reload(tmp_path: Path) -> None:
    create_run_folder(tmp_path / "first", to_toml(CONFIG))
    with closing(Site(RunDirectories([tmp_path]), new_access())) as site:
        session = Session(site, "control", "", PageAddress())
        table = RunTable(session, RunScan(session), ())
        actions = RunActions(session, table, Browser())
        actions.form.on_message({"values": {"note": "half a"}, "restored": {"run": f"{tmp_path.name}/first"}})
    assert (actions.form.visible, actions.form.again, table.selected) == (True, 0, [f"{tmp_path.name}/first"])
