"""The work that a sweep spares its short runs: tapes of trials, and the start of workers."""

from contextlib import closing
from pathlib import Path

import pytest

from workbench.sweeps import dispatch, training
from workbench.sweeps.run_cache import train_all
from workbench.sweeps.training import axis_of, cells_of, order_of
from workbench.tape import open_tape
from workbench.testing.tiny import build_tiny_config
from workbench.training.devices import scheduler

CONFIG = build_tiny_config(None, {"learners": 2, "rounds": 4, "eval_every": 2})


def test_a_trial_has_the_result_of_a_run_without_writing_a_tape(tmp_path):
    (cell,) = cells_of(CONFIG, {}, [], [0])
    run = order_of(cell, tmp_path / "run", "")
    trial = order_of(cell, tmp_path / "trial", "")._replace(keeps_tape=False)
    result = training.train(trial)
    assert result["merges"] == 4 and result == training.train(run)
    assert Path(run.folder, "tape").exists() and not Path(trial.folder, "tape").exists()


def test_a_trial_that_stalls_keeps_its_tape(tmp_path, monkeypatch):
    monkeypatch.setattr("workbench.virtual.stalls.StallDetector.has_stalled", lambda self: True)
    (cell,) = cells_of(CONFIG.set(rounds=100), {}, [], [0])
    trial = order_of(cell, tmp_path, "")._replace(keeps_tape=False)
    assert training.train(trial)["outcome"] == "stalled"
    assert open_tape(trial.folder).attrs["closed"]


@pytest.fixture
def count_workers(tmp_path, monkeypatch):
    """Function that returns the workers that one sweep places for its next batch, on eight cores."""
    monkeypatch.setattr(scheduler, "usable_cores", lambda: 8)
    monkeypatch.setattr(scheduler._HostPlanner, "_workers_in_memory", lambda self, wanted: wanted)
    monkeypatch.setattr(dispatch, "_measured", lambda workers, order, workload, checks: workload)
    monkeypatch.setattr(dispatch, "run_tasks", lambda *given: False)

    def count(config, key, values):
        train_all(cells_of(config, {}, [axis_of(key, values)], [0]), tmp_path, crew=crew)
        return crew.workers.placement.workers

    with closing(dispatch.SweepCrew()) as crew:
        yield count


def test_further_workers_start_only_for_enough_work_and_then_stay(count_workers):
    assert count_workers(CONFIG, "merge", ["rda", "mean"]) == 1
    assert count_workers(CONFIG, "model.width", [16, 32]) == 2
    assert count_workers(CONFIG.set(rounds=1000), "inner.learning_rate", [0.1, 0.2, 0.3]) == 3
    assert count_workers(CONFIG, "merge", ["rda"]) == 3
