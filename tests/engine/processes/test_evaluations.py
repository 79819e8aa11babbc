"""The evaluator beside a run that is faster: requests wait, the oldest give way, and the last merge is evaluated."""

import contextlib
import io
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple

import numpy as np
import pytest

from tests.engine.real_runs import GUARD_S, of_kind, records_of, tiny, until
from tests.messages import assert_mentions
from workbench.analysis.reports import REPORTS
from workbench.analysis.run_summary import summary
from workbench.engine.launch import launch
from workbench.engine.learner.evaluations import LearnerEvaluations
from workbench.engine.processes.evaluation_backlog import COPIED_BYTES_MAX, WAIT_MAX_S, EvaluationBacklog
from workbench.engine.supervisor.coordinators import EvaluationCoordinator
from workbench.protocol.learner.state import LearnerCheckpoint, new_state
from workbench.protocol.records import Kind
from workbench.protocol.settings import fixed_settings_of, learner_settings_of
from workbench.supervisor.events import EvaluationStatus, ManagedProcess
from workbench.tape import open_tape

EVERY = 5


class Fleet(SimpleNamespace):
    """Stand-in for the fleet with the parts that `EvaluationCoordinator` uses; keeps all sent messages."""

    def __init__(self) -> None:
        self.asked: list[Any] = []
        self.to_syncer: list[Any] = []
        self.recorded: list[dict[str, Any]] = []
        self.messages: list[Any] = []
        super().__init__(
            evaluator=SimpleNamespace(send=self.asked.append, number=1),
            learners=[],
            outbox=SimpleNamespace(record=lambda process, kind, **columns: self.recorded.append(columns)),
            dispatch=self.messages.append,
        )

    def send_to_syncer(self, message: dict[str, Any]) -> bool:
        self.to_syncer.append(message)
        return True


def build_coordinator(fleet: Fleet) -> EvaluationCoordinator:
    return EvaluationCoordinator(
        fleet.evaluator,
        fleet.learners,
        outbox=fleet.outbox,
        send_to_syncer=fleet.send_to_syncer,
        dispatch=fleet.dispatch,
    )


def asked(merges: int) -> dict[str, Any]:
    return {"evaluate": merges, "versions": [merges], "tokens": merges}


def evaluated(merges: int) -> dict[str, Any]:
    return {"evaluated": merges, "versions": [merges], "tokens": merges, "loss": 1.0, "seconds": 9.0}


def test_the_end_waits_for_all_requests_and_a_new_evaluator_gets_the_open_ones() -> None:
    fleet = Fleet()
    evaluations = build_coordinator(fleet)
    evaluations.asked(asked(0))
    evaluations.on_message({"up": True})
    for merges in (5, 10, 15):
        evaluations.asked(asked(merges))
    evaluations.on_message(evaluated(0))
    evaluations.on_message({"missed": 5})
    assert (fleet.to_syncer, fleet.messages[-1]) == ([], EvaluationStatus(True, 9.0))
    fleet.evaluator.number = 2
    evaluations.asked(asked(16))
    evaluations.on_message({"up": True})
    assert [request["evaluate"] for request in fleet.asked] == [0, 5, 10, 15, 10, 15, 16]
    evaluations.on_message({"missed": 16})
    assert (fleet.to_syncer, fleet.messages[-1]) == ([{"evaluate_now": True}], EvaluationStatus(True, 9.0))
    evaluations.asked(asked(17))
    evaluations.on_message(evaluated(17))
    assert fleet.to_syncer == [{"evaluate_now": True}]
    assert fleet.messages[-1] == EvaluationStatus(False, 9.0), "the end of the run need not wait"
    assert [row["steps"] for row in fleet.recorded] == [0, 17]


def test_requests_wait_with_their_weights_within_limits_of_number_age_and_memory() -> None:
    now_s = [0.0]
    backlog = EvaluationBacklog(lambda versions: [np.array(versions)], COPIED_BYTES_MAX // 4, lambda: now_s[0])
    for merges in range(10):
        backlog.put(asked(merges))
    taken = [backlog.take() for _ in range(3)]
    assert [(waiting.request["evaluate"], waiting.weights) for waiting in taken] == [(0, [0]), (3, [3]), (4, None)]
    now_s[0] = WAIT_MAX_S + 1
    assert backlog.take().request == asked(9)
    backlog.put(asked(10))
    backlog.close()
    assert backlog.take() is None


def test_the_same_versions_are_not_evaluated_again() -> None:
    """The syncer's own request at the end of a run may cross the supervisor's request for its current versions."""
    fleet = Fleet()
    evaluations = build_coordinator(fleet)
    evaluations.on_message({"up": True})
    evaluations.asked(asked(17))
    evaluations.asked(asked(17))
    evaluations.on_message(evaluated(17))
    evaluations.asked(asked(17))
    assert (fleet.asked, fleet.to_syncer) == ([asked(17)], [])
    assert fleet.messages[-1] == EvaluationStatus(False, 9.0)


def test_another_follows_at_once_where_the_loss_falls_fast() -> None:
    fleet = Fleet()
    evaluations = build_coordinator(fleet)
    for merges, loss in ((0, 5.6), (10, 5.3), (20, 4.0), (23, 3.8)):
        evaluations.on_message({**evaluated(merges), "loss": loss})
    assert fleet.to_syncer == [{"evaluate_soon": True}], "from 5.3 to 4.0"


def test_a_negative_loss_does_not_count_as_falling_fast_unless_it_does() -> None:
    fleet = Fleet()
    evaluations = build_coordinator(fleet)
    for merges, loss in ((0, -2.0), (10, -2.0), (20, -1.9), (30, -3.0), (33, -3.1)):
        evaluations.on_message({**evaluated(merges), "loss": loss})
    assert fleet.to_syncer == [{"evaluate_soon": True}], "from -1.9 to -3.0"


def test_requests_follow_a_running_learner_and_each_is_recorded_once() -> None:
    fleet = Fleet()
    inboxes = [[], []]
    fleet.learners = [
        ManagedProcess("learner", f"L{m}", number=1, alive=True, ready=True, link=SimpleNamespace(send=inbox.append))
        for m, inbox in enumerate(inboxes)
    ]
    evaluations = build_coordinator(fleet)
    evaluations.in_learner = True
    evaluations.asked(asked(0))
    fleet.learners[1].stops = 1
    evaluations.asked(asked(5))
    assert inboxes == [[asked(0), asked(5)], [asked(0)]]
    for learner, merges in ((0, 0), (0, 5), (1, 0)):
        evaluations.on_learner_message(fleet.learners[learner], evaluated(merges))
    assert [row["steps"] for row in fleet.recorded] == [0, 5]
    evaluations.on_learner_message(fleet.learners[0], {"evaluation_failed": "RESOURCE_EXHAUSTED"})
    assert "RESOURCE_EXHAUSTED" in fleet.messages[-1].cause


def learner_state():
    config = tiny(state_limit_s=20.0)
    return new_state(0, 1, fixed_settings_of(config), learner_settings_of(config))


@pytest.mark.parametrize(
    ("field", "value", "batches", "answers"),
    [
        ("cut", LearnerCheckpoint(1, (0, 0), [True, True], taken=True), 60, [evaluated(7)]),
        ("cut", LearnerCheckpoint(1, (0, 0), [True, True]), 5, [{"missed": 7}]),
        ("wanted", {1: None}, 5, [{"missed": 7}]),
        ("stopping", True, 1, []),
        ("ending", "rounds", 1, []),
    ],
)
def test_a_long_evaluation_in_a_learner_gives_way(field, value, batches, answers) -> None:
    now_s = [0.0]
    state = learner_state()

    def answer(request, weights):
        setattr(state, field, value)
        for _ in range(60):
            now_s[0] += 1.0
            evaluations.on_batch()
        return evaluated(request["evaluate"])

    evaluator = SimpleNamespace(weights=lambda versions: None, sizes=[1], answer=answer)
    evaluations = LearnerEvaluations(evaluator, lambda job: job(), state, lambda: now_s[0])
    evaluations.backlog.put(asked(7))
    evaluations.start_if_due()
    assert (now_s[0], list(evaluations.answers)) == (batches, answers)


def test_a_learner_evaluates_for_a_tenth_of_its_time_and_survives_an_error() -> None:
    now_s = [0.0]

    def answer(request, weights):
        now_s[0] += 1.0
        return {"evaluated": 5 // request["evaluate"]}

    jobs = []
    evaluator = SimpleNamespace(weights=lambda versions: None, sizes=[1], answer=answer)
    evaluations = LearnerEvaluations(evaluator, jobs.append, learner_state(), lambda: now_s[0])
    for merges in (0, 1):
        evaluations.backlog.put(asked(merges))
    for now_s[0], started in ((0.0, 1), (9.9, 0), (10.0, 1), (99.0, 0)):
        evaluations.start_if_due()
        evaluations.start_if_due()
        assert len(jobs) == started
        while jobs:
            jobs.pop()()
    failure, success = evaluations.answers
    assert "ZeroDivisionError" in failure["evaluation_failed"]
    assert success == {"evaluated": 5}


class Slow(NamedTuple):
    """A run, and what was printed while its settings changed."""

    path: Path
    stderr_lines: list[str]


@pytest.fixture(scope="module")
def slow(tmp_path_factory: pytest.TempPathFactory, real_processes: None) -> Slow:
    """A run whose evaluations take longer than many merges; settings changed on the way, then stopped."""
    path = tmp_path_factory.mktemp("runs") / "slow"
    config = tiny(2, eval_every=EVERY, eval_batches=500)
    with launch(config, path) as run:
        until(lambda: run.status()["val_loss"] is not None, "the first evaluation is there")
        run.wait(rounds=run.status()["merges"] + 4 * EVERY, timeout_s=GUARD_S)
        with contextlib.redirect_stderr(io.StringIO()) as stderr:
            assert run.set(grace_s=0.1) == 1
            assert run.set(who="night shift", quorum=2) == 2
        run.stop()
    return Slow(path, stderr.getvalue().splitlines())


@pytest.mark.not_quick
def test_a_slow_evaluator_ends_with_the_last_merge_and_skips_none_in_silence(slow: Slow) -> None:
    records = records_of(slow.path)
    evals = of_kind(records, Kind.EVALUATED)
    merges = [record.steps for record in evals]
    total = len(of_kind(records, Kind.MERGED))
    print("evaluations after", merges, "of", total, "merges, each", [f"{r.detail['seconds']:.1f} s" for r in evals])
    assert merges[0] == 0 and merges[-1] == total, "round 0 first, the last merge last, also after a stop"
    assert merges == sorted(set(merges))
    assert [sum(record.detail["versions"]) for record in evals] == merges, "each names the versions that it is of"
    tape = open_tape(slow.path)
    assert np.asarray(tape["evals"].dataset["versions"]).sum(1).tolist() == merges
    metrics = summary(tape)
    assert (metrics["val_loss_first"], metrics["val_loss_last"]) == (evals[0].value, evals[-1].value)
    assert REPORTS["validation"](tape)["curve"]["merges"] == merges
    lacking = [due for due in range(0, total, EVERY) if not set(range(due, min(due + EVERY, total))) & set(merges)]
    assert REPORTS["validation"](tape)["skipped"] == lacking
    merged_s = np.r_[0, tape["merges"]["time_s"].values]
    np.testing.assert_allclose(tape["evals"]["time_s"], merged_s[merges])


@pytest.mark.not_quick
def test_changes_say_who_asked_and_what_has_no_effect(slow: Slow) -> None:
    changed = of_kind(records_of(slow.path), Kind.SETTING_CHANGED)
    assert [(r.detail["who"], r.detail["values"]) for r in changed] == [
        ("python", {"grace_s": 0.1}),
        ("night shift", {"quorum": 2}),
    ]
    (note,) = slow.stderr_lines
    assert_mentions(note, "workbench: grace_s ", "no effect", "grace = adaptive")
