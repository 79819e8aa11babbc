"""A custom model's frozen trunk keeps its dtype and is stored once. Loading reports all problems of a model."""

import dataclasses
import re
import shutil
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from flax import nnx
from safetensors.numpy import load_file

import workbench as wb
from workbench.cli.main import main
from workbench.config import ConfigError, load
from workbench.config.custom_code import array_files
from workbench.models.custom import custom_model
from workbench.training.checkpoints.frozen_file import frozen_path, load_frozen
from workbench.training.tensors.initial_weights import frozen_values
from workbench.training.tensors.run_tensors import frozen_tensors_of

WIDTH = 64
TRUNK = np.random.default_rng(0).standard_normal((WIDTH, WIDTH)).astype(jnp.bfloat16)
SMALL = {"learners": 2, "rounds": 6, "sync_interval": 3, "fragments": 1, "eval_batches": 1}


def rows(seed, learner, n):
    return np.random.default_rng([learner + 1, n]).standard_normal((4, WIDTH), np.float32)


def loss(model, batch):
    return jnp.mean(model(batch) ** 2)


def lora(rngs):
    model = nnx.LoRALinear(WIDTH, WIDTH, lora_rank=2, param_dtype=jnp.bfloat16, rngs=rngs)
    model.kernel.set_value(TRUNK)
    model.codes = nnx.Param(jnp.arange(3, dtype=jnp.int8))
    return wb.Model(model, loss, frozen=nnx.Not(nnx.LoRAParam))


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    path = tmp_path_factory.mktemp("trunk") / "run"
    wb.train_virtual(out=path, model=lora, data=rows, checkpoint_every=2, **SMALL)
    return path


def assert_has_trunk(params):
    dtypes = {name: str(tensor.dtype) for name, tensor in params.items()}
    trained = {"lora.lora_a": "float32", "lora.lora_b": "float32"}
    assert dtypes == {"kernel": "bfloat16", "bias": "bfloat16", "codes": "int8", **trained}
    assert params["kernel"].tobytes() == TRUNK.tobytes()


def test_the_trunk_is_stored_once_and_comes_back_in_its_dtype(run):
    holders = [path for path in run.rglob("*") if path.is_file() and TRUNK.tobytes() in path.read_bytes()]
    assert [path.parent.name for path in holders] == ["arrays"]
    params = wb.load_weights(run).params
    assert_has_trunk(params)
    assert params["lora.lora_b"].any()


def test_the_run_resumes_and_replays(run, tmp_path):
    copy = shutil.copytree(run, tmp_path / "run")
    wb.resume(copy, checkpoint=1, trust=True)
    replay = wb.replay(copy, trust=True)
    assert replay.bit_exact
    assert_has_trunk(replay.report.weights())


def test_the_npz_file_of_a_replay_has_the_trunk_as_numbers(run, tmp_path):
    file = tmp_path / "weights.npz"
    assert main(["replay", str(run), "--trust", "--weights-only", "--upto=1", f"--out={file}"]) == 0
    with np.load(file) as weights:
        np.testing.assert_array_equal(weights["kernel"], TRUNK.astype(np.float32), strict=True)
        assert weights["codes"].dtype == np.int8


def test_an_export_has_the_trunk_and_starts_another_run(run, tmp_path):
    export = tmp_path / "weights.safetensors"
    wb.export(run, "safetensors", export)
    assert_has_trunk(load_file(export))
    frozen = frozen_values(load(model=lora, data=rows, **SMALL, **{"model.pretrained": str(export)}))
    np.testing.assert_equal(frozen, load_frozen(run))
    assert [tensor.dtype for tensor in frozen.values()] == [tensor.dtype for tensor in load_frozen(run).values()]


@pytest.mark.parametrize("damage", ["changed", "cut", "deleted"])
def test_a_damaged_array_of_the_trunk_is_named_and_the_advice_works(run, damage, tmp_path, monkeypatch):
    monkeypatch.setattr(array_files, "_folders", {})  # as in a new process
    copy = shutil.copytree(run, tmp_path / "run")
    (array,) = (copy / "parts/arrays").glob("*.npy")
    content = array.read_bytes()
    array.unlink()
    if damage != "deleted":
        array.write_bytes(content[:200] if damage == "cut" else content[:-1] + bytes([content[-1] ^ 1]))
    with pytest.raises(wb.TapeError, match=array.name) as refusal:
        wb.load_weights(copy)
    assert not any(word in str(refusal.value) for word in ("--recompute", "trust=", frozen_path(copy).name))
    array.write_bytes(content)
    assert_has_trunk(wb.load_weights(copy).params)


def test_a_copy_of_the_run_without_its_arrays_finds_those_of_the_process(run, tmp_path):
    copy = shutil.copytree(run, tmp_path / "run", ignore=shutil.ignore_patterns("arrays"))
    assert load_frozen(copy)["kernel"].tobytes() == TRUNK.tobytes()


def with_norm(rngs, *, choice="filter"):
    model = nnx.Sequential(nnx.BatchNorm(WIDTH, rngs=rngs), nnx.LoRALinear(WIDTH, 2, lora_rank=2, rngs=rngs))
    choices = {
        "filter": nnx.Not(nnx.LoRAParam),
        "mixed": [nnx.PathContains("kernel"), "*.mean"],
        "statistics": nnx.BatchStat,
    }
    return wb.Model(model, loss, frozen=choices[choice])


def frozen_names(model, **settings):
    return [spec.name.removeprefix("layers.") for spec in frozen_tensors_of(load(model=model, data=rows, **settings))]


def test_a_filter_selects_among_params_and_globs_come_after_it():
    assert frozen_names(with_norm) == ["0.bias", "0.scale", "1.bias", "1.kernel"]
    assert frozen_names(with_norm, **{"model.frozen": "!*.bias"}) == ["0.scale", "1.kernel"]
    assert frozen_names(with_norm, **{"model.custom.choice": "mixed"}) == ["0.mean", "1.kernel"]
    with pytest.raises(ConfigError, match="BatchStat"):
        frozen_names(with_norm, **{"model.custom.choice": "statistics"})


def declaring(rngs, *, frozen="none", layers="", kinds="none"):
    model = nnx.Sequential(nnx.Linear(WIDTH, 2, rngs=rngs), nnx.Linear(2, 2, rngs=rngs))
    forms = {
        "none": None,
        "dict": {"layers.0.*": True, "layers.1.*": False},
        "keys": {"layers.0.*": True},
        "module": model.layers[0],
        "param": model.layers[0].kernel,
        "function of a name": lambda name: "0" in name,
        "regex": re.compile("layers.0.*"),
        "number": 3,
        "tag": nnx.Not("layers.1.*"),
        "globs": "*,!layers.1.*",
        "function": lambda path, param: 0 in path,
        "generator": (name for name in ["layers.0.*"]),
    }
    return wb.Model(model, loss, frozen=forms[frozen], layers=layers, kinds={"none": {}, "list": ["head"]}[kinds])


def refusal_of(**options):
    with pytest.raises(ConfigError) as refusal:
        frozen_names(declaring, **{f"model.custom.{name}": value for name, value in options.items()})
    assert refusal.value.code == "conflict"
    return str(refusal.value)


@pytest.mark.parametrize("form", ["dict", "module", "param", "function of a name", "regex", "number"])
def test_frozen_of_a_wrong_form_is_named_beside_the_other_problems(form):
    line = refusal_of(frozen=form, layers="(", kinds="list")
    assert all(word in line for word in ("3 problems", "frozen", "nnx.Not", "layers", "kinds"))


def test_a_stored_run_freezes_all_keys_of_a_dict():
    def model(rngs):
        declared = declaring(rngs)
        return wb.Model(declared.module, loss, frozen={"layers.0.bias": True, "layers.1.bias": False})

    assert frozen_names(model, **{"model.numerics": 4}) == ["0.bias", "1.bias"]


@pytest.mark.parametrize("layers", ["layers", "(layers)", "(x)?layers"])
def test_layers_without_a_group_of_digits_is_named(layers):
    assert repr(layers) in refusal_of(layers=layers)


def test_a_refusal_quotes_the_filter_and_the_advised_forms_work():
    assert "Not(WithTag('layers.1.*'))" in refusal_of(frozen="tag")
    for form in ("globs", "function", "generator", "keys"):
        settings = {"model.custom.frozen": form, "model.custom.layers": r"layers.(\d+)"}
        assert frozen_names(declaring, **settings) == ["0.bias", "0.kernel"]


def test_a_bfloat16_trunk_beside_the_params_of_pure_functions_is_frozen_as_it_is():
    def model():
        def init(key):
            return {"params": jnp.ones(WIDTH), "trunk": TRUNK}

        return init, lambda tree, batch: jnp.mean(batch @ tree["trunk"] @ tree["params"])

    (trunk,) = frozen_values(load(model=model, data=rows, fragments=1)).values()
    assert trunk.tobytes() == TRUNK.tobytes()


def faulty(*, is_mended=False):
    def init(key):
        return {"a": jnp.ones(2, jnp.bfloat16), "b": jnp.ones(2, jnp.int32), "c": jnp.ones(2)}

    if is_mended:
        return wb.Model(init, lambda params, batch: params["c"].sum(), kinds={"c": "head"}, frozen="a,b")
    return wb.Model(init, lambda params, batch, beta: 0.0, kinds={"top": "head"}, layers=r"stage(\d)")


def test_one_refusal_has_all_problems_and_its_advice_works():
    with pytest.raises(ConfigError) as refusal:
        custom_model(load(model=faulty).model)
    assert all(word in str(refusal.value) for word in ("beta", "top", "stage", "bfloat16 (a)", "int32 (b)"))
    assert frozen_names(faulty, **{"model.custom.is_mended": True}) == ["a", "b"]


@jax.tree_util.register_pytree_with_keys_class
@dataclasses.dataclass
class Layer:
    """A module as Equinox has them: a callable pytree and dataclass, with a constructor, and a function as a leaf."""

    weight: Any
    activation: Any

    def __init__(self, width):
        self.weight = jnp.ones(width)
        self.activation = jnp.tanh

    def __call__(self, x):
        return self.activation(x @ self.weight)

    def tree_flatten_with_keys(self):
        return [(jax.tree_util.GetAttrKey(name), value) for name, value in vars(self).items()], None

    @classmethod
    def tree_unflatten(cls, _, leaves):
        layer = object.__new__(cls)
        layer.weight, layer.activation = leaves
        return layer


LAYER = Layer(WIDTH)


@pytest.mark.parametrize(
    "model",
    [
        LAYER,
        (LAYER, loss),
        lambda: Layer(WIDTH),
        lambda: (Layer(WIDTH), loss),
        lambda: (lambda key: Layer(WIDTH), loss),
    ],
)
def test_a_module_that_is_a_pytree_is_sent_to_the_recipe(model):
    with pytest.raises(ConfigError, match="#equinox"):
        custom_model(load(model=model).model)


def test_the_recipe_trains_the_arrays_of_such_a_module():
    def partitioned():
        def init(key):
            return Layer.tree_unflatten(None, [LAYER.weight, None])

        return init, lambda params, batch: loss(Layer.tree_unflatten(None, [params.weight, LAYER.activation]), batch)

    adapter = custom_model(load(model=partitioned).model).adapter
    key = jax.random.key(0)
    (value, _), _ = adapter.apply(adapter.init(key), rows(0, 0, 1), key, True)
    assert value == loss(Layer(WIDTH), rows(0, 0, 1))


@pytest.mark.parametrize(("activation", "tensors", "notes"), [(0.5, 2, 1), (None, 1, 0)])
def test_a_python_float_in_such_a_module_gets_a_note_unless_it_is_split_off(activation, tensors, notes):
    def model():
        return lambda key: Layer.tree_unflatten(None, [jnp.ones(2), activation]), loss

    loaded = custom_model(load(model=model, fragments=1).model)
    assert (len(loaded.tensors), len(loaded.adapter.notes)) == (tensors, notes)


def with_state(*, is_mended=False, fault="filter"):
    def init(key):
        empty = jnp.zeros(0) if fault == "empty" and not is_mended else None
        return {"params": {"a": jnp.ones(2), "b": jnp.ones(2), "c": empty}, "state": {"mean": jnp.ones(WIDTH)}}

    frozen = {"filter": nnx.Param, "all": "params.*"}.get(fault, "")
    return wb.Model(init, lambda tree, batch: (0.0, {"mean": batch[0]}), frozen="*.a" if is_mended else frozen)


@pytest.mark.parametrize("fault", ["filter", "all", "empty"])
def test_a_filter_without_nnx_only_state_to_train_and_an_empty_tensor_are_refused(fault):
    with pytest.raises(ConfigError) as refusal:
        frozen_names(with_state, **{"model.custom.fault": fault})
    assert (refusal.value.code, refusal.value.key) == ("conflict", "model")
    assert frozen_names(with_state, **{"model.custom.fault": fault, "model.custom.is_mended": True}) == ["params.a"]
