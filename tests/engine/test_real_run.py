"""Real processes: kills, a killed syncer, a killed supervisor, a dead owner; the tape replays bit for bit."""

import os
import signal
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import NamedTuple

import psutil
import pytest

import workbench as wb
from tests.engine.real_runs import GUARD_S, Journal, is_alive, of_kind, records_of, tiny, until
from tests.messages import assert_mentions
from tests.typed_dicts import mismatches
from workbench.analysis.run_summary import summary
from workbench.config import ConfigError
from workbench.engine import control
from workbench.engine.launch import Run, attach, launch
from workbench.protocol.events import LeaveRequested
from workbench.protocol.learner import input_log
from workbench.protocol.records import SYNCER, Kind, learner_of, process_of
from workbench.replay.exact import replay
from workbench.replay.machines import rerun_machines
from workbench.supervisor.status import RunStatus
from workbench.tape import open_tape
from workbench.tape.errors import TapeError
from workbench.tape.journal.file import JournalWriter, read_journal
from workbench.tape.ledger.book import is_balanced
from workbench.views.status import SILENT_S, describe_syncer_silence

pytestmark = pytest.mark.usefixtures("real_processes")

SWITCHED = {"merge": "median", "quorum": 3, "codec": "two_bit", "outer": "delayed_nesterov", "grace_gamma": 0.5}


class FaultyRun(NamedTuple):
    """A run that had faults and then stopped, with what was seen of it while it went on."""

    path: Path
    pids: list[int]
    runtime: str
    lost: tuple[int, int]
    refused: str
    silence: str
    status: RunStatus
    niceness: dict[str, int]


def learner_is_back(run: Run, learner: int, number: int) -> bool:
    """Whether the given start of a learner has made a step."""
    entry = run.status()["learners"][learner]
    return bool(entry["number"] == number and entry["state"] == "running" and entry.get("stepped") == number)


def merged(run: Run, more: int) -> None:
    """Wait for so many further merges."""
    run.wait(rounds=run.status()["merges"] + more, timeout_s=GUARD_S)


@pytest.fixture(scope="module")
def injected(tmp_path_factory: pytest.TempPathFactory) -> FaultyRun:
    """Three learners; two of them killed, one stalled, the syncer killed; then stopped in order."""
    path = tmp_path_factory.mktemp("runs") / "struck"
    with launch(tiny(eval_every=100), path) as run:
        run.wait(rounds=5, timeout_s=GUARD_S)
        refused = seconds_refused(run)
        run.kill(1, down_s=0.1)
        merged(run, 5)
        run.kill(2, down_s=0.1)
        until(lambda: learner_is_back(run, 1, 2) and learner_is_back(run, 2, 2), "both learners step again")
        journal = Journal(path)
        until(lambda: journal.has_merged(1, Kind.LEARNER_JOINED, 2.0), "it has a version of every fragment")
        terminated_pid = run.status()["learners"][1]["pid"]
        os.kill(terminated_pid, signal.SIGTERM)
        until(lambda: learner_is_back(run, 1, 3), "the learner that was told to go is replaced")
        run.stall(0, 0.3)
        before = run.status()["merges"]
        run.kill("syncer", down_s=0.01)
        until(lambda: run.status()["syncer"]["number"] == 2 and run.status()["merges"] > before, "it merges again")
        after = run.status()["merges"]
        merged(run, 20)
        silence = silence_of_a_stalled_syncer(run)
        with pytest.raises(ConfigError, match=r"merge = median.*quorum of 3 .*merge=median quorum=3") as conflict:
            run.set(merge="median")
        assert (conflict.value.code, conflict.value.key) == ("conflict", "merge")  # from the syncer's process
        assert run.set(SWITCHED) == 1
        with pytest.raises(ConfigError, match="fragments cannot change"):
            run.set(fragments=2)
        until(lambda: sum(r.reason == "median" for r in of_kind(journal.records(), Kind.MERGED)) >= 3, "medians")
        status = run.status()
        pids = [control.address_of(path).pid, *status["processes"]]
        niceness = {process.name(): process.nice() - os.nice(0) for process in map(psutil.Process, pids)}
        runtime = control.address_of(path).runtime
        run.stop()
        assert run.outcome() == (0, "")
    return FaultyRun(path, pids, runtime, (before, after), refused, silence, status, niceness)


def seconds_refused(run: Run) -> str:
    """Start a second supervisor and a second syncer; what the supervisor says."""
    with pytest.raises(TapeError, match=f"process {run.status()['syncer']['pid']}"):
        JournalWriter(run.path / "journal")  # what every syncer opens first
    second = subprocess.run(
        [sys.executable, "-m", "workbench.engine.supervisor.process", str(run.path)],
        capture_output=True,
        text=True,
        timeout=GUARD_S,
        check=False,
        stdin=subprocess.DEVNULL,
    )
    assert second.returncode == 2
    assert run.status()["phase"] == "running"
    return second.stderr


def silence_of_a_stalled_syncer(run: Run) -> str:
    """Stop the syncer for longer than it may be silent, and return what is said of it; it merges again afterwards."""
    assert run.status()["syncer"]["state"] == "running"
    run.stall("syncer", for_s=0.1)
    journal = Journal(run.path)
    until(lambda: "stall_syncer" in {r.reason for r in of_kind(journal.records(), Kind.FAULT_ENDED)}, "it is over")
    pid = run.status()["syncer"]["pid"]
    os.kill(pid, signal.SIGSTOP)  # not a stall: that ends by itself, perhaps before anybody has looked
    try:
        until(lambda: run.status()["syncer"]["state"] == "stopped", "the syncer is stopped")
        until(lambda: run.status()["syncer"]["silent_s"] > SILENT_S, "the syncer is silent")
        status = run.status()
    finally:
        os.kill(pid, signal.SIGCONT)
    merged(run, 3)
    until(lambda: describe_syncer_silence(run.status()) == "", "it is heard again")
    return describe_syncer_silence(status)


def test_a_stopped_run_leaves_no_process_or_runtime_file(injected: FaultyRun) -> None:
    until(lambda: not any(is_alive(pid) for pid in injected.pids), "all processes are gone")
    assert not Path(injected.runtime).exists()
    assert not (injected.path / "control.json").exists()
    with pytest.raises(ConfigError, match="is not running"):
        attach(injected.path)


def test_a_second_supervisor_is_refused_with_the_first_ones_pid(injected: FaultyRun) -> None:
    assert str(injected.pids[0]) in injected.refused


def test_the_status_has_the_declared_keys_and_types(injected: FaultyRun) -> None:
    assert mismatches(injected.status, RunStatus) == []


def test_only_learners_and_evaluator_yield_to_other_processes(injected: FaultyRun) -> None:
    batch = dict.fromkeys(("wb-L0", "wb-L1", "wb-L2", "wb-evaluator"), 5)
    assert injected.niceness == {"wb-supervisor": 0, "wb-syncer": 0, "wb-recorder": 0, **batch}


def test_a_stalled_syncer_is_reported_silent(injected: FaultyRun) -> None:
    assert injected.silence.startswith("stopped, silent for ")


def test_killed_learners_come_back_and_are_merged(injected: FaultyRun) -> None:
    records = records_of(injected.path)
    for learner in (1, 2):
        joins = [i for i, r in enumerate(records) if r.kind == Kind.LEARNER_JOINED and learner_of(r.peer) == learner]
        second = next(i for i in joins if records[i].value == 2.0)
        assert any(learner in r.detail["learners"] for r in of_kind(records[second:], Kind.MERGED))
        steps = [r.step for r in of_kind(records, Kind.STEP_ENDED) if learner_of(r.process) == learner]
        assert steps == list(range(1, len(steps) + 1)), "own steps are consecutive over both processes"


def test_a_learner_that_is_preempted_hands_in_its_work_and_the_tape_says_why(injected: FaultyRun) -> None:
    records = records_of(injected.path)
    (left,) = [r for r in of_kind(records, Kind.LEARNER_LOST) if r.reason == "left"]
    (ended,) = [r for r in of_kind(records, Kind.PROCESS_ENDED) if r.reason == "exit 143"]
    assert (left.peer, left.detail) == (ended.peer, {"who": "SIGTERM"}) and left.peer == process_of(1)
    assert_mentions(ended.detail["line"], "SIGTERM", "handed in")
    inputs = [row for row in read_journal(injected.path / "journal").inputs if row.process == left.peer]
    (notice_ns,) = [row.time_ns for row in inputs if isinstance(input_log.stored(row.data), LeaveRequested)]
    before_notice = [r for r in records if r.process == left.peer and r.time_ns <= notice_ns]
    step = of_kind(before_notice, Kind.STEP_ENDED)[-1].step
    # A fragment that was folded after that step holds no work of the learner's own.
    without_work = {r.fragment for r in of_kind(before_notice, Kind.UPDATE_FOLDED) if r.step == step}
    handed_in = {
        r.fragment
        for r in of_kind(records[: records.index(left)], Kind.MERGED)
        if dict(zip(r.detail["learners"], r.detail["steps_captured"], strict=True)).get(1, -1) >= step
    }
    assert handed_in | without_work == {0, 1, 2}


def test_a_killed_syncer_loses_no_merge(injected: FaultyRun) -> None:
    records = records_of(injected.path)
    versions: dict[int, int] = {}
    for record in of_kind(records, Kind.MERGED):
        assert record.version == versions.get(record.fragment, 0) + 1
        versions[record.fragment] = record.version
    assert injected.lost[1] > injected.lost[0]
    assert [r.reason for r in of_kind(records, Kind.SYNCER_STARTED)] == ["new", "restart"]
    exits = {r.reason for r in of_kind(records, Kind.PROCESS_ENDED) if learner_of(r.peer) == 0}
    assert exits == {"exit 0"}, "the learner that nobody killed lived through it"


def test_supervisor_records_every_start_and_end(injected: FaultyRun) -> None:
    records = records_of(injected.path)
    starts = of_kind(records, Kind.PROCESS_STARTED)
    assert all(r.detail["pid"] > 0 and r.detail["host"] and r.detail["fingerprint"]["jaxlib"] for r in starts)
    assert sorted(r.value for r in starts if r.peer == SYNCER) == [1.0, 2.0]
    killed = [r.peer for r in of_kind(records, Kind.PROCESS_ENDED) if r.reason == "SIGKILL"]
    assert sorted(killed) == [SYNCER, 4, 5]
    faults = of_kind(records, Kind.FAULT_INJECTED)
    assert [(r.reason, r.detail["effect"]) for r in faults] == [
        ("kill", 1),
        ("kill", 1),
        ("stall", 1),
        ("kill_syncer", 1),
        ("stall_syncer", 1),
    ]


def test_evaluations_are_of_committed_versions(injected: FaultyRun) -> None:
    evals = of_kind(records_of(injected.path), Kind.EVALUATED)
    assert evals[0].steps == 0
    assert all(sum(r.detail["versions"]) == r.steps for r in evals)
    assert evals[-1].value < evals[0].value


def test_ledger_of_a_faulty_run_balances(injected: FaultyRun) -> None:
    tape = open_tape(injected.path)
    assert tape.attrs["closed"]
    assert is_balanced(summary(tape))


def test_machine_makes_its_decisions_again(injected: FaultyRun) -> None:
    report = rerun_machines(injected.path)
    assert report.equal, report.first_difference
    assert report.lives == 2


def test_faulty_run_replays_bit_for_bit(injected: FaultyRun) -> None:
    report = replay(injected.path)
    assert report.bit_exact, report.first_difference
    merges = of_kind(records_of(injected.path), Kind.MERGED)
    assert report.merges == report.merges_compared == len(merges)
    assert {record.reason for record in merges} == {"rda", "median"}, "the rule was switched on the way"


def test_killed_supervisor_leaves_a_whole_tape_and_nothing_else(tmp_path: Path) -> None:
    path = tmp_path / "run"
    run = launch(tiny(), path)
    run.wait(rounds=5, timeout_s=GUARD_S)
    address = control.address_of(path)
    pids = run.status()["processes"]
    os.kill(address.pid, signal.SIGKILL)
    until(lambda: not any(is_alive(pid) for pid in pids), "all processes are gone")
    run.stop()
    assert not Path(address.runtime).exists()
    records = records_of(path)
    assert (records[-1].kind, records[-1].reason) == (Kind.RUN_ENDED, "supervisor_gone")
    tape = open_tape(path)
    assert tape.attrs["closed"]
    assert tape["events"].sizes["event"] == len(records)
    report = replay(path)
    assert report.bit_exact, report.first_difference
    assert report.merges_compared >= 5


SCRIPT = """
import sys, time
import workbench as wb
from tests.engine.real_runs import tiny, until

run = wb.launch(tiny(learners=2), sys.argv[1])
run.wait(rounds=3, timeout_s=120)
# A run without its owner has 4 s to end, which may be less than the recorder's imports take.
until(run.folder.tape.exists, "the recorder is up")
print(*run.status()["processes"], flush=True)
time.sleep(600)
"""


def test_run_ends_with_the_script_that_launched_it(tmp_path: Path) -> None:
    script = tmp_path / "script.py"
    script.write_text(textwrap.dedent(SCRIPT))
    path = tmp_path / "run"
    with subprocess.Popen([sys.executable, str(script), str(path)], stdout=subprocess.PIPE) as owner:
        assert owner.stdout is not None
        pids = [int(word) for word in owner.stdout.readline().split()]
        runtime = control.address_of(path).runtime
        owner.kill()
        owner.wait(GUARD_S)
    assert len(pids) >= 4
    until(lambda: not any(is_alive(pid) for pid in pids), "all processes are gone")
    until(lambda: not Path(runtime).exists(), "the runtime folder is gone")
    until(lambda: (path / "outcome.json").exists(), "the supervisor has left its word")
    assert open_tape(path).attrs["closed"]
    assert of_kind(records_of(path), Kind.RUN_ENDED)[0].reason == "owner_gone"


@pytest.mark.usefixtures("real_processes")
def test_a_grace_duration_that_is_set_right_after_the_launch_takes_effect_and_replays(tmp_path: Path) -> None:
    with launch(tiny(2), tmp_path / "run") as run:
        assert run.set(grace="20ms") == 1
        merged(run, 3)
        settings = run.status()["settings"]
    assert (settings["grace"], settings["grace_s"]) == ("fixed", 0.02)
    assert wb.replay(run).verify().bit_exact
