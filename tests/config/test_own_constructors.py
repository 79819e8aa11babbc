"""A dataclass whose author wrote its constructor is stored with the fields that it has, whatever that would do."""

import dataclasses

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

import workbench as wb
from workbench.config import ConfigError, RunConfig, registry
from workbench.config.custom_code.capture import capture_function, capture_optax
from workbench.config.custom_code.loading import execute
from workbench.training.preflight.custom_parts import naming_the_part


@jax.tree_util.register_pytree_node_class
@dataclasses.dataclass
class Table:
    """A layer such as ``eqx.nn.Embedding``, whose constructor takes the name of its field and checks the value."""

    weight: jax.Array

    def __init__(self, weight):
        if weight.ndim != 2:
            raise ValueError("a table has two axes")
        self.weight = weight

    def tree_flatten(self):
        return (self.weight,), None

    @classmethod
    def tree_unflatten(cls, _, children):
        table = object.__new__(cls)
        (table.weight,) = children
        return table


@dataclasses.dataclass
class Percent:
    share: float

    def __init__(self, share):
        self.share = share / 100


@dataclasses.dataclass(frozen=True, slots=True)
class FrozenPercent:
    share: float

    def __init__(self, share):
        object.__setattr__(self, "share", share / 100)


@dataclasses.dataclass
class Share:
    share: float

    def __init__(self, share):
        self.share = float(share)


def scaling_by(record):
    def scale(v):
        return record.share * v

    return scale


def test_an_optimiser_with_labels_in_the_classes_of_its_model_is_stored():
    params = {"slow": Table(jnp.ones((2, 2))), "fast": Table(jnp.ones((2, 2)))}
    labels = {name: jax.tree.map(lambda _, name=name: name, table) for name, table in params.items()}
    optimizer = optax.multi_transform({"slow": optax.sgd(0.25), "fast": optax.sgd(0.5)}, labels)
    rebuilt = execute(registry.FINISHED, capture_optax(optimizer, registry.FINISHED))()

    updates, _ = rebuilt.update(params, rebuilt.init(params), params)
    np.testing.assert_array_equal([updates["slow"].weight[0, 0], updates["fast"].weight[0, 0]], [-0.25, -0.5])


@pytest.mark.parametrize("record", [Percent(50), FrozenPercent(50)], ids=["plain", "frozen with slots"])
def test_a_constructor_does_not_act_twice(record):
    assert execute("scale", capture_function(scaling_by(record)))(4.0) == 2.0


def test_a_constructor_that_gives_the_same_fields_is_still_called_so_that_stored_digests_stay():
    assert "(share=0.5)" in capture_function(scaling_by(Share(0.5)))


def test_labels_in_a_copy_of_a_class_of_the_model_are_refused_with_a_remedy():
    trees = []
    for digest in ("0" * 16, "1" * 16):
        kind = dataclasses.make_dataclass("Net", ["weight"])
        kind.__module__ = f"workbench_part_{digest}"
        trees.append(jax.tree_util.register_dataclass(kind)(1.0))

    config = RunConfig().set({"inner.optimizer": "lion"})
    with pytest.raises(ConfigError, match="function of the params"), naming_the_part(config):
        jax.tree.map(max, *trees)


def test_a_pytree_whose_registration_was_not_stored_is_refused_by_name(tmp_path):
    class Unregistered:
        def tree_flatten(self):
            return (), None

    def net():
        return (lambda key: {"table": Unregistered()}), lambda params, x: x.mean()

    with pytest.raises(ConfigError, match=r"Unregistered.*decorator"):
        wb.train_virtual(out=tmp_path / "run", model=net, data=np.ones((200, 2), np.float32), rounds=1)
