"""Resume on another host, from the run's mirror."""

import shutil
from contextlib import suppress

import psutil
import pytest

import workbench as wb
from tests.engine.real_runs import GUARD_S, of_kind, tiny, until
from tests.object_stores import object_store
from tests.planted_files import changed, plant
from workbench.cli.main import main
from workbench.engine.control import address_of
from workbench.protocol.records import Kind
from workbench.replay.machines import rerun_machines
from workbench.tape.mirror.copies import open_mirror
from workbench.tape.run_folder import remove_run
from workbench.utils.ownership import foreign_files
from workbench.utils.run_layout import RUN_LAYOUT

pytestmark = pytest.mark.usefixtures("real_processes")

RULE = """
import os


def crashes(v, w, state, *, ctx):
    if ctx.round > 24:
        os._exit(70)
    return w @ v
"""


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_a_crashing_rule_is_replaced_in_a_resume_from_the_mirror(tmp_path):
    (tmp_path / "rule.py").write_text(RULE)
    mirror = tmp_path / "mirror"
    first = tmp_path / "first"
    second = tmp_path / "second"
    config = tiny(2, rounds=30, lead=3)
    run = wb.launch(config, first, merge=f"{tmp_path / 'rule.py'}:crashes", mirror=mirror)
    planted = plant(first / "logs", tmp_path / "elsewhere")
    with pytest.raises(wb.RunEnded, match="--set merge=mean"):
        run.wait(timeout_s=3 * GUARD_S)
    remove_run(first)
    assert [path.name for path in first.iterdir()] == ["logs"]
    planted |= plant(mirror, tmp_path / "elsewhere")

    assert main(["resume", str(mirror), "--trust", "--set", "merge=mean", "--out", str(second)]) == 0
    assert changed(planted) == []
    assert foreign_files(second, RUN_LAYOUT) == []
    tape = wb.open_tape(mirror)
    records = tape.wb.records()
    resumed = records.index(of_kind(records, Kind.SYNCER_STARTED)[-1])
    assert {r.reason for r in of_kind(records[resumed:], Kind.MERGED)} == {"mean"}
    assert len(of_kind(records, Kind.MERGED)) == 30, "no merge was lost"
    assert of_kind(records, Kind.RUN_ENDED)[-1].value == 30
    assert main(["replay", str(mirror), "--trust"]) == 0 and rerun_machines(tape).equal


@pytest.mark.timeout(900)
def test_a_run_that_is_lost_with_its_disk_resumes_from_a_timed_checkpoint(tmp_path):
    with object_store(tmp_path) as store:
        url = store.url("lost")
        first = tmp_path / "first"
        run = wb.launch(tiny(2, **{"machine.autosave_s": 2.0}), first, mirror=url, lease_s=2.0)
        run.await_control()
        until(lambda: (run.status()["mirror"]["checkpoint"] or 0) >= 2, "a timed checkpoint is mirrored")
        supervisor = psutil.Process(address_of(first).pid)
        for process in (supervisor, *supervisor.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):
                process.kill()
        run.stop()
        shutil.rmtree(first)
        newest = open_mirror(url).entry.contents.checkpoints[-1]

        with wb.resume(url, out=tmp_path / "second") as again:
            until(lambda: again.status().get("last_merge") and again.status()["phase"] == "running", "it runs")
            again.wait(rounds=again.status()["merges"] + 6, timeout_s=GUARD_S)
        tape = wb.open_tape(url)
    start = of_kind(tape.wb.records(), Kind.SYNCER_STARTED)[-1]
    assert start.epoch == 1 and start.detail["cut"]["snapshot"] >= newest
    assert wb.replay(tape).report.bit_exact and rerun_machines(tape).equal
