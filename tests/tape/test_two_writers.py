"""Results that two threads add to one file of a run at the same time are both kept."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from workbench.tape import loss_gain_file, run_files, task_score_file
from workbench.tape.loss_gain_file import LossGainFile, MergeLosses
from workbench.tape.run_files import EvaluationRow, add_evaluations, read_evaluations
from workbench.tape.task_score_file import TaskResult, TaskSetup, add_task_results, read_task_results


@pytest.fixture
def add_at_once(monkeypatch):
    """Call a function with 1 and with 2. Without a lock, both have read the file before either writes it."""

    def call(module, add):
        both_have_read = threading.Barrier(2)
        write = module.write_private

        def write_late(path, content):
            with suppress(threading.BrokenBarrierError):  # with a lock, the other thread never comes
                both_have_read.wait(timeout=0.3)
            write(path, content)

        monkeypatch.setattr(module, "write_private", write_late)
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(add, (1, 2)))

    return call


def test_evaluations(add_at_once, tmp_path):
    def add(merges):
        row = EvaluationRow(behind=merges, merges=merges, tokens=100, loss=2.5, yardstick="set")
        add_evaluations(tmp_path, "run", [row], {"digest": "set"})

    add_at_once(run_files, add)
    rows, _ = read_evaluations(tmp_path, "run")
    assert [row.merges for row in rows] == [1, 2]


def test_task_scores(add_at_once, tmp_path):
    def add(number):
        setup = TaskSetup(version="1.0", num_fewshot=0, documents=10, digest="0")
        add_task_results(tmp_path, "weights", [TaskResult(task=str(number), setup=setup, scores=[], lm_eval="0.4")])

    add_at_once(task_score_file, add)
    assert {result.task for result in read_task_results(tmp_path)} == {"1", "2"}


def test_loss_gains(add_at_once, tmp_path, monkeypatch):
    monkeypatch.setattr(loss_gain_file, "user_cache", lambda: tmp_path)
    file = LossGainFile(folder=None, run_id="run", validation_set="set")
    add_at_once(loss_gain_file, lambda merge: file.add([MergeLosses(merge, "ab", 2.5, 2.4, {})]))
    assert [losses.merge for losses in file.read()] == [1, 2]
