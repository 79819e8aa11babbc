"""The arms of a pair share every random draw after the fork, and no two pairs share one."""

import jax
import optax
import pytest

import workbench as wb
from tests.effects.null_questions import SOURCES, NoiseSource, base_config
from workbench.effects.store import read_pairs

pytestmark = pytest.mark.usefixtures("one_worker")
FORK_ROUND = 6


@pytest.fixture(autouse=True)
def equal_arms(monkeypatch):
    """Allow questions without a change, in which only the random draws can make a difference."""
    monkeypatch.setattr("workbench.effects.api.require_change", lambda planner, plan: None)


def noisy_sgd(learning_rate, ctx):
    return optax.sgd(learning_rate * jax.random.uniform(ctx.key))


CAUSES = {
    **{name: source for name, source in SOURCES.items() if name != "evaluation cadence"},
    "optimiser in the syncer": NoiseSource({"method": "elastic_data_parallel", "inner.optimizer": noisy_sgd}),
}


def unchanged_pairs(source, folder):
    """Return the points of two pairs that change nothing, by pair and arm."""
    config = base_config().set(source.settings)
    run = wb.train_virtual(config, folder / "run", faults=list(source.faults)).path
    wb.effect(run, from_round=FORK_ROUND, pairs=2)
    (stored,) = (run / "effects").iterdir()
    return [{name: arm.points for name, arm in pair.items()} for pair in read_pairs(run, stored.name).values()]


def test_without_randomness_all_pairs_are_alike(tmp_path):
    first, second = unchanged_pairs(NoiseSource({}), tmp_path)
    assert first == second


@pytest.mark.parametrize("cause", CAUSES)
def test_each_cause_alone_separates_the_pairs_but_not_their_arms_or_their_past(cause, tmp_path):
    first, second = unchanged_pairs(CAUSES[cause], tmp_path)
    assert first["changed"] == first["unchanged"]
    assert first["changed"][0] == second["changed"][0]
    assert first["changed"][-1] != second["changed"][-1]
