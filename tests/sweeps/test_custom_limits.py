"""Refusals of settings that a custom model or custom data cannot follow, and trends of runs that did not."""

import json

import jax.numpy as jnp
import numpy as np
import pytest

import workbench as wb
from workbench.config.idle_settings import idle_in
from workbench.dashboard.new.experiment import Experiment
from workbench.errors import ConfigError
from workbench.run_plan import plan_run
from workbench.sweeps.parameter_counts import ParameterCounter
from workbench.sweeps.planning import plan_sweep
from workbench.training.batches.token_counts import TokenCounter, TokenSample

pytestmark = pytest.mark.usefixtures("one_worker")

MERGES = {"merge": ["rda", "mean"]}
LEARNERS = {"learners": [2, 4, 8]}
EXAMPLES = np.random.default_rng(0).standard_normal((200, 4), np.float32)
SHRINK = [{"kind": "shrink", "learner": 0, "at_s": 1}]


def line():
    def init(key):
        return {"w": jnp.zeros(4), "b": jnp.zeros(())}

    def loss(params, x):
        return jnp.mean((x @ params["w"] + params["b"] - jnp.sin(x.sum(axis=1))) ** 2)

    return init, loss


def batches(seed, learner, n, *, rows=16):
    return np.random.default_rng([seed, learner + 1, n]).standard_normal((rows, 4), np.float32)


SMALL = {"model": line, "learners": 2, "fragments": 2, "sync_interval": 4, "eval_batches": 2}


def refusal(call, *arguments, **options):
    with pytest.raises(ConfigError) as error:
        call(*arguments, **options)
    return error.value.code, error.value.key


@pytest.fixture
def uncounted(monkeypatch):
    """Let a plan do without the worker that counts tokens and parameters; no refusal depends on them."""
    monkeypatch.setattr(TokenCounter, "_draw_sample", lambda *_: TokenSample(16))
    monkeypatch.setattr(ParameterCounter, "count", lambda *_: 5)


def plan(settings=MERGES, data=batches, **options):
    return plan_sweep(settings, **{"seeds": 1, "data": data, **SMALL, **options})


@pytest.mark.parametrize(
    ("options", "key"),
    [
        ({"along": LEARNERS, "keep_global_batch": True}, "keep_global_batch"),
        ({"along": LEARNERS, "keep_global_batch": True, "settings": {}, "method": "adloco"}, "keep_global_batch"),
        (
            {"arms": {"a": {"data": batches}, "b": {}}, "data": EXAMPLES, "along": LEARNERS, "keep_global_batch": True},
            "keep_global_batch",
        ),
        ({"settings": {"batch_size": [4, 8]}}, "inner.batch_size"),
        ({"settings": {"batch_size": [4, 8]}, "method": "data_parallel", "fragments": 1}, "inner.batch_size"),
        ({"arms": {"small": {}, "large": {"batch_size": 16}}}, "inner.batch_size"),
        ({"along": {"scale": {1: {"learners": 2}, 2: {"learners": 4, "batch_size": 4}}}}, "inner.batch_size"),
        ({"along": {"model.width": [32, 64, 128]}}, "model.width"),
        ({"settings": {"data.shards": ["iid", "file"]}}, "data.shards"),
        ({"settings": {"model.seq_len": [16, 32]}, "data": EXAMPLES}, "model.seq_len"),
        ({"faults": SHRINK}, "kind"),
        ({"chaos": "mtbi=100s,kinds=kill,shrink", "data": EXAMPLES}, "kind"),
    ],
)
def test_a_sweep_that_its_runs_cannot_follow_is_refused_before_it_trains(options, key, tmp_path, uncounted):
    planned = plan(**options)  # a page plans a stored sweep in order to read it
    assert refusal(planned.run, tmp_path) == ("conflict", key)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    "options",
    [
        {"along": LEARNERS},
        {"along": LEARNERS, "keep_global_batch": True, "data": EXAMPLES},
        {"settings": {"batch_size": [4, 8]}, "data": EXAMPLES},
        {"settings": {"data.custom.rows": [4, 8]}},
        {"along": {"scale": {rows: {"data.custom.rows": rows, "batch_size": rows} for rows in (4, 8)}}},
        {"arms": {"parallel": {"method": "data_parallel", "fragments": 1, "batch_size": 8}, "decoupled": {}}},
        {"settings": {"model.seq_len": [16, 32]}, "data": "workbench_manual"},
    ],
)
def test_a_sweep_that_its_runs_follow_is_accepted(options, uncounted):
    assert plan(**options).check_cells() is None


def test_fewer_learners_keep_the_global_batch_of_a_function_by_accumulating(uncounted):
    planned = plan({}, along=LEARNERS, keep_global_batch=True, learners=8)
    planned.check_cells()
    inner = [cell.config.inner for cell in planned.cells]
    assert [(group.batch_size, group.gradient_accumulation_steps) for group in inner] == [(8, 4), (8, 2), (8, 1)]


def test_the_form_refuses_what_the_sweep_would(uncounted):
    experiment = Experiment(wb.RunConfig().set(model=line), varied={"model.width": [32, 64]})
    assert refusal(experiment.configs) == ("conflict", "model.width")


def test_a_run_notes_the_settings_that_its_parts_ignore():
    config = wb.RunConfig().set(model=line, data=batches)
    assert idle_in(config, "virtual") == idle_in(config.set(learners=2, method="data_parallel"), "virtual") == []
    assert idle_in(config.set(batch_size=16, global_batch=64), "virtual") == []
    notes = idle_in(config.set({"batch_size": 16, "model.width": 64}), "virtual")
    assert sorted(note.split()[0] for note in notes) == ["inner.batch_size", "model.width"]


def test_a_global_batch_of_a_function_is_met_or_refused(tmp_path):
    settings = SMALL | {"data": batches, "rounds": 2, "global_batch": 64}
    assert refusal(wb.train_virtual, out=tmp_path / "refused", **settings) == ("conflict", "global_batch")
    run = wb.train_virtual(out=tmp_path / "run", batch_size=16, **settings)
    assert set(run.tape["steps"]["tokens"].values.tolist()) == {64 // 2}


def test_a_question_about_a_global_batch_that_would_be_missed_is_refused(tmp_path):
    run = wb.train_virtual(out=tmp_path / "run", data=batches, rounds=4, checkpoint_every=2, **SMALL)
    assert refusal(wb.resume, run.path, 1, global_batch=64) == ("conflict", "global_batch")
    assert refusal(wb.what_if, run.path, global_batch=64, out=tmp_path / "answer") == ("conflict", "global_batch")
    assert refusal(wb.effect, run.path, global_batch=64, pairs=2) == ("conflict", "global_batch")


def test_custom_batches_cannot_shrink_in_a_run_a_what_if_or_a_resume(tmp_path):
    config = wb.RunConfig().set(data=EXAMPLES, rounds=4, checkpoint_every=2, **SMALL)
    assert refusal(plan_run, config, "virtual", SHRINK) == ("conflict", "kind")
    run = wb.train_virtual(config, out=tmp_path / "run")
    assert refusal(wb.what_if, run.path, added=SHRINK, out=tmp_path / "answer") == ("conflict", "kind")
    assert refusal(wb.resume, run.path, 1, batch_size=4) == ("conflict", "inner.batch_size")


@pytest.fixture(scope="module")
def study():
    """Return a study along 2 to 16 learners with a fixed global batch, in which the gap grows."""
    return wb.example_map("learners").isel(seed=slice(4))


def with_last_point(study, settings, **factors):
    """Return the study with other settings, and with multiples of some figures, in the runs of 16 learners."""
    study = study.copy(deep=True)
    texts = study["run_record"].astype(object).transpose("learners", ...)
    for index in np.ndindex(texts.shape[1:]):
        entry = json.loads(texts.values[(-1, *index)])
        entry["record"]["settings"] |= settings
        for name, factor in factors.items():
            entry["record"]["figures"][name] *= factor
        texts.values[(-1, *index)] = json.dumps(entry)
    return study.assign(run_record=texts)


@pytest.mark.parametrize(
    ("settings", "factors", "is_confounded"),
    [
        ({}, {}, False),
        ({}, {"step_share": 2}, True),
        ({}, {"tokens": 0.5, "step_share": 2}, True),
        ({}, {"step_share": 1.05}, False),
        ({"inner.gradient_accumulation_steps": 2}, {"step_share": 2}, False),
        ({"model.seq_len": 128}, {"step_share": 2}, False),
        ({"faults.under": "a cluster"}, {"step_share": 0.5}, False),
        ({"until.seconds": 10.0}, {"tokens": 0.5, "step_share": 2}, False),
    ],
)
def test_only_a_change_that_nobody_asked_for_confounds_a_trend(study, settings, factors, is_confounded):
    answer = wb.verdict(with_last_point(study, settings, **factors))
    assert ("not_held_fixed" in answer.finding.unfair) == is_confounded
    assert answer.trends[0].outcome == ("inconclusive" if is_confounded else "grows")


def test_the_stored_study_of_sizes_kept_what_it_should():
    answer = wb.verdict(wb.example_map("size"))
    assert not answer.finding.unfair and answer.trends[0].outcome == "shrinks"


def test_an_axis_that_changes_no_result_gets_a_caveat(study):
    same_runs = study.isel(learners=[0, 0, 0]).assign_coords(learners=[2, 4, 8])
    assert "no_effect" in dict(wb.verdict(same_runs).caveats)
    assert "no_effect" not in dict(wb.verdict(study).caveats)
