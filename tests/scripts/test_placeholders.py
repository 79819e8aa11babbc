"""``{batch:N}`` and ``{steps}`` in a script's command, and the data-parallel arm that they give it."""

import json
import re
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

import workbench as wb
from workbench.config import ScriptConfig, from_toml, load, to_toml
from workbench.config.idle_settings import idle_in
from workbench.config.placeholders import BATCH_SCALE, STEPS, expanded_command
from workbench.config.sync_interval import with_rare_hand_overs
from workbench.engine.remote.handshake import claims_of, first_difference
from workbench.replay.what_if.changes import resolve_changes
from workbench.sweeps.conditions import under_conditions
from workbench.sweeps.planning import plan_sweep
from workbench.training.script.environment import script_environment
from workbench.training.script.length import with_steps
from workbench.training.script.placeholder_trials import TrialOutcome, check_batch

SCRIPT = [sys.executable, str(Path(__file__).with_name("sized.py"))]
COMMAND = [*SCRIPT, "--batch_size={batch:2}", "--max_steps", "{steps}"]
SMALL = {"learners": 2, "fragments": 2, "sync_interval": 4}


def refused_key(function, *args, **kwargs):
    with pytest.raises(wb.ConfigError) as refusal:
        function(*args, **kwargs)
    assert refusal.value.code == "conflict"
    return refusal.value.key


def final_of(folder):
    return json.loads(Path(folder, "final.json").read_text(encoding="utf-8"))


def test_other_braces_stay_text():
    texts = ["{batch}", "{batch:0}", "{batch:03}", "{batch:x}", "{steps:5}", "${steps}", "{{steps}}", "{}", "{folder}"]
    script = ScriptConfig((*texts, '{"b":{batch:3},"n":{steps}}'), batch_scale=4 / 3, steps=7)
    assert expanded_command(script) == [*texts, '{"b":4,"n":7}']


def test_a_stored_command_of_an_earlier_release_stays_text():
    config = with_steps(load(script=COMMAND))
    assert from_toml(to_toml(config)) == config
    released = from_toml(re.sub(r"(?m)^(batch_scale|steps) = .*\n", "", to_toml(config)))
    assert expanded_command(with_steps(from_toml(to_toml(released))).script) == COMMAND
    assert "batch_scale" not in to_toml(load(script=SCRIPT))


def test_steps_are_the_length_with_which_a_run_began():
    config = with_steps(load(script=COMMAND, rounds=10, **SMALL))
    assert config.script.steps == resolve_changes(config, {"rounds": 40}).config.script.steps == 20
    assert refused_key(with_steps, load(script=COMMAND).ending_at(tokens=100)) == STEPS
    assert refused_key(load, script=SCRIPT, **{STEPS: 20}) == STEPS
    assert first_difference(claims_of(config), claims_of(config.set({STEPS: 21}))).startswith(STEPS)


def test_data_parallel_has_the_batch_of_all_learners():
    config = load(script=COMMAND, learners=4, rounds=120)
    joint = from_toml(to_toml(config.set(method="data_parallel")))
    assert (joint.method, joint.learners, joint.script.batch_scale) == ("data_parallel", 1, 4)
    assert not idle_in(joint, "real")
    assert joint.set(learners=3).script.batch_scale == 3
    assert joint.set(method="decoupled") == config
    assert with_rare_hand_overs(joint)[0].sync_interval > 1
    assert refused_key(resolve_changes, config, {"method": "data_parallel"}) == "method"


def test_the_arms_of_a_study_share_the_global_batch_and_tune_the_inner_learning_rate():
    plan = plan_sweep("paper/parity", script=COMMAND, seeds=1)
    commands = [expanded_command(cell.config.script)[2:] for cell in plan.cells]
    assert commands == [[f"--batch_size={size}", "--max_steps", "1536"] for size in (8, 2, 16)]
    assert [search.start["inner.learning_rate"] for search in plan.searches.values()] == [1.0] * 3
    assert refused_key(plan_sweep, {"learners": [3]}, script=COMMAND, keep_global_batch=True) == BATCH_SCALE


def test_steps_follow_the_outages_of_each_arm():
    plan = plan_sweep("paper/failures", script=COMMAND, seeds=1)
    assert [under_conditions(cell.config, cell.conditions)[0].script.steps for cell in plan.cells] == [384, 211]
    assert (
        len(plan_sweep("paper/failures", script=COMMAND[:3], seeds=1).list_warnings()) == len(plan.list_warnings()) + 1
    )


def test_the_data_parallel_arm_is_the_script_alone_with_the_validation_set_of_all_arms(tmp_path, one_worker):
    study = {"seeds": 1, "tune": False, "total_steps": 12, "cluster": "none", "budget": "tokens", **SMALL}
    results = wb.sweep("paper/failures", script=COMMAND, out=tmp_path / "study", **study)
    assert results["tokens"].values.ravel().tolist() == [48, 48]
    assert {"validation_sets", "schedule_stages"}.isdisjoint(dict(wb.verdict(results).caveats))

    decoupled, joint = map(Path, results["run"].values.ravel())
    subprocess.run(
        [*SCRIPT, "--batch_size=4", "--validation_size=2"], cwd=tmp_path, env=script_environment(1), check=True
    )
    alone = final_of(tmp_path)
    in_run = final_of(joint / "script" / "final")
    np.testing.assert_allclose(in_run["weight"], alone["weight"], atol=1e-6)
    assert results["val_loss"].values[1, 0] == pytest.approx(alone["loss"], rel=1e-5) != in_run["loss"]
    assert wb.replay(joint).bit_exact
    baseline = wb.baseline(decoupled)
    assert (baseline.rounds, baseline.script.batch_scale, baseline.script.steps) == (12, 2, 12)


@pytest.mark.parametrize(
    ("flags", "key"),
    [
        (["--name={batch:2}"], BATCH_SCALE),
        (["--name={steps}"], STEPS),
        (["--max_steps={steps}", "--validation_size={steps}"], STEPS),
    ],
)
def test_a_misplaced_placeholder_is_refused(flags, key, tmp_path):
    assert refused_key(wb.train_virtual, out=tmp_path / "run", script=SCRIPT + flags, **SMALL, **{key: 8}) == key
    assert not (tmp_path / "run").exists()


def test_the_tokens_and_the_update_must_follow_the_batch():
    plain = TrialOutcome([10, 10], [2.0, 1.0], update_norm=1.0, loop_steps=0, val_loss=0.0)
    check_batch(plain._replace(tokens=[8, 13]), plain._replace(tokens=[37, 41], update_norm=0.9), 4)
    for tokens, update_norm in ((160, 0.9), (32, 0.9), (40, 1.0)):
        scaled = plain._replace(tokens=[tokens] * 2, update_norm=update_norm)
        assert refused_key(check_batch, plain, scaled, 4) == BATCH_SCALE
