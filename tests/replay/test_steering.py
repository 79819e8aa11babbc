"""Policies that set live settings, and schedules of the outer learning rate, in runs that train."""

import numpy as np
import optax
import pytest

import workbench as wb
from tests.replay.runs import config_of
from workbench.analysis.compare.settings import read_run_settings
from workbench.analysis.reports import overview
from workbench.cli.main import main
from workbench.protocol.records import Kind
from workbench.replay.machines import rerun_machines

FAULTS = [
    {"kind": "kill", "learner": 1, "at_s": 1.0, "down_s": 0.5},
    {"kind": "kill_syncer", "at_s": 2.0, "down_s": 0.3},
]


def probe(v, w, state):
    mean = w @ v
    wb.log(noise=w @ np.square(v - mean).sum(1) / (mean @ mean))
    return mean


def controller(ctx, state=0.0):
    if ctx.last_merge is None:
        return {}
    state = 0.5 * state + 0.5 * ctx.logged["noise"]
    wb.log(smooth=state)
    return {"outer_learning_rate": 1 / (1 + state), "inner.learning_rate": 0.002 * ctx.loss}, state


def of_merges(tape, name):
    return [record.detail[name] for record in tape.wb.records() if record.kind == Kind.MERGED]


@pytest.fixture(scope="module")
def config(corpus_path):
    return config_of(corpus_path, eval_every=12)


@pytest.fixture(scope="module")
def steered(config, tmp_path_factory):
    return wb.train_virtual(config, tmp_path_factory.mktemp("steered") / "run", FAULTS, merge=probe, work=controller)


def test_a_controller_follows_logged_values_over_a_restart_and_replays(steered):
    logged = steered.tape.wb.logged("noise", "smooth")
    smooth = logged["smooth"].values
    np.testing.assert_array_equal(smooth, 0.5 * np.r_[0, smooth[:-1]] + 0.5 * logged["noise"].values)
    rates = set(of_merges(steered.tape, "outer_rate"))
    assert len(rates) > 10 and rates <= {0.5, *(1 / (1 + smooth))}
    assert wb.replay(steered.path, trust=True).bit_exact
    assert rerun_machines(steered.path).equal


def test_its_changes_are_no_interventions(steered):
    report = overview(steered.tape)
    assert report["incidents"]["settings_changed"] == []
    rates = 1 / (1 + steered.tape.wb.logged("smooth")["smooth"].values)
    changes = np.count_nonzero(np.diff(rates, prepend=0.5))
    assert {row["key"]: row["times"] for row in report["exchanges"]["steered"]}["outer_learning_rate"] == changes
    assert type(read_run_settings(steered.tape)["outer_learning_rate"]) is float


def test_in_a_what_if_it_decides_as_in_a_fresh_run(config, tmp_path):
    config = config.set({"merge": probe, "work": controller, "rounds": 12})
    parent = wb.train_virtual(config, tmp_path / "parent")
    fresh = wb.train_virtual(config, tmp_path / "fresh", outer_momentum=0.1)
    answer = wb.what_if(parent.path, outer_momentum=0.1, out=tmp_path / "answer")
    assert of_merges(answer.tape, "outer_rate") != of_merges(parent.tape, "outer_rate")
    assert of_merges(answer.tape, "outer_digest") == of_merges(fresh.tape, "outer_digest")

    held = wb.what_if(parent.path, outer_learning_rate=0.5, from_round=1, out=tmp_path / "held")
    assert set(of_merges(held.tape, "outer_rate")[2:]) == {0.5}
    assert "steered" in dict(held.caveats)


def test_a_schedule_spans_the_run_and_replays(config, tmp_path):
    schedule = optax.cosine_decay_schedule(0.7, config.rounds)
    run = wb.train_virtual(config, tmp_path / "run", FAULTS, outer_learning_rate=schedule)
    rates = [float(schedule(count)) for count in range(config.rounds)]
    assert of_merges(run.tape, "outer_rate") == run.tape.wb.logged()["outer_learning_rate"].values.tolist() == rates
    assert wb.replay(run.path, trust=True).bit_exact
    assert main(["inspect", str(run.path)]) == 0
