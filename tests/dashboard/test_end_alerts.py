"""Alerts about runs that have ended, which a server finds in their folders."""

import json
import os
import shutil
import time

import pytest

import workbench as wb
from tests.engine.real_runs import kill_everything, tiny, until
from workbench.dashboard import site as sites
from workbench.dashboard.alerts import EndWatch
from workbench.dashboard.auth import new_access
from workbench.dashboard.folders import RunDirectories
from workbench.virtual.results import RunLost


@pytest.fixture(scope="module")
def finished(tmp_path_factory):
    path = tmp_path_factory.mktemp("ended") / "run"
    wb.train_virtual(tiny(2, rounds=6), path)
    return path


def written_now(path):
    """File times lag behind `time.time` by a tick of the kernel."""
    os.utime(path, (time.time(),) * 2)


def kinds(watch, path):
    return [alert.kind for _ in range(4) if (alert := watch.check(path))]


@pytest.mark.parametrize(("code", "expected"), [(0, []), (1, ["failed"]), (2, ["failed"]), (3, ["failed"])])
def test_an_exit_code_is_reported_once_also_after_a_rename(tmp_path, code, expected):
    watch = EndWatch()
    run = tmp_path / "run"
    run.mkdir()
    (run / "outcome.json").write_text(json.dumps({"code": code, "line": ""}))
    written_now(run / "outcome.json")
    assert kinds(watch, run) == expected
    assert kinds(watch, run.rename(tmp_path / "renamed")) == []
    assert kinds(EndWatch(), tmp_path / "renamed") == [], "it ended before this server started"


def test_a_run_in_virtual_time_that_was_cut_off(finished, tmp_path):
    watch = EndWatch()
    run = shutil.copytree(finished, tmp_path / "run")
    written_now(run / "journal")
    assert kinds(watch, run) == []
    shutil.rmtree(run / "tape")
    os.truncate(run / "journal", (run / "journal").stat().st_size * 3 // 4)
    written_now(run / "journal")
    assert kinds(watch, run) == ["died"]


def test_a_run_in_virtual_time_that_stalled(tmp_path):
    watch = EndWatch()
    run = tmp_path / "run"
    for_good = [{"kind": "kill", "learner": 1, "at_merge": 2, "down_s": 0}]
    with pytest.raises(RunLost) as ended:
        wb.train_virtual(tiny(2, rounds=50).set(quorum=2, lead=0, heartbeat_limit_s=2), run, faults=for_good)
    assert ended.value.outcome == "stalled"
    written_now(run / "journal")
    assert kinds(watch, run) == ["failed"]


@pytest.mark.usefixtures("real_processes")
def test_a_killed_run_reaches_the_command(tmp_path, monkeypatch):
    monkeypatch.setattr(sites, "GUARD_EVERY_S", 0.1)
    alerts = []
    monkeypatch.setattr(sites, "notify", lambda target, name, alert: alerts.append((name, alert.kind)))
    site = sites.Site(RunDirectories([tmp_path]), new_access())
    try:
        with wb.launch(tiny(2), tmp_path / "run") as run:
            run.wait(1)
            site.guard("a command")
            until(lambda: bool(site._watchers), "the server has seen the run")
            kill_everything(run)
        until(lambda: (f"{tmp_path.name}/run", "died") in alerts, "the alert is sent")
    finally:
        site.close()
