"""A run with a budget keeps it, and its schedule, through a stop, a kill and a return to a checkpoint."""

import itertools
import shutil
from contextlib import contextmanager

import numpy as np
import pytest

import workbench as wb
from tests.replay.runs import SECOND, config_of, live, replayed
from workbench.protocol.records import SYNCER, Kind, adopts_autosave
from workbench.replay.machines import Rerun, rerun_machines
from workbench.virtual import autosave, event_loop
from workbench.virtual.resume import resume_virtual
from workbench.virtual.train import train_virtual

STEP_TOKENS = 3 * 2 * 16
STEPS = 42
TOKENS = STEPS * STEP_TOKENS
SLOW = {"virtual.slow": (1.0, 1.0, 1.7)}
METHODS = {
    "decoupled": SLOW,
    "diloco": {"method": "diloco"},
}


def budget_config(corpus_path, method="decoupled"):
    return config_of(corpus_path).set(METHODS[method]).ending_at(tokens=TOKENS)


def kept_steps(records):
    """Return the steps of a run, without those that a return to a checkpoint has taken back."""
    steps = []
    parts = {}
    for record in records:
        if record.kind == Kind.STEP_ENDED:
            steps.append(record)
        elif record.kind == Kind.CHECKPOINT_RECORDED and record.process != SYNCER:
            parts[record.value, record.process] = record.seq
        elif record.kind == Kind.SYNCER_STARTED and record.detail.get("cut"):
            checkpoint = record.detail["cut"]["snapshot"]
            steps = [step for step in steps if step.seq < parts[checkpoint, step.process]]
    return steps


def check_budget(records):
    """The run has its tokens, and every step has read the schedule near the share of them that was spent."""
    steps = kept_steps(records)
    assert abs(sum(step.tokens for step in steps) - TOKENS) <= STEP_TOKENS
    spent_steps = np.cumsum([step.tokens for step in steps]) / STEP_TOKENS
    schedule_steps = [step.global_step + step.detail.get("schedule_offset", 0) + 1 for step in steps]
    assert np.abs(schedule_steps - spent_steps).max() <= 3
    assert {step.detail["decay_steps"] for step in steps if "decay_steps" in step.detail} == {STEPS}
    assert [record.reason for record in records if record.kind == Kind.RUN_ENDED][-1] == "tokens"


def test_a_loss_of_all_processes_keeps_the_budget(corpus_path, tmp_path):
    config = budget_config(corpus_path)
    calm = live(config).records
    last_step_s = max(record.time_ns for record in calm if record.kind == Kind.STEP_ENDED) / SECOND
    end_s = next(record.time_ns for record in calm if record.kind == Kind.RUN_ENDED) / SECOND
    losses = [(2.5, False), (2.5, True), ((last_step_s + end_s) / 2, False)]
    for number, (at_s, goes_back) in enumerate(losses):
        run = live(config, checkpoints=tmp_path / str(number), wanted=[1.2], losses=[(at_s, 0.5, goes_back)])
        check_budget(run.records)
        assert replayed(run).bit_exact
        assert Rerun(run.config, run.records).run(run.inputs).equal


def test_a_budget_of_time_goes_on_with_its_schedule_after_a_resume(corpus_path, tmp_path):
    config = config_of(corpus_path).set(SLOW).ending_at(seconds=4)
    for goes_back in (False, True):
        run = live(config, checkpoints=tmp_path / str(goes_back), wanted=[1.2], losses=[(2.5, 0.0, goes_back)])
        rates = [step.detail["measures"]["learning_rate"] for step in kept_steps(run.records)]
        assert rates[-1] == pytest.approx(config.inner.learning_rate * config.inner.min_lr_ratio, rel=0.25)
        assert replayed(run).bit_exact


@contextmanager
def ctrl_c_when(is_due):
    """Let training in virtual time see Ctrl-C once ``is_due`` holds for the syncer's state."""
    process_events = event_loop._process_events

    def interruptible(world, writer, progress, _, *arguments):
        return process_events(world, writer, progress, lambda: is_due(world.syncer.machine.state), *arguments)

    with pytest.MonkeyPatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(event_loop, "_process_events", interruptible)
        yield


MOMENTS = {
    "midway": lambda state: state.merges >= 20,
    "in_the_last_rounds": lambda state: bool(state.closing and state.closing.merged),
}


def test_a_stopped_run_resumes_to_its_budget_and_merges_its_last_work(corpus_path, tmp_path):
    with ctrl_c_when(MOMENTS["in_the_last_rounds"]):
        train_virtual(budget_config(corpus_path), tmp_path / "run")
    run = resume_virtual(tmp_path / "run")
    records = run.tape.wb.records()
    check_budget(records)
    last_step_ns = max(step.time_ns for step in kept_steps(records))
    merged_since = {r.fragment for r in records if r.kind == Kind.MERGED and r.time_ns > last_step_ns}
    assert merged_since == {0, 1, 2, 3}
    assert wb.replay(run.tape).verify().bit_exact
    assert rerun_machines(run.tape).equal


def test_a_finished_run_that_returned_to_a_checkpoint_can_be_stopped_and_resumed(corpus_path, tmp_path):
    train_virtual(budget_config(corpus_path).set(checkpoint_every=16), tmp_path / "run")
    with ctrl_c_when(MOMENTS["midway"]):
        resume_virtual(tmp_path / "run", checkpoint=1)
    check_budget(resume_virtual(tmp_path / "run").tape.wb.records())


class Lost(Exception):
    """The process is gone at this point."""


def lose(progress):
    if progress.merges >= 24:
        raise Lost


@pytest.mark.parametrize("has_weights", [True, False])
def test_an_autosave_keeps_the_budget(has_weights, corpus_path, tmp_path, monkeypatch):
    monkeypatch.setattr(autosave, "monotonic", itertools.count().__next__)  # a second for each event
    config = budget_config(corpus_path).set({"recovery": "peer", "machine.autosave_s": 150})
    with pytest.raises(Lost):
        train_virtual(config, tmp_path / "run", progress=lose)
    if not has_weights:
        (tmp_path / "run" / "slots").write_bytes(b"")
        shutil.rmtree(tmp_path / "run" / "memory", ignore_errors=True)  # only some file systems need this folder
    tape = resume_virtual(tmp_path / "run").tape
    assert any(map(adopts_autosave, tape.wb.records()))
    check_budget(tape.wb.records())
    assert wb.replay(tape).verify().bit_exact
