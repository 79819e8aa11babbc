"""Models that name the axes of their author's mesh. `test_mesh` trains them on several devices."""

from functools import partial

import jax
import jax.numpy as jnp
import pytest
from flax import linen, nnx

import workbench as wb
from tests.training.author_models import masked, mean_error
from tests.training.test_custom_models import config_of, learner_of
from workbench.config import ConfigError


def loss(model, batch):
    return mean_error(model(batch["x"]), batch)


class Net(nnx.Module):
    def __init__(self, rngs, style):
        self.kernel = nnx.Param(jax.random.normal(rngs.params(), (4, 4)), out_sharding=(None, "tp"))
        self.style = style

    def __call__(self, x):
        if self.style == "explicit":
            return jnp.dot(x, self.kernel[...], out_sharding=jax.P(("data", "fsdp"), None, "tp"))
        if self.style == "constrained":
            x = jax.jit(lambda x: jax.lax.with_sharding_constraint(x, jax.P(("data", "fsdp"), None, "model")))(x)
        return x @ self.kernel[...]


def plain(rngs):
    return Net(rngs, "plain"), loss


def constrained(rngs):
    return Net(rngs, "constrained"), loss


def explicit(rngs):
    return Net(rngs, "explicit"), loss


def losses_of(model, mesh=""):
    config = config_of(model, data=masked, fragments=1, **{"inner.mesh": mesh, "inner.gradient_accumulation_steps": 2})
    learner, program = learner_of(config)
    return [*(learner.step(n, n).loss for n in (1, 2)), program.scores(learner.params.read_fragments()).loss]


def test_constraints_change_nothing_on_one_device():
    expected = losses_of(plain)
    assert losses_of(constrained) == pytest.approx(expected, rel=1e-6)
    assert losses_of(explicit) == pytest.approx(expected, rel=1e-6)


class Sharded(linen.Module):
    @linen.compact
    def __call__(self, x):
        return linen.Dense(4)(jax.lax.with_sharding_constraint(x, jax.P("replica")))


def in_linen():
    return wb.Model(Sharded(), loss, example=masked(0, 0, 1))


def test_a_linen_module_meets_its_constraint_already_in_init():
    first, second, _ = losses_of(in_linen)
    assert first > 0 and second > 0


def test_the_mesh_of_a_notebook_is_set_aside_and_comes_back(tmp_path):
    mesh = jax.make_mesh((1,), ("tp",), (jax.sharding.AxisType.Explicit,))
    with jax.set_mesh(mesh):
        wb.train_virtual(config_of(explicit, data=masked, fragments=1, rounds=2, eval_every=0), tmp_path / "run")
        assert wb.replay(tmp_path / "run", trust=True).bit_exact
        assert jax.sharding.get_abstract_mesh() == mesh.abstract_mesh


def with_own_mesh(rngs):
    with jax.set_mesh(jax.make_mesh((1,), ("tp",))):
        return constrained(rngs)


def test_a_mesh_of_its_own_is_refused():
    """The model without that call is `constrained`."""
    with pytest.raises(ConfigError) as refusal:
        losses_of(with_own_mesh)
    assert (refusal.value.code, refusal.value.key) == ("conflict", "model")


class Placed(nnx.Module):
    """The `Net` in the styles of Flax's guide to explicit sharding, and of its tutorial on a ViT."""

    def __init__(self, rngs, style):
        spec = jax.P(None, "model") if style in ("initializer", "scan") else None
        self.kernel = nnx.Param(jax.random.normal(rngs.params(), (4, 4), out_sharding=spec))
        self.style = style

    def __call__(self, x):
        if self.style == "device_put":
            x = jax.device_put(x, jax.P("batch"))
        if self.style == "scan":
            layer = partial(jnp.dot, out_sharding=jax.P("data"))
            return jax.lax.scan(lambda x, kernel: (layer(x, kernel), None), x, self.kernel[...][None])[0]
        return x @ self.kernel[...]


def initializer(rngs):
    return Placed(rngs, "initializer"), loss


def device_put(rngs):
    return Placed(rngs, "device_put"), loss


def scan(rngs):
    return Placed(rngs, "scan"), loss


@pytest.mark.parametrize("model", [initializer, device_put])
def test_the_styles_of_flax_guides_change_nothing_on_one_device(model):
    assert losses_of(model) == pytest.approx(losses_of(plain), rel=1e-6)


def test_an_error_after_a_placement_is_reported_as_it_is():
    def mistaken(rngs):
        return Placed(rngs, "device_put"), lambda model, batch: model(batch["x"]) + batch["absent"]

    with pytest.raises(ConfigError, match="absent"):
        losses_of(mistaken)
