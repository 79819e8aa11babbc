"""Long rounds, a narrow link and slow encoding on real processes."""

import time

import numpy as np
import pytest

import workbench as wb
from tests.engine.real_runs import GUARD_S, NOTICES_SILENCE, PATIENT, Journal, of_kind, records_of, tiny, until
from tests.scripts.runs import command
from tests.virtual.worlds import SECOND
from workbench.config.sizes import parameters_of
from workbench.faults.kinds import Fault, FaultPlan
from workbench.protocol.records import Kind, process_of
from workbench.replay.machines import rerun_machines
from workbench.views.status import AlertTracker
from workbench.virtual.fuzz.long_rounds import LongRoundRegime

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_processes")]

STEP_S = 0.15
REGIME = LongRoundRegime.draw(seed=135, learners=3)
EQUAL_STEPS = {"machine.min_step_s": STEP_S, "sync_interval": 8, "pull_limit_min_s": 1.0}


def long_links(learners):
    delay_ns = int(REGIME.round_steps * STEP_S / 2 * SECOND)
    return [Fault("delay", 0, learner, delay_ns=delay_ns) for learner in range(learners)]


def restart_and_count_steps(run):
    """Kill L1, and return the steps of its next process before a merge has it."""
    journal = Journal(run.path)
    until(lambda: journal.is_merged(1, 0), "L1 is merged")
    run.kill(1, down_s=0.1)
    until(lambda: journal.has_merged(1, Kind.LEARNER_JOINED, 2), "L1 is merged again")
    records = journal.records()[journal.since(1, Kind.LEARNER_JOINED, 2) :]
    merge = next(record for record in of_kind(records, Kind.MERGED) if 1 in record.detail["learners"])
    return sum(step.process == process_of(1) for step in of_kind(records[: records.index(merge)], Kind.STEP_ENDED))


def test_a_restarted_learner_is_merged_and_a_narrow_link_is_named(tmp_path):
    assert (REGIME.round_steps, REGIME.narrow_learner) == (1.4, 2)
    config = tiny(3, fragments=4).set(EQUAL_STEPS)
    narrow = REGIME.narrow_link(4 * parameters_of(config.model) / (config.sync_interval * STEP_S))
    rows = []

    def is_named():
        status = run.status()
        rows[:] = [row for row in status["lost_work"] if (row["learner"], row["cause"]) == (2, "narrow_link")]
        return bool(rows) and ("starved", 2) in [alert[:2] for alert in AlertTracker().on_status(status)]

    with wb.launch(config, tmp_path / "run", faults=FaultPlan((*long_links(3), narrow))) as run:
        run.wait(rounds=4, timeout_s=GUARD_S)
        assert "update_codec=int4" in run.status()["model_note"]
        assert restart_and_count_steps(run) <= 8
        until(is_named, "the narrow link is named")
    assert rows[0]["settings"]["update_codec"] == "int4"
    assert wb.replay(run.path).verify().bit_exact and rerun_machines(run.tape).equal


def test_a_restarted_script_is_merged(tmp_path):
    settings = EQUAL_STEPS | PATIENT | {"learners": 2, "fragments": 3, "sync_interval": 6, "rounds": 10**6}
    faults = FaultPlan(tuple(long_links(2)))
    with wb.launch(out=tmp_path / "run", script=command("--blind"), faults=faults, **settings) as run:
        run.wait(rounds=2, timeout_s=GUARD_S)
        assert restart_and_count_steps(run) <= 8
    assert wb.replay(run.path, trust=True).verify().bit_exact and rerun_machines(run.tape).equal


def slow_codec():
    """A codec that takes longer for a learner's fragment 1 than the syncer waits for a heartbeat or for an answer."""

    def encode(differences, state, ctx):
        if ctx.fragment == 1:
            time.sleep(5.0)
        return differences.tobytes()

    return encode, lambda data, size: np.frombuffer(data, np.float32)


def test_a_learner_stays_connected_while_it_encodes(tmp_path):
    with wb.launch(tiny(1, 1, codec=slow_codec, **NOTICES_SILENCE), tmp_path / "run") as run:
        run.wait(timeout_s=GUARD_S)
    records = records_of(run.path)
    (pull,) = of_kind(records, Kind.PULL_SENT)
    (merge,) = of_kind(records, Kind.MERGED)
    assert merge.time_ns - pull.time_ns > 5 * SECOND
    assert {record.reason for record in of_kind(records, Kind.LEARNER_LOST)} <= {"left", "ended"}
    assert rerun_machines(run.tape).equal
