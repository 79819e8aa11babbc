"""Questions about a run with an injected preemption, whose notice outlasts the moment of its injection."""

import pytest

import workbench as wb
from tests.replay.runs import SECOND
from tests.replay.what_if.conftest import train_parent
from workbench.config import MachineConfig
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind

PREEMPTION = Fault("preempt", 1_234_567_890, learner=1, for_ns=2 * SECOND)


@pytest.fixture(scope="module")
def parent(corpus_path, tmp_path_factory):
    folder = tmp_path_factory.mktemp("preempted") / "run"
    return train_parent(corpus_path, folder, [PREEMPTION], quorum=2, rounds=40, machine=MachineConfig(notice_s=1.6))


def list_merges(records):
    return [(r.round, r.detail["learners"], r.time_ns, r.digest) for r in records if r.kind == Kind.MERGED]


def test_a_branch_at_which_nothing_changes_keeps_the_preemption(parent, tmp_path):
    fork_s = 1.6  # while the learner waits to hand in its work
    idle = Fault("slow", int(fork_s * SECOND), learner=0, for_ns=1, factor=1.0)
    answer = wb.what_if(parent.tape, added=[idle], out=tmp_path / "answer")
    assert list_merges(answer.tape.wb.records()) == list_merges(parent.run.records)


def test_without_the_preemption_there_is_no_outage(parent, tmp_path):
    assert parent.tape.wb.outages()["cause"].values.tolist() == ["preempt"]
    answer = wb.what_if(parent.tape, without="preempt", out=tmp_path / "answer")
    assert not answer.tape.wb.outages().sizes["outage"]
