"""A model with fewer tensors than the default of ``fragments`` trains with fewer, for as many steps."""

import json
from argparse import Namespace

import jax.numpy as jnp
import numpy as np
import pytest

import workbench as wb
from workbench.cli.main import build_parser, main
from workbench.cli.multihost import run_learner
from workbench.config import from_toml, load, to_toml
from workbench.config.checkpoint_schedule import has_preset_checkpoints
from workbench.config.fewer_fragments import may_need_fewer_fragments
from workbench.config.given_keys import given_keys
from workbench.config.length.conversions import steps_of_rounds
from workbench.engine.remote import join_settings
from workbench.models.building import manifest
from workbench.sweeps.planning import plan_sweep
from workbench.tape.outages import as_long
from workbench.training.tensors.default_fragments import fit_fragments

X = np.random.default_rng(0).standard_normal((120, 4), np.float32)
DATA = {"data": (X[:100], X[:100].sum(axis=1)), "validation": (X[100:], X[100:].sum(axis=1))}


def model(*, tensors=3):
    def loss(params, batch):
        return jnp.mean((batch[0] @ sum(params) - batch[1]) ** 2)

    return lambda key: [jnp.zeros(4) for _ in range(tensors)], loss


def config_of(**settings):
    return load(model=model, learners=2, **DATA, **settings)


@pytest.fixture(autouse=True)
def counts_in_this_process():
    jnp.zeros(1)


def test_defaults_that_count_merges_keep_their_steps():
    before = config_of(preset="tiny-4")
    after = fit_fragments(before)
    assert (after.fragments, after.sync_interval, after.overlap) == (3, 12, 2)
    assert (after.rounds, after.eval_every, after.checkpoint_every) == (225, 12, 30)
    assert steps_of_rounds(after) == steps_of_rounds(before)
    assert fit_fragments(from_toml(to_toml(before))) == after

    stored = from_toml(to_toml(after))
    assert fit_fragments(stored) == after
    assert has_preset_checkpoints(stored) and "rounds" not in given_keys(stored)
    assert stored.set(method="diloco").rounds == before.set(method="diloco").rounds


def test_values_of_the_user_remain_even_if_they_equal_the_default():
    after = fit_fragments(config_of(rounds=200).set(eval_every=50).set(seed=1))
    assert after == config_of(rounds=200, eval_every=50, seed=1, fragments=3)
    assert fit_fragments(config_of().ending_at(tokens=500)) == config_of(fragments=3, eval_every=12).ending_at(
        tokens=500
    )


def test_fragments_that_the_user_gave_are_refused(tmp_path):
    for config in (config_of(fragments=12).set(seed=1), config_of(fragments=4)):
        with pytest.raises(wb.ConfigError, match="3 tensors"):
            wb.train_virtual(config, tmp_path / "run")


@pytest.mark.parametrize("settings", [{"model.custom.tensors": 12}, {"method": "diloco"}, {"fragments": 2}])
def test_a_run_that_fills_its_fragments_is_stored_as_it_was(settings):
    config = config_of(**settings)
    assert to_toml(fit_fragments(config)) == to_toml(config)


@pytest.mark.parametrize(
    ("settings", "fragments"),
    [
        ({"model.frozen": "*,!*.attention.*"}, 8),
        ({"model.layers": 1, "model.tie_embeddings": True}, 11),
        ({"fragmentation": "layer"}, 5),
    ],
)
def test_a_built_in_model_gets_as_many_as_it_fills(settings, fragments):
    assert fit_fragments(load(**settings)).fragments == fragments


@pytest.mark.parametrize("kind", ["decoder", "moe", "vit"])
def test_a_built_in_model_is_only_taken_to_fill_fragments_that_it_does(kind):
    config = load(**{"model.kind": kind, "model.layers": 1})
    assert not may_need_fewer_fragments(config)
    assert len(manifest(config.model)) >= config.fragments


def test_a_sync_interval_below_the_default_of_fragments_needs_no_further_setting():
    for config in (config_of(sync_interval=4), config_of().set(sync_interval=4)):
        after = fit_fragments(config)
        assert (after.fragments, after.sync_interval, steps_of_rounds(after)) == (3, 4, 200)
    with pytest.raises(wb.ConfigError):
        config_of(fragments=12).set(sync_interval=5)  # 12 is no multiple of it


def test_a_pace_that_merges_at_every_step_gets_a_shorter_interval():
    after = fit_fragments(config_of(pace="any_step", **{"model.custom.tensors": 2}))
    assert (after.fragments, after.sync_interval, after.overlap, after.rounds) == (2, 2, 1, 200)


def test_a_run_under_a_cluster_keeps_the_steps_of_the_cluster():
    class Simulated:
        steps = 480

    assert steps_of_rounds(fit_fragments(as_long(Simulated, config_of()))) == 480


@pytest.mark.parametrize(
    ("swept", "fragments", "steps"),
    [
        ({"merge": ["rda", "mean"]}, [3, 3], 96),
        ({"method": ["decoupled", "diloco"]}, [3, 1], 24),
        ({"model.custom.tensors": [2, 3, 20]}, [2, 3, 12], 24),
        ({"method": ["decoupled", "diloco"], "model.custom.tensors": [1]}, [1, 1], 24),
    ],
)
def test_all_runs_of_a_sweep_make_equally_many_steps(swept, fragments, steps):
    cells = plan_sweep(swept, seeds=1, model=model, rounds=24, **DATA).cells
    assert [cell.config.fragments for cell in cells] == fragments
    assert {steps_of_rounds(cell.config) for cell in cells} == {steps}


def test_the_advice_of_the_note_keeps_the_steps_of_chosen_rounds_in_another_method(caplog):
    with caplog.at_level("INFO", logger="workbench"):
        fitted = fit_fragments(config_of(rounds=60))
    assert "set fragments=3" in caplog.text
    switched = config_of(rounds=60).set(fragments=3).set(method="diloco")
    assert steps_of_rounds(switched) == steps_of_rounds(fitted) == 240


def test_a_sweep_refuses_fragments_that_follow_its_sync_interval():
    def plan(intervals, **fixed):
        fixed |= {"model": model, "overlap": 1, "until_tokens": 50_000, **DATA}
        return plan_sweep({"sync_interval": intervals}, seeds=1, **fixed)

    varying = plan([2, 12])
    assert [cell.config.fragments for cell in varying.cells] == [2, 3]
    with pytest.raises(wb.ConfigError, match="fragments=2"):
        varying.check_cells()
    for even in (plan([2, 12], fragments=2), plan([4, 12])):
        assert len({cell.config.fragments for cell in even.cells}) == 1
        even.check_cells()


def test_python_and_the_command_train_what_the_stored_fragments_train(tmp_path, capsys):
    (tmp_path / "run.toml").write_text(to_toml(config_of()))
    assert main(["train", "--clock=virtual", "--json", f"--config={tmp_path}/run.toml", f"--out={tmp_path}/cli"]) == 0
    assert json.loads(capsys.readouterr().out)["merges"] == 50

    fitted = wb.train_virtual(config_of(), tmp_path / "fitted").tape
    given = wb.train_virtual(config_of(fragments=3, rounds=50, eval_every=12), tmp_path / "given").tape
    assert fitted.attrs["run_id"] == given.attrs["run_id"] == wb.open_tape(tmp_path / "cli").attrs["run_id"]
    assert wb.baseline(fitted).fragments == 1


def test_a_standalone_learner_joins_with_the_fragments_of_its_syncer(tmp_path, monkeypatch):
    joined = []
    monkeypatch.setattr(join_settings, "exec_learner", joined.append)
    (tmp_path / "run.toml").write_text(to_toml(config_of()))
    words = [f"--config={tmp_path}/run.toml", "--connect=tcp://127.0.0.1:7000", "--learner=0"]
    run_learner(build_parser("learner").parse_args(words, Namespace(debug=False)))
    assert from_toml(joined[0].config) == fit_fragments(config_of())
