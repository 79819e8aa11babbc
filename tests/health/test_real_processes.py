"""Slow encoding on real processes."""

import time

import numpy as np
import pytest

import workbench as wb
from tests.engine.real_runs import GUARD_S, NOTICES_SILENCE, of_kind, records_of, tiny
from tests.virtual.worlds import SECOND
from workbench.protocol.records import Kind
from workbench.replay.machines import rerun_machines

pytestmark = pytest.mark.usefixtures("real_processes")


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
