"""The arms of a script's effect begin at the fork if that gives the answer of arms from the start."""

import math
import shutil
import sys
from collections import Counter

import pytest

import workbench as wb
from tests.loop_client.fake_run import write_script
from workbench.config import from_toml, load, to_toml
from workbench.config.checkpoint_schedule import late_checkpoints
from workbench.effects import job
from workbench.effects.store import read_pairs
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
PREFETCHING = """
    def stream(buffer=np.zeros(4)):
        while True:
            buffer[:] = np.random.normal(1, 1, 4)
            yield buffer

    batches = learner.batches(stream())
    batch = next(batches) + np.random.rand()
    for step in learner.steps(200):
        loss = update(batch)
        batch = next(batches) + np.random.rand()
        learner.step(loss, 1)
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


def cost_of_kill(run, pairs):
    """Return the points of each arm by pair and name, and the codes of the caveats."""
    effect = wb.effect(run, without="kill", pairs=pairs)
    (folder,) = (path for path in (run / "effects").iterdir() if path.is_dir())
    stored = read_pairs(run, folder.name)
    shutil.rmtree(folder)
    points = {(number, name): arm.points for number, pair in stored.items() for name, arm in pair.items()}
    return points, set(dict(effect.caveats))


def test_a_late_effect_trains_little_more_than_the_steps_after_its_fork(tmp_path, monkeypatch, orders):
    run = train(tmp_path, PREFETCHING)
    orders.clear()
    points, caveats = cost_of_kill(run, pairs=2)
    assert not caveats & {"from_the_start", "same_data", "unequal_fork"}
    steps_after = sum(arm[-1].tokens for arm in points.values())
    assert steps_after < orders["step"] <= 1.5 * steps_after
    monkeypatch.setattr(job, "EARLY_FORK_SHARE", math.inf)
    from_start, _ = cost_of_kill(run, pairs=1)
    assert all(points[arm] == from_start[arm] for arm in from_start)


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
