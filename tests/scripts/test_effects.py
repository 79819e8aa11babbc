"""The arms of a script's effect begin at the fork if that gives the answer of arms from the start."""

import sys
from collections import Counter

import pytest

import workbench as wb
from tests.loop_client.fake_run import write_script
from workbench.config import from_toml, load, to_toml
from workbench.config.checkpoint_schedule import late_checkpoints
from workbench.sweeps.training import base_of
from workbench.training.script.process import ScriptProcess

pytestmark = pytest.mark.usefixtures("one_worker")

MODEL = """
    params = {name: np.zeros(4, "f4") for name in "ab"}
    moments = {name: np.zeros(4, "f4") for name in "ab"}
    learner = wl.join(params, moments, lambda params: 1 + ((params["a"] + params["b"] - 2) ** 2).sum())

    def update(batch, factor=0.02):
        for name, values in params.items():
            moments[name] += 0.5 * (batch - values - moments[name])
            values += factor * moments[name]
        return ((batch - values) ** 2).sum()
"""
LATE_STATE = """
    losses = []
    for step in learner.steps(200):
        losses.append(update(np.random.normal(1 + (len(losses) > 190), 1, 4)))
        learner.step(losses[-1], 1)
"""
KILL = {"kind": "kill", "learner": 1, "at_merge": 80, "down_s": 0.1}
SETTINGS = {"learners": 2, "fragments": 2, "sync_interval": 4, "faults": [KILL]}


@pytest.fixture
def orders(monkeypatch):
    """Count the orders that scripts get from this process, by kind."""
    counts = Counter()
    ask = ScriptProcess.ask

    def counted(self, order, *arguments, **keywords):
        counts[order["kind"]] += 1
        return ask(self, order, *arguments, **keywords)

    monkeypatch.setattr(ScriptProcess, "ask", counted)
    return counts


def train(folder, source, **settings):
    script = [sys.executable, str(write_script(folder, MODEL + source))]
    return wb.train_virtual(script=script, out=folder / "run", **SETTINGS | settings).path


def test_checkpoints_halve_the_rest_of_a_scripts_run_unless_it_is_short_swept_old_or_has_its_own():
    settings = {"script": ["python"], "fragments": 2, "sync_interval": 4, "rounds": 160}
    config = load(**settings)
    assert late_checkpoints(from_toml(to_toml(config))) == (80, 120, 140, 150)
    released = from_toml(to_toml(config).replace("\ncheckpoints = 4", ""))
    own_schedules = config.set(checkpoint_every=7), load(**settings, checkpoint_every=0)
    assert not any(map(late_checkpoints, (config.set(rounds=40), base_of(config, {}), released, *own_schedules)))


def test_state_that_acts_long_after_the_fork_sends_the_arms_to_the_start(tmp_path):
    run = train(tmp_path, LATE_STATE, checkpoint_every=19, learners=1, faults=[])
    effect = wb.effect(run, outer_learning_rate=0.4, from_round=160, pairs=1)
    assert "local step 192 " in dict(effect.caveats)["from_the_start"]
