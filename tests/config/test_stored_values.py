"""Arrays, transformed helpers, objects of libraries and finished optimisers are stored, and compute what they did."""

import re

import jax
import jax.numpy as jnp
import numpy as np
import pytest

import workbench as wb
from tests.config.test_stored_as_passed import rule_of
from workbench.config import inner_optimizers, registry
from workbench.config.custom_code import array_files, with_objects
from workbench.config.custom_code.loading import new_instance

IMPORTS = """
import optax, jax.numpy as jnp
from flax import linen, nnx, struct
from flax.core import FrozenDict
X = np.arange(6, dtype=np.float32).reshape(2, 3)
def square(x, power=2):
    return (x**power).sum()
"""
BLOCK = """
class Block(linen.Module):
    width: int = 3
    @linen.compact
    def __call__(self, x, _=None):
        return linen.Dense(self.width)(x), None
"""
NET = """
class Net(nnx.Module):
    def __init__(self, rngs):
        self.linear, self.dropout = nnx.Linear(3, 2, rngs=rngs), nnx.Dropout(0.5, rngs=rngs)
    def __call__(self, x):
        return self.dropout(self.linear(x))
net = Net(nnx.Rngs(1))
net.linear.bias[...] += 1
"""
LIFTED = "variable_axes={'params': 0}, split_rngs={'params': True}"
INIT = ".init_with_output(jax.random.key(0), X)"
VALUES = {
    "large": ("a = np.random.default_rng(0).random((300, 1000))[::2].T", "a"),
    "jax": ("a = {'x': jnp.arange(3), 'y': (jnp.ones(999, jnp.bfloat16) / 3, jnp.bfloat16(0.1))}", "a"),
    "weak": ("a = jnp.asarray(2.0), jnp.full(2, 3.0)", "[each * jnp.ones(2, jnp.bfloat16) for each in a]"),
    "keys": ("a = jax.random.key(1, impl='rbg'), jax.random.PRNGKey(2)", "[jax.random.bits(key) for key in a]"),
    "ragged": ("a = [{'ids': np.arange(n % 7), 'y': (n, 'a')} for n in range(900)], jnp.ones(1)", "a[0][::500]"),
    "saved_in_a_buffer": (
        "import io\nclass Saved:\n  def __init__(self, file):\n    self.text = file.read()\n"
        "  def __reduce__(self):\n    file = io.BytesIO(b'#' + self.text)\n    file.read(1)\n"
        "    return Saved, (file,)\na = Saved(io.BytesIO(b'weights' * 999))",
        "a.text[:7], len(a.text)",
    ),
    "long_text": ("a = 'abc' * 1_500_000", "a[-5:], len(a)"),
    "data_set": (
        "class Rows:\n  def __getitem__(self, i):\n    return self.x[i]\na = Rows()\na.x = np.ones(20000)",
        "a[3]",
    ),
    "vmap": ("f = jax.vmap(square, in_axes=(1, None))", "f(X, 3)"),
    "vmap_decorator": ("@functools.partial(jax.vmap, in_axes=1)\ndef f(x):\n  return x * Y\nY = jnp.ones(2)", "f(X)"),
    "jit": ("f = jax.jit(jax.vmap(lambda x, n: x.at[:n].set(0), (0, None)), static_argnums=1)", "f(X, 2)"),
    "jit_decorator": (
        "@functools.partial(jax.jit, static_argnames='n')\ndef f(n):\n  return Y[:n]\nY = jnp.ones(3)",
        "f(2)",
    ),
    "grad": ("square = jax.vmap(jax.grad(jax.checkpoint(square)))", "square(X)"),
    "grad_aux": ("f = jax.grad(lambda a, x: (square(x), a), argnums=1, has_aux=True)", "f(1, X)"),
    "policy": ("f = jax.checkpoint(square, policy=jax.checkpoint_policies.dots_saveable)", "f(X)"),
    "hessian": ("f = jax.hessian(square)", "f(X)"),
    "vectorize": ("f = jnp.vectorize(square, signature='(n)->()')", "f(X)"),
    "nnx_jit": ("f = nnx.jit(square, static_argnums=1)", "f(X, 3)"),
    "nnx_vmap": ("f = nnx.vmap(nnx.remat(nnx.grad(square)), in_axes=1)", "f(X)"),
    "nnx_scan": ("f = nnx.scan(lambda c, x: (c + x, c), in_axes=(nnx.Carry, 0))", "f(X[0], X)"),
    "nnx_decorators": (
        "@nnx.split_rngs(splits=2)\n@nnx.vmap\ndef f(rngs):\n  return nnx.Linear(3, 2, rngs=rngs)\nY = jnp.ones(2)",
        "f(nnx.Rngs(0)).kernel[...] * Y",
    ),
    "nnx_module": (NET, "net(X)"),
    "linen_module": (BLOCK + "a = linen.Sequential([linen.Dense(2, dtype=jnp.bfloat16), Block(4)])", "a" + INIT),
    "linen_remat": (BLOCK + "Block = linen.remat(Block)", "Block()" + INIT),
    "linen_decorator": ("@linen.remat" + BLOCK + "Y = jnp.ones(1)", f"Y, Block(){INIT}"),
    "linen_vmap": (BLOCK + f"a = linen.vmap(Block, {LIFTED})(5)", "a" + INIT),
    "linen_scan": (BLOCK + f"A = linen.scan(linen.remat(Block), length=2, {LIFTED})", "A()" + INIT),
    "struct": (
        "@struct.dataclass\nclass A:\n  x: jax.Array\na = A(jnp.ones(2)), FrozenDict(b=jnp.int8)",
        "a[0].x, str(a[1])",
    ),
    "initializer": (
        "a = linen.with_partitioning(linen.initializers.he_normal(), (None,))",
        "a(jax.random.key(0), (2, 2))",
    ),
    "sharding": (
        "a = jax.NamedSharding(jax.sharding.Mesh(np.array(jax.devices()[:1]), ('data',)), jax.P('data', None))",
        "jax.device_put(X, a), str(a.spec)",
    ),
}
HAND_WRITTEN = """
def make():
    class State(typing.NamedTuple):
        count: jax.Array
    def update(grads, state, params=None):
        return jax.tree.map(lambda g: -RATE * g / (state.count + 1), grads), State(state.count + 1)
    return optax.GradientTransformation(lambda params: State(jnp.zeros(())), update)
RATE = jnp.float32(0.1)
rule = optax.chain(optax.clip(1.0), make())
"""
GROUPS = "{'a': optax.sgd(0.1), 'b': optax.set_to_zero()}"
OPTIMIZERS = {
    "multi_steps": "rule = optax.MultiSteps(optax.adam(optax.linear_schedule(0.1, 0, 5)), lambda step: 2)",
    "labels": f"rule = optax.partition({GROUPS}, {{'w': 'a', 'v': 'b'}})",
    "frozen_labels": f"L = FrozenDict(w='a', v='b')\nrule = optax.partition({GROUPS}, lambda tree: dict(L))",
    "label_function": f"rule = optax.partition({GROUPS}, lambda tree: {{k: 'ab'[k == 'v'] for k in tree}})",
    "injected": "rule = optax.apply_if_finite(optax.inject_hyperparams(optax.sgd)(lambda n: 0.1 / (1 + n)), 3)",
    "keyed": "rule = optax.noisy_sgd(0.1, key=jax.random.key(3))",
    "hand_written": HAND_WRITTEN,
}


def stored(value):
    part = registry.custom_part(value)
    return new_instance(part.name, part.digest)


def assert_same(ours, theirs):
    assert jax.tree.structure(ours) == jax.tree.structure(theirs)
    for left, right in zip(jax.tree.leaves(ours), jax.tree.leaves(theirs), strict=True):
        np.testing.assert_array_equal(left, right, strict=True)


@pytest.mark.parametrize("kind", VALUES)
def test_a_stored_value_computes_what_the_live_one_does(kind):
    setup, result = VALUES[kind]
    rule = rule_of(IMPORTS, setup, f"def rule():\n  return {result}")
    assert_same(stored(rule)(), rule())


def updates_of(optimizer):
    params = {"w": jnp.ones(2), "v": jnp.ones(2)}
    opt_state = optimizer.init(params)
    for _ in range(2):
        updates, opt_state = optimizer.update(params, opt_state, params)
    return updates


@pytest.mark.parametrize("kind", OPTIMIZERS)
def test_a_finished_optimiser_is_stored_as_inner_and_as_outer(kind):
    optimizer = rule_of(IMPORTS, OPTIMIZERS[kind])
    config = wb.RunConfig().set({"inner.optimizer": optimizer, "outer": optimizer})
    assert inner_optimizers.has_own_learning_rate(config.inner.optimizer)
    for part in map(registry.read_part, (config.inner.optimizer, config.outer)):
        assert_same(updates_of(new_instance(part.name, part.digest)()), updates_of(optimizer))


@pytest.mark.parametrize(
    ("arguments", "has_own_rate"),
    [("", True), ("*, b=0.5", True), ("ctx", True), ("rate", False), ("rate, ctx", False), ("rate, *, ctx", False)],
)
def test_the_setting_tells_whether_an_optimiser_takes_the_learning_rate(arguments, has_own_rate):
    function = rule_of(IMPORTS, f"def rule({arguments}):\n  return optax.sgd(0.1)")
    value = wb.RunConfig().set({"inner.optimizer": function}).inner.optimizer
    assert inner_optimizers.has_own_learning_rate(value) == has_own_rate


def test_a_stored_array_is_as_it_was_passed_and_no_instance_changes_it(tmp_path):
    rule = rule_of("def rule():\n  a[0] += 1\n  return a[:2].tolist()")
    live = rule.__globals__["a"] = np.memmap(tmp_path / "ids.bin", np.uint16, "w+", shape=600_000)
    part = registry.custom_part(rule)
    live[1] = 7
    assert [new_instance(*part[::2])(), new_instance(*part[::2])()] == [[1, 0], [1, 0]]
    assert len(registry.trusted()[part.digest]) < 2000
    assert registry.custom_part(rule) != part


def test_too_much_data_is_refused_unread_and_a_file_that_the_function_opens_works(tmp_path):
    rule = rule_of("HUGE = np.broadcast_to(np.float32(1), (10**6, 10**6))\ndef rule():\n  return HUGE[0, 0]")
    with pytest.raises(wb.ConfigError, match="HUGE") as refusal:
        registry.custom_part(rule)
    assert refusal.value.code == "out_of_range"
    np.save(tmp_path / "x.npy", np.ones(3))
    assert stored(rule_of(f"def rule():\n  return np.load('{tmp_path}/x.npy', mmap_mode='r')[0]"))() == 1


@pytest.mark.parametrize(
    ("setup", "advised"),
    [
        ("held = np.random.default_rng(0)", "np.random.default_rng([0, n]).random()"),
        ("held = iter([1, 2])", "[1, 2][n]"),
        ("import threading\nheld = jax.vmap(functools.partial(max, threading.Lock()))", "bool(threading.Lock())"),
        ("class A:\n  pass\nheld = [A() for _ in range(900)]", "np.zeros(900)[n]"),
    ],
)
def test_what_cannot_be_stored_is_named_and_the_advice_works(setup, advised, monkeypatch):
    monkeypatch.setattr(with_objects, "VALUES_MAX", 500)
    with pytest.raises(wb.ConfigError, match="rule uses held"):
        stored(rule_of(IMPORTS, setup, "Y = jnp.ones(1)\ndef rule(n):\n  return Y, held"))
    rule = rule_of(IMPORTS, setup, f"def rule(n):\n  return {advised}")
    assert stored(rule)(1) == rule(1)


def test_one_refusal_names_all_variables_that_cannot_be_stored():
    setup = "import io, threading\nlog, locks = io.BytesIO(), [threading.Lock()]\nrng = np.random.default_rng(0)"
    with pytest.raises(wb.ConfigError) as refusal:
        stored(rule_of(IMPORTS, setup, "def rule():\n  return log, X, locks, rng"))
    assert sorted(re.findall(r"uses (\w+)", str(refusal.value))) == ["locks", "log", "rng"]


def test_runs_share_the_file_of_an_array_and_a_changed_file_is_refused(tmp_path, monkeypatch):
    part = registry.custom_part(rule_of("a = np.arange(20_001)\ndef rule():\n  return a.sum()"))
    for name in "ab":
        (tmp_path / name).mkdir()
        registry.store(tmp_path / name, [str(part)])
    first, second = sorted(tmp_path.glob(f"*/{registry.ARRAYS}/*"))
    assert first.samefile(second)
    contents = array_files.array_contents(registry.sources_in(str(part)))
    monkeypatch.setattr(array_files, "_folders", {})  # as in another process
    with pytest.raises(wb.ConfigError, match=first.name):
        new_instance(part.name, part.digest)
    registry.stored(tmp_path / "b")
    assert new_instance(part.name, part.digest)() == 200_010_000
    content = second.read_bytes()
    second.unlink()
    second.write_bytes(content[:-1] + b"\1")
    with pytest.raises(wb.ConfigError, match=first.name):
        new_instance(part.name, part.digest)
    monkeypatch.setattr(array_files, "_own_folder", lambda pid: tmp_path / "node")  # as on a node of a cluster
    array_files.keep_contents(contents)
    assert new_instance(part.name, part.digest)() == 200_010_000
