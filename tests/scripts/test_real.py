"""A script's run on real processes: faults reach all of its processes, and a resume needs trust."""

from contextlib import closing

import psutil
import pytest

import workbench as wb
from tests.engine.real_runs import GUARD_S, Journal, of_kind, records_of, until
from tests.scripts.runs import SMALL, command, copies, is_gone, steps_of
from workbench.dashboard.auth import new_access
from workbench.dashboard.folders import RunDirectories
from workbench.dashboard.site import Site
from workbench.dashboard.start import housekeeping
from workbench.engine.remote.auth import new_listening
from workbench.engine.resume import standby
from workbench.protocol.records import Kind, process_of

pytestmark = pytest.mark.usefixtures("real_processes")

ENDLESS = SMALL | {"rounds": 10**6, "lead": 6}


def processes_of(run, learner):
    """Return a learner's script and the helper that it has started in another session."""
    processes = copies(psutil.Process(run.status()["learners"][learner]["pid"]))
    assert len(processes) == 2
    return processes


def after_the_rejoin(journal, kind):
    """Return the records of a kind that the second process of learner 1 has made."""
    joined = journal.since(1, Kind.LEARNER_JOINED, 2)
    return [record for record in of_kind(journal.records()[joined:], kind) if record.process == process_of(1)]


def test_a_stall_and_a_kill_reach_all_processes_of_the_script_and_the_run_replays(tmp_path):
    with wb.launch(out=tmp_path / "run", script=command("--helper", "--unseeded", "--blind"), **ENDLESS) as run:
        run.wait(rounds=1, timeout_s=GUARD_S)
        journal = Journal(run.path)
        until(lambda: journal.is_merged(0, 0) and journal.is_merged(1, 0), "both are merged")
        survivors = processes_of(run, 0)
        victims = processes_of(run, 1)
        run.stall(1, for_s=3600)
        until(lambda: all(process.status() == psutil.STATUS_STOPPED for process in victims), "all are suspended")
        run.kill(1, down_s=0.1)
        until(lambda: all(map(is_gone, victims)), "all are gone")
        until(lambda: after_the_rejoin(journal, Kind.STEP_ENDED), "its successor has stepped")
        until(lambda: journal.has_merged(1, Kind.LEARNER_JOINED, 2), "it is merged again")
        survivors += processes_of(run, 1)
    until(lambda: all(map(is_gone, survivors)), "no process is left")
    assert not list(run.path.glob("script/*/final.npz"))  # a stopped run may be resumed

    steps = steps_of(run.path, "L1")
    rejoined = next(step for step in steps if step["pid"] != steps[0]["pid"])
    # A peer that pauses for a second at that moment counts as stalled, and is not asked for its state.
    source = after_the_rejoin(journal, Kind.STATE_ADOPTED)[-1].reason
    has_peers_state = rejoined["before"] in {step["after"] for step in steps_of(run.path, "L0")}
    assert has_peers_state == (source == "peer")
    made = [(record.process, record.step) for record in of_kind(records_of(run.path), Kind.STEP_ENDED)]
    assert len(made) == len(set(made))
    assert wb.replay(run.path).bit_exact


def test_a_standby_and_a_resume_refuse_a_command_that_is_not_trusted(tmp_path, monkeypatch):
    mirror = str(tmp_path / "mirror")
    elsewhere = tmp_path / "elsewhere"

    def assert_refused(start, *arguments, **options):
        with pytest.raises(wb.ConfigError) as refusal:
            start(*arguments, **options)
        assert (refusal.value.code, elsewhere.exists()) == ("untrusted", False)

    with wb.launch(out=tmp_path / "run", script=command("--blind"), mirror=mirror, **ENDLESS | {"learners": 1}) as run:
        run.wait(rounds=1, timeout_s=GUARD_S)
        run.checkpoint()
        monkeypatch.setattr("workbench.config.custom_code.sources._sources", {})
        assert_refused(standby, mirror, new_listening("tcp://127.0.0.1:0", None), elsewhere)
    assert_refused(wb.resume, mirror, out=elsewhere)
    assert_refused(wb.resume, run.path)
    with closing(Site(RunDirectories([tmp_path]), new_access())) as site:
        assert_refused(housekeeping.resume, site, run.path)
