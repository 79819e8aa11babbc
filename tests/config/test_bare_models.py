"""A module that is given in place of the model's function gets that function shown."""

import jax.numpy as jnp
import numpy as np
import pytest
from flax import linen, nnx

import workbench as wb
from workbench.config import load
from workbench.models.custom import custom_model

batch = np.ones((2, 4), np.float32)
module = nnx.Linear(4, 2, rngs=nnx.Rngs(0))


def loss(model, batch):
    return jnp.mean(model(batch))


@pytest.mark.parametrize(
    ("given", "returned", "make"),
    [
        (module, "module, loss", lambda: (module, loss)),
        ((module, loss), "module, loss", lambda: (module, loss)),
        (nnx.Linear, "Linear(…), loss", lambda: (nnx.Linear(4, 2, rngs=nnx.Rngs(0)), loss)),
        (wb.Model(module, loss), "wb.Model(…)", lambda: wb.Model(module, loss)),
        (
            (linen.Dense(2), loss),
            "wb.Model(module, loss, example=batch)",
            lambda: wb.Model(linen.Dense(2), loss, example=batch),
        ),
    ],
    ids=["module", "pair", "class", "declaration", "linen"],
)
def test_the_refusal_shows_a_function_that_works(given, returned, make):
    for key in ("model", "model.custom"):
        with pytest.raises(wb.ConfigError) as refusal:
            load(**{key: given})
        assert refusal.value.code == "wrong_type"
        assert str(refusal.value).endswith(f"def make(): return {returned}")
    assert [spec.shape for spec in custom_model(load(model=make).model).tensors] == [(2,), (4, 2)]
