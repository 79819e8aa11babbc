"""Pairs, their answer on a page and warm workers last until an input changes. The demo's arms stand for training."""

import shutil
from copy import copy
from unittest import mock

import pytest

from tests.stored_inputs import HITS, changes  # noqa: F401
from workbench.dashboard.folders import DEMO
from workbench.effects import calibration, idle_workers, in_worker, workers
from workbench.effects.findings import read_findings
from workbench.effects.job import PairTask
from workbench.effects.planning import open_planner, plan_comparison
from workbench.effects.store import ARMS, read_pairs
from workbench.errors import ConfigError
from workbench.host.worker_pool import WorkerPool
from workbench.replay.what_if.plan import WhatIfQuestion
from workbench.sweeps.inputs import devices_of
from workbench.sweeps.recording import UserFiles

NAMES = [*HITS, "arithmetic", "library", "file"]


@pytest.fixture(scope="module")
def shipped():
    comparison = plan_comparison(open_planner(DEMO, False), WhatIfQuestion(without=("kill",), paired=True), None)
    for arm in (arm for pair in comparison.pairs.values() for arm in pair.values()):
        arm.points[-1].outer_steps = 1.0  # the demo's arms lack what today's training measures
        arm.route = comparison.plan.route
    return comparison


@pytest.fixture
def ask(shipped, changes, tmp_path, monkeypatch):  # noqa: F811
    """Function that returns the question with its stored pairs."""
    trainer = mock.Mock(train=lambda pair, arm: copy(shipped.pairs[pair][arm]))
    monkeypatch.setattr(in_worker, "ArmTrainer", lambda job: trainer)
    job = shipped.job._replace(run=str(tmp_path), files=UserFiles(named=[str(changes.helper)]))
    return lambda: shipped._replace(job=job, pairs=read_pairs(tmp_path, job.design.key))


def train(comparison, numbers):
    devices = devices_of(workers.estimate_workload(comparison.plan))
    for number in numbers:
        comparison.store_pair(
            number, {arm: in_worker.train_arm(comparison.job, number, arm, devices, {}) for arm in ARMS}
        )


@pytest.fixture(autouse=True)
def small_workload(shipped, monkeypatch):
    workload = workers.estimate_workload(shipped.plan)
    for module in ("workers", "comparison"):
        monkeypatch.setattr(f"workbench.effects.{module}.estimate_workload", lambda plan: workload)


@pytest.mark.parametrize("name", [*NAMES, "devices"])
def test_each_input_of_pairs_and_of_their_answer_in_turn(ask, changes, name, tmp_path):  # noqa: F811
    train(ask(), [0, 1])
    getattr(changes, name)()
    (answer,) = read_findings(tmp_path, 0)
    assert answer.is_outdated == ("outdated" in dict(ask().build_effect().caveats)) == (name not in (*HITS, "devices"))
    comparison = ask()
    assert comparison.choose_pairs_to_train(3) == ([2] if name in HITS else [0, 1, 2])
    train(comparison, [2])
    (answer,) = read_findings(tmp_path, 0)
    assert not answer.is_outdated and answer.pairs == len(ask().pairs) == (3 if name in HITS else 1)
    assert len(list(tmp_path.glob("effects/outdated-*/pair-*"))) == (0 if name in HITS else 2)


@pytest.mark.parametrize("name", [*NAMES, "devices"])
def test_a_calibration_serves_only_pairs_with_its_inputs(ask, changes, name, tmp_path, monkeypatch):  # noqa: F811
    shorter = ask()
    train(shorter, [0])
    getattr(changes, name)()
    row = ask()
    train(row, row.choose_pairs_to_train(1))
    (tmp_path / "effects" / calibration.CALIBRATION_PREFIX).mkdir()
    monkeypatch.setattr(calibration, "plan_comparison", lambda planner, question, horizon: shorter)
    monkeypatch.setattr(calibration, "_build_calibration_question", lambda parent: shorter.plan.question)
    (answered,) = calibration.add_calibration(mock.Mock(path=str(tmp_path)), [row], 0, mock.Mock())
    assert (answered is not row) == (name in HITS)


@pytest.mark.parametrize("name", [*NAMES, "devices"])
def test_only_valid_arms_are_shared(ask, shipped, changes, name, monkeypatch):  # noqa: F811
    first = ask().share_arms([0])
    monkeypatch.setattr(shipped.pairs[0]["unchanged"], "spec", first.job.spec)
    train(first, [0, 1])  # the second has no spec, like one from Ray or from an earlier release
    getattr(changes, name)()
    assert list(ask().share_arms([0, 1, 2]).shared_arms) == ([0] if name in HITS else [])


def test_an_edit_between_two_pairs_is_refused(ask, changes):  # noqa: F811
    comparison = ask()
    train(comparison, [0])
    changes.file()
    with pytest.raises(ConfigError):
        train(comparison, [1])
    assert list(ask().pairs) == [0]


def test_pairs_without_a_record_serve_only_built_in_code_and_get_no_new_ones(ask, tmp_path):
    shutil.copytree(DEMO / "effects", tmp_path / "effects")
    custom = ask()._replace(job=ask().job._replace(files=UserFiles(["def rule(): ..."])))
    assert [
        len(ask().choose_pairs_to_train(5)),
        len(ask().choose_pairs_to_train(6)),
        len(custom.choose_pairs_to_train(5)),
    ] == [0, 6, 5]
    train(ask()._replace(pairs={}), [0])
    assert list(ask().pairs) == [0]


@pytest.mark.parametrize("name", NAMES)
def test_each_input_of_warm_workers_in_turn(ask, changes, name, monkeypatch, request):  # noqa: F811
    request.addfinalizer(idle_workers.close_idle_workers)
    idle_workers.close_idle_workers()
    monkeypatch.setattr(workers, "usable_cores", lambda: 2)
    monkeypatch.setattr("workbench.training.devices.scheduler.usable_cores", lambda: 1)
    processes = set()
    monkeypatch.setattr(WorkerPool, "run", lambda pool, train, *task: processes.add(pool) or train(*task, {}))
    for edit in (changes.nothing, getattr(changes, name)):
        edit()
        workers.train_here(workers.estimate_workload(ask().plan), "", [PairTask(ask().job, 0)], lambda *_: None)
    assert len(processes) == (1 if name in HITS else 2)
