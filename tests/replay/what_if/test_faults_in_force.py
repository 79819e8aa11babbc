"""A what-if that changes nothing reproduces its parent, whichever faults are in force across whichever restarts."""

import pytest

import workbench as wb
from tests.replay.runs import SECOND, config_of
from tests.replay.test_budget_resume import ctrl_c_when
from tests.replay.what_if.conftest import train_parent
from workbench.config import MachineConfig, VirtualConfig
from workbench.faults import injector, kinds
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind
from workbench.virtual import lifecycle

MS = SECOND // 1000
START_NS = 900 * MS + 7
RESTARTS = [
    Fault("kill", 1510 * MS, learner=1, for_ns=500 * MS),
    Fault("kill_syncer", 3010 * MS, for_ns=300 * MS),
    Fault("exit", 4010 * MS, learner=1, for_ns=300 * MS),
    Fault("hang", 5910 * MS, learner=1),
]
IN_FORCE = {
    "working": [
        Fault("random", START_NS, learner=1, count=14),
        Fault("random", START_NS, learner=1, count=1000),
        Fault("miscompute", START_NS, learner=1, count=1000, share=0.3, part="result"),
        Fault("slow", START_NS, learner=1, factor=1.2),
        Fault("delay", START_NS, learner=1, delay_ns=4 * MS, jitter_ns=2 * MS),
        Fault("loss", START_NS, learner=1, share=0.03),
        Fault("bandwidth", START_NS, learner=1, bytes_per_s=1e7),
    ],
    "silenced": [
        Fault("bits", START_NS, learner=1, count=1000, part="moments"),
        Fault("cut", START_NS, learner=1, for_ns=2500 * MS),
        Fault("lose_down", START_NS, learner=1, count=3),
        Fault("stall", 1400 * MS, learner=1, for_ns=60 * SECOND),
    ],
}
"""Faults under which a learner takes part in merges, and faults under which it does not."""
EVEN = VirtualConfig(jitter=0.0, slow=(1.0, 1.013, 1.029))
"""Steps of even length, since a what-if has to draw the length of a step that a restart has cut short."""
SETTINGS = {"quorum": 2, "rounds": 90, "eval_every": 0, "virtual": EVEN, "machine": MachineConfig(hang_limit_s=2.0)}


def list_outcomes(tape):
    """Return the merges and the effects of corruptions."""
    kinds = (Kind.MERGED, Kind.FAULT_APPLIED)
    return [(r.kind, r.time_ns, r.digest, r.detail.get("seed")) for r in tape.wb.records() if r.kind in kinds]


def list_joins(tape):
    return [(r.peer, r.time_ns) for r in tape.wb.records() if r.kind == Kind.LEARNER_JOINED]


def branch_unchanged(tape, at_s, out):
    idle = Fault("slow", int(at_s * SECOND), learner=0, for_ns=1, factor=1.0)
    return wb.what_if(tape, added=[idle], out=out).tape


@pytest.fixture(scope="module", params=IN_FORCE)
def parent(request, corpus_path, tmp_path_factory):
    folder = tmp_path_factory.mktemp("in_force") / "run"
    return train_parent(corpus_path, folder, [*IN_FORCE[request.param], *RESTARTS], **SETTINGS)


@pytest.mark.parametrize("at_s", [0.7, 1.2, 4.7], ids=["before", "while_down", "restarted"])
def test_across_restarts(parent, at_s, tmp_path):
    assert any(record.kind == Kind.PROCESS_HUNG for record in parent.run.records)
    assert list_outcomes(branch_unchanged(parent.tape, at_s, tmp_path / "answer")) == list_outcomes(parent.tape)


@pytest.mark.parametrize("parent", ["silenced"], indirect=True)
def test_while_learners_try_to_connect(parent, tmp_path):
    child = branch_unchanged(parent.tape, 3.2, tmp_path / "answer")
    assert list_joins(child) == list_joins(parent.tape)
    assert list_outcomes(child) == list_outcomes(parent.tape)


@pytest.mark.parametrize("faults", IN_FORCE)
def test_across_a_resume(faults, corpus_path, tmp_path):
    config = config_of(corpus_path, quorum=2, rounds=40, virtual=EVEN)
    with ctrl_c_when(lambda state: state.merges >= 12 and state.opened_t > 13):
        wb.train_virtual(config, tmp_path / "run", kinds.FaultPlan(tuple(IN_FORCE[faults])))
    tape = wb.resume(tmp_path / "run").tape
    for at_s in (0.7, 2.5):  # before the stop, and after the resume
        assert list_outcomes(branch_unchanged(tape, at_s, tmp_path / f"{at_s}")) == list_outcomes(tape)


@pytest.mark.parametrize("arrived", [1, 2])
def test_across_a_stop_between_simultaneous_arrivals(arrived, corpus_path, tmp_path):
    def is_due(state):
        return state.merges >= 6 and any(len(round_.contributions) == arrived for round_ in state.rounds.values())

    with ctrl_c_when(is_due):
        wb.train_virtual(config_of(corpus_path, rounds=12, quorum=3, virtual=EVEN), tmp_path / "run")
    tape = wb.resume(tmp_path / "run").tape
    assert list_outcomes(branch_unchanged(tape, 0.2, tmp_path / "answer")) == list_outcomes(tape)


def test_across_a_resume_whose_processes_start_one_after_the_other(corpus_path, tmp_path, monkeypatch):
    start_learner = lifecycle.start_learner

    def start_in_turn(world, learner, *arguments):  # as the supervisor of real processes does
        world.call_later(learner * 120 * MS, start_learner, world, learner, *arguments)

    with ctrl_c_when(lambda state: state.merges >= 6):
        wb.train_virtual(config_of(corpus_path, rounds=12, virtual=EVEN), tmp_path / "run")
    with monkeypatch.context() as patch:
        patch.setattr(lifecycle, "start_learner", start_in_turn)
        tape = wb.resume(tmp_path / "run").tape
    child = branch_unchanged(tape, 0.2, tmp_path / "answer")
    assert list_joins(child) == list_joins(tape)
    assert list_outcomes(child) == list_outcomes(tape)


def test_a_corruption_of_an_earlier_release_stays_over_after_its_process(corpus_path, tmp_path, monkeypatch):
    def forget_faults(self, learner):
        self.active_faults.replace_faults(learner, [])

    with monkeypatch.context() as earlier_rules:
        earlier_rules.setattr(injector.FaultInjector, "end_process_faults", forget_faults)
        earlier_rules.setattr(kinds, "predict_end_ns", lambda fault, now, effect: now + fault.for_ns)
        faults = [Fault("flip", START_NS, learner=1, count=1000), RESTARTS[0]]
        tape = train_parent(corpus_path, tmp_path / "run", faults, quorum=2, rounds=36).tape
    assert max(time_ns for kind, time_ns, *_ in list_outcomes(tape) if kind == Kind.FAULT_APPLIED) < RESTARTS[0].at_ns
    for at_s in (0.7, 2.4):  # before the kill, and after the restart
        assert list_outcomes(branch_unchanged(tape, at_s, tmp_path / f"{at_s}")) == list_outcomes(tape)
