"""Statistics that a step combines lie in one fragment."""

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from flax import nnx

import workbench as wb
from tests.training.trial.trials import trial_note
from workbench.algorithms.fragments import FRAGMENTATIONS
from workbench.config import load
from workbench.training.tensors.run_tensors import count_filled_fragments, coupled_statistics_of, fragments_of

CODEBOOK = ("state.codes", "state.counts", "state.sums")


def codebook():
    def init(key):
        state = dict.fromkeys(["codes", "counts", "sums", "steps"], jnp.zeros(2))
        return {"params": {"scale": jnp.ones(2), "shift": jnp.ones(2)}, "state": state}

    def loss(variables, batch):
        params, state = variables["params"], variables["state"]
        counts = 0.9 * state["counts"] + (batch > 0).sum(axis=0)
        sums = 0.9 * state["sums"] + batch.sum(axis=0)
        codes = sums / (counts + 1e-5)
        error = jnp.mean((params["scale"] * batch + params["shift"]) ** 2)
        new_state = {"codes": codes, "counts": counts, "sums": sums, "steps": state["steps"] + 1}
        return error, {"state": new_state, "largest_code": codes.max()}

    return init, loss


def one_code_each(seed, learner, n):
    """Each learner chooses only its own code, whose true value is 3."""
    return np.tile(3 * np.eye(2, dtype=np.float32)[learner % 2], (4, 1))


def config_of(model=codebook, **settings):
    return load(model=model, data=one_code_each, data_shared="validation", learners=2, **settings)


def codebook_fragments(config):
    fragmentation = fragments_of(config)
    pairs = zip(fragmentation.tensors, fragmentation.assignment, strict=True)
    return {fragment for spec, fragment in pairs if spec.name in CODEBOOK}


def test_a_quotient_of_merged_statistics_stays_true_through_a_kill_and_replays(tmp_path):
    faults = tmp_path / "kill.toml"
    faults.write_text('fault = [{ kind = "kill", learner = 1, at_merge = 5, down_s = 0.1 }]')
    run = wb.train_virtual(config_of(rounds=12, eval_every=0), tmp_path / "run", faults=faults)
    np.testing.assert_allclose(run.tape.wb.logged(per="step")["largest_code"], 3, rtol=1e-4)
    np.testing.assert_allclose(wb.load_weights(run).params["state.codes"], 3, rtol=1e-4)
    assert wb.replay(run).bit_exact


@pytest.mark.parametrize("rule", FRAGMENTATIONS)
def test_every_rule_counts_a_group_as_one_tensor(rule):
    config = config_of(fragmentation=rule)
    assert coupled_statistics_of(config) == (CODEBOOK,)
    assert count_filled_fragments(config) == 4
    assert len(codebook_fragments(config.set(fragments=4))) == 1


def test_a_stored_run_keeps_its_fragments():
    assert len(codebook_fragments(config_of(fragments=4).set({"model.numerics": 4}))) > 1


def test_too_many_fragments_train_with_a_note_whose_advice_ends_it():
    assert "fragments=4" in trial_note(codebook, data=one_code_each, learners=2, sync_interval=6, fragments=6)
    assert trial_note(codebook, data=one_code_each, learners=2, sync_interval=6, fragments=4) is None


class Centred(nnx.Module):
    def __init__(self, rngs):
        self.norm = nnx.BatchNorm(2, rngs=rngs)
        self.total = nnx.Variable(np.zeros(2, np.float32))
        self.count = nnx.Variable(0)

    def __call__(self, x):
        self.total.set_value(self.total.get_value() + x.sum(axis=0))
        self.count.set_value(self.count.get_value() + len(x))
        return self.norm(x) - self.total.get_value() / self.count.get_value()


def test_the_loss_couples_what_it_reads_and_batch_norm_nothing():
    def centred(rngs):
        return Centred(rngs), lambda model, batch: jnp.mean(model(batch) ** 2)

    assert coupled_statistics_of(config_of(centred)) == (("count", "total"),)


def test_a_model_of_the_built_in_images_is_traced_on_images():
    def on_digits(rngs):
        def loss(model, batch):
            return jax.nn.softplus(model(batch[:, :-2].reshape(-1, 8, 8, 3) / 255)).mean()

        return nnx.BatchNorm(3, rngs=rngs), loss

    assert count_filled_fragments(load(model=on_digits).set({"model.kind": "vit"})) == 4
