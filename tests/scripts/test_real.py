"""A script's run on real processes: faults reach all of its processes, and copies that fail are dealt with."""

from contextlib import closing

import numpy as np
import psutil
import pytest

import workbench as wb
from tests.engine.multihost_helpers import Command
from tests.engine.real_runs import GUARD_S, Journal, of_kind, records_of, until
from tests.scripts.runs import DILOCO, SMALL, assert_ended_once_on_final_weights, command, copies, is_gone, steps_of
from workbench.dashboard.auth import new_access
from workbench.dashboard.folders import RunDirectories
from workbench.dashboard.site import Site
from workbench.dashboard.start import housekeeping
from workbench.engine.remote.auth import new_listening
from workbench.engine.remote.script_comparison import other_script_warnings
from workbench.engine.resume import standby
from workbench.engine.run import RunEnded
from workbench.protocol.records import Kind, learner_of, process_of
from workbench.protocol.same_data import SAME_DATA, SAME_DATA_ADVICE
from workbench.tape.checkpoints.weights import stored_weights
from workbench.training.script.run_warnings import copy_warnings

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


def weights_of(run):
    return {name: values.tobytes() for name, values in stored_weights(run).params.items()}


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


@pytest.mark.slow
def test_diloco_has_the_same_weights_on_both_clocks_and_the_script_ends_once(tmp_path):
    with wb.launch(out=tmp_path / "real", script=command(), **DILOCO) as run:
        run.wait(timeout_s=GUARD_S)
    virtual = wb.train_virtual(out=tmp_path / "virtual", script=command(), **DILOCO)
    assert weights_of(run.path) == weights_of(virtual.path)
    assert run.tape["evals"]["loss"].values[-1] == virtual.tape["evals"]["loss"].values[-1]
    assert_ended_once_on_final_weights(run.path)


@pytest.mark.slow
def test_a_script_that_ends_by_itself_is_removed_and_the_last_one_ends_the_run(tmp_path):
    run = wb.launch(out=tmp_path / "run", script=command("--flaw", "ends", "--blind"), **ENDLESS)
    with run, pytest.raises(RunEnded, match=r"learner\.steps"):
        run.wait(timeout_s=GUARD_S)
    records = records_of(run.path)
    assert [record.reason for record in of_kind(records, Kind.LEARNER_LOST)].count("removed") == 1
    assert max(record.value for record in of_kind(records, Kind.PROCESS_STARTED)) == 1


@pytest.mark.slow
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


@pytest.mark.slow
def test_a_script_that_hangs_is_restarted_and_the_line_is_on_the_tape(tmp_path):
    script = command("--flaw", "hangs", "--only", "L1", "--blind")
    with wb.launch(out=tmp_path / "run", script=script, **SMALL | {"rounds": 10**6, "script.step_limit_s": 2.0}) as run:
        run.wait(rounds=1, timeout_s=GUARD_S)
        until(lambda: run.status()["learners"][1]["number"] > 1, "it is restarted")
    ended = of_kind(records_of(run.path), Kind.PROCESS_ENDED)[0]
    assert learner_of(ended.peer) == 1
    assert "script.step_limit_s" in ended.detail["line"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "named"),
    [
        (["raises_before_join"], "KeyError"),
        (["raises_at_once"], "ZeroDivisionError"),
        (["other_shape", "--only", "L1"], "second"),
        (["evaluate_raises"], "OSError"),
        (["raises_at_end"], "PermissionError"),
        (["same_losses"], SAME_DATA_ADVICE),
    ],
    ids=lambda value: value[0] if isinstance(value, list) else "",
)
def test_a_script_that_cannot_train_ends_the_run_with_its_cause(tmp_path, words, named):
    settings = DILOCO | {"rounds": 6 if words == ["raises_at_end"] else 10**6}
    run = wb.launch(out=tmp_path / "run", script=command("--flaw", *words), **settings)
    with run, pytest.raises(RunEnded, match=named):
        run.wait(timeout_s=GUARD_S)
    if named == SAME_DATA_ADVICE:
        assert of_kind(records_of(run.path), Kind.RUN_ENDED)[0].reason == SAME_DATA


@pytest.mark.slow
def test_a_mirrored_run_resumes_elsewhere_with_the_opt_state_of_its_checkpoint(tmp_path):
    settings = DILOCO | {"rounds": 40}
    mirror = str(tmp_path / "mirror")
    with wb.launch(out=tmp_path / "first", script=command("--unseeded"), mirror=mirror, **settings) as run:
        run.wait(rounds=3, timeout_s=GUARD_S)
    with wb.resume(mirror, out=tmp_path / "second") as resumed:
        resumed.wait(timeout_s=GUARD_S)
    last = steps_of(run.path, "L0")[-1]
    following = steps_of(resumed.path, "L0")[0]
    assert (following["n"], following["before"]) == (last["n"] + 1, last["after"])
    assert_ended_once_on_final_weights(resumed.path)
    assert wb.replay(resumed.path).bit_exact


@pytest.mark.slow
def test_standalone_learners_train_on_the_syncers_weights_and_other_tensors_are_refused(tmp_path):
    out = tmp_path / "run"
    settings = [f"--set={key}={value}" for key, value in SMALL.items()]
    settings += ["--keys", str(tmp_path / "keys")]
    script = ["--", *command("--unseeded", "--carry")]
    started = [Command(tmp_path, "syncer", "syncer", "--listen=tcp://127.0.0.1:0", f"--out={out}", *settings, *script)]

    def address():
        try:
            return wb.attach(out).status()["address"]
        except wb.ConfigError:
            return ""

    def learner(name, number, *words):
        where = ["--connect", address(), "--learner", str(number)]
        started.append(Command(tmp_path, name, "learner", *where, *settings, *script, *words))
        return started[-1]

    try:
        until(address, "the syncer listens")
        other = learner("other", 1, "--flaw", "other_shape")
        assert other.ended() == 2
        assert "second (5, 3)" in other.last
        members = [learner("first", 0), learner("second", 1, "--only", "nobody")]
        assert [process.ended() for process in (*members, started[0])] == [0, 0, 0]
    finally:
        for process in started:
            process.kill()
        if address():
            wb.attach(out).stop()
    assert_ended_once_on_final_weights(out)
    last_steps = {record.process: record.global_step for record in of_kind(records_of(out), Kind.STEP_ENDED)}
    with np.load(out / "script/final/final.npz") as saved:
        assert saved["step"] in last_steps.values()
    assert not copy_warnings(out)
    assert [(line[:2], "--only nobody" in line) for line in other_script_warnings(wb.open_tape(out))] == [("L1", True)]
    assert wb.replay(out, trust=True).bit_exact


@pytest.mark.slow
@pytest.mark.parametrize("is_virtual", [False, True])
def test_an_injected_hang_ends_by_the_limit_of_the_script_and_the_run_replays(tmp_path, is_virtual):
    settings = DILOCO | {"script": command(), "script_step_limit_s": 5.0, "machine_hang_limit_s": 3600.0}
    faults = [{"kind": "hang", "learner": 1, "at_merge": 1, "for_s": 0}]
    if is_virtual:
        wb.train_virtual(out=tmp_path / "run", faults=faults, **settings)
    else:
        with wb.launch(out=tmp_path / "run", faults=faults, **settings) as run:
            run.wait(timeout_s=GUARD_S)

    records = records_of(tmp_path / "run")
    (ended,) = of_kind(records, Kind.FAULT_ENDED)
    assert ended.detail["why"] == "process_ended"
    assert ended.value >= 4.8
    assert of_kind(records, Kind.MERGED)[-1].detail["learners"] == [0, 1]
    assert wb.replay(tmp_path / "run").bit_exact
