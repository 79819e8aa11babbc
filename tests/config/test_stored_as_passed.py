"""However a function was defined, its stored part computes what a direct call does, and starts afresh in each run."""

import importlib
import itertools
import linecache
import sys

import numpy as np
import optax
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import workbench as wb
from tests.engine.real_runs import tiny
from workbench.config import registry
from workbench.config.custom_code.as_written import source_of, source_of_optimizer
from workbench.config.custom_code.loading import changed_variables, discard_instances
from workbench.models.custom import custom_values

V = np.array([[1.0, 2.0], [3.0, 5.0]], np.float32)
W = np.array([0.25, 0.75], np.float32)
IMPORTS = "import argparse, collections, dataclasses, enum, functools, types, typing, jax, numpy as np\n"
FACTORS = {
    "constant": ("FACTOR = {x}", "FACTOR"),
    "changed_entry": ("TABLE = dict(a=[1.0])\nTABLE['a'][0] = {x}", "TABLE['a'][0]"),
    "class_attribute": ("class Options:\n    scale = 1.0\nOptions.scale = {x}", "Options.scale"),
    "private_attribute": ("class Options:\n    pass\nOptions._scale = {x}", "Options._scale"),
    "inherited": ("class Base:\n    scale = [1.0]\nclass Sub(Base):\n    pass\nBase.scale[0] = {x}", "Sub.scale[0]"),
    "rebound_in_class": ("K = {x}\nclass Options:\n    scale = K\nK = 7.0", "Options.scale"),
    "replaced_method": ("class A:\n    def get(self):\n        return 1.0\nA.get = lambda self: {x}", "A().get()"),
    "instance": ("class A:\n    def get(self):\n        return A and self.x\na = A()\na.x = {x}\nget = a.get", "get()"),
    "dataclass": ("@dataclasses.dataclass\nclass A:\n    x: float = 1.0\na = A()\na.x = {x}", "a.x"),
    "named_tuple": ("class A(typing.NamedTuple):\n    x: float\na = A({x})", "a.x"),
    "enum": ("class A(enum.Enum):\n    X = {x}\na = A.X", "a.value"),
    "namespace": ("args = argparse.Namespace(inner=types.SimpleNamespace(x={x}))", "args.inner.x"),
    "defaultdict": ("table = collections.defaultdict(lambda: {x})", "table[3]"),
    "rebound_default": ("K = {x}\ndef get(x=K):\n    return x\nK = 7.0", "get()"),
    "function_attribute": ("def get():\n    return get.x\nget.x = {x}", "get()"),
    "two_closures": (
        "def make(x):\n    def get():\n        return x\n    return get\na = make({x})\nb = make(1)",
        "a() * b()",
    ),
    "recursion": ("def get(n):\n    return get(n - 1) if n else {x}", "get(2)"),
    "alias": ("A = [1.0]\nB = A\ndef get():\n    A[0] = {x}\n    return B[0]", "get()"),
    "cache": ("@functools.cache\ndef get():\n    return {x}", "get()"),
    "jit": ("@functools.partial(jax.jit, static_argnums=0)\ndef get(name):\n    return {x}", "float(get('a'))"),
    "long_string": ("if True:\n    def get():\n        return {x} * len('''\n       ''') / 8", "get()"),
    "top_string": ("def get():\n    return {x} * len('''\n ''') / 2", "get()"),
    "array": ("TABLE = np.ones(3)\nTABLE[1] = {x}", "TABLE[1]"),
}
RULES = (
    "def rule(v, w, state):\n    return {factor} * (w @ v)",
    "rule = lambda v, w, state: {factor} * (w @ v)",
    "def mean(v, w, state, *, by=1.0):\n    return by * (w @ v)\nrule = functools.partial(mean, by={factor})",
    "def mean(by, v, w, state):\n    return by() * (w @ v)\nrule = functools.partial(mean, lambda: {factor})",
    "class Rule:\n  def __call__(self, v, w, state):\n    return self.by * (w @ v)\nrule = Rule()\nrule.by = {factor}",
    "class Rule:\n  def merge(self, v, w, state):\n    return {factor} * (w @ v)\nrule = Rule().merge",
)
HALVING = (
    "rule = halved(rule)",
    "rule = functools.wraps(rule)(halved(rule))",
    "rule = functools.partial(lambda f, v, w, state: f(v, w, state) / 2, rule)",
    "rule = (lambda f: functools.wraps(f)(lambda *args, **kwargs: f(*args, **kwargs) / 2))(rule)",
    "@halved\ndef rule(v, w, state, earlier=rule):\n    return earlier(v, w, state)",
)
HALVED = "def halved(f):\n    def wrapper(v, w, state):\n        return f(v, w, state) / 2\n    return wrapper"
COUNTING = """
COUNTS = {}
def rule(theta, delta, state, ctx):
    COUNTS[ctx.fragment] = count = COUNTS.get(ctx.fragment, 0) + 1
    return theta - delta / count
"""
_cells = itertools.count()


def rule_of(*cells):
    """Execute cells as a notebook does, and return their ``rule``."""
    namespace = {"__name__": "__main__"}
    for cell in (IMPORTS, *cells):
        name = f"<ipython-input-{next(_cells)}-rule>"
        linecache.cache[name] = (len(cell), None, f"{cell}\n".splitlines(keepends=True), name)
        exec(compile(cell, name, "exec"), namespace)
    return namespace["rule"]


def stored_call(rule):
    part = registry.read_part(wb.RunConfig().set(merge=rule).merge)
    return registry.function_of("aggregators", part)(V, W, None, **part.options)


@pytest.mark.parametrize("kind", FACTORS)
@settings(max_examples=8, deadline=None)
@given(form=st.sampled_from(RULES), wrappers=st.lists(st.sampled_from(HALVING), max_size=3), x=st.integers(2, 6))
def test_the_stored_part_equals_a_direct_call(kind, form, wrappers, x):
    setup, factor = FACTORS[kind]
    rule = rule_of(setup.format(x=float(x)), form.format(factor=factor), HALVED, *wrappers)
    expected = (x * (W @ V) / 2 ** len(wrappers)).tolist()
    assert stored_call(rule).tolist() == rule(V, W, None).tolist() == expected


@pytest.mark.parametrize("kind", ["constant", "dataclass", "recursion", "cache", "jit", "array"])
def test_a_function_that_its_source_gives_keeps_its_digest(kind):
    setup, factor = FACTORS[kind]
    rule = rule_of(setup.format(x=2.0), RULES[0].format(factor=factor))
    assert registry.custom_part(rule).digest == registry.digest_of(source_of(rule))


def test_an_optimiser_of_optax_keeps_its_digest():
    optimizer = optax.chain(optax.clip_by_global_norm(1.0), optax.contrib.muon(optax.cosine_decay_schedule(0.1, 10)))
    assert registry.custom_part(optimizer).digest == registry.digest_of(source_of_optimizer(optimizer, "optimizer"))


def test_an_error_below_a_wrapper_has_the_line_of_its_cell():
    rule = rule_of("\n\ndef rule(v, w, state):\n    return v[9]", HALVED, HALVING[1])
    with pytest.raises(IndexError) as error:
        stored_call(rule)
    assert registry.where("aggregators", registry.custom_part(rule), error.value) == "rule, line 4"


def test_a_changed_attribute_that_cannot_be_stored_is_named():
    setup = "class Noise:\n    rng = np.random.default_rng(0)\nNoise.rng.random()"
    with pytest.raises(wb.ConfigError, match=r"Noise\.rng"):
        stored_call(rule_of(setup, RULES[0].format(factor="Noise.rng.random()")))


@pytest.mark.parametrize(
    ("setup", "factor"),
    [
        ("@dataclasses.dataclass\nclass A:\n  k: typing.ClassVar[int] = 1\n  x: int = 1", "A(3).x"),
        ("from dataclasses import KW_ONLY, dataclass\n@dataclass\nclass A:\n  _: KW_ONLY\n  x: int", "A(x=3).x"),
        ("class A(dict):\n  _k = 1\nA._k = 3", "A._k"),
        ("K = 3\nclass A(dict):\n  def _get(self, k=K):\n    return k\nK = 1", "A()._get()"),
        ("class A:\n  def __len__(self):\n    return 1\nA.__len__ = lambda self: 3", "len(A())"),
        (
            "@jax.custom_vjp\ndef f(x):\n  return x\nf.defvjp(lambda x: (f(x), None), lambda _, g: (3 * g,))",
            "float(jax.grad(f)(1.0))",
        ),
        (
            "@jax.custom_jvp\ndef f(x):\n  return x\n@f.defjvp\ndef jvp(x, dx):\n  return f(*x), 3 * dx[0]",
            "float(jax.grad(f)(1.0))",
        ),
    ],
)
def test_field_markers_private_members_and_custom_derivatives_are_stored(setup, factor):
    assert stored_call(rule_of(setup, RULES[0].format(factor=factor))).tolist() == (3 * (W @ V)).tolist()


@pytest.mark.parametrize(
    "value",
    [
        "pathlib.Path('a' * K)",
        "re.compile('a' * K)",
        "types.MappingProxyType(dict(a=K))",
        "random.Random(K)",
        "np.random.RandomState(K)",
        "jax.random.key(K)",
    ],
)
def test_an_object_of_a_library_in_a_class_is_stored_as_it_is_unless_it_draws_numbers(value):
    cells = f"import pathlib, random, re\nK = 1\nclass Options:\n  x = {value}", RULES[0].format(factor="bool(Options)")
    assert stored_call(rule_of(*cells)).tolist() == (W @ V).tolist()
    rule = rule_of(*cells, "K = 2")
    if "Random" in value:
        with pytest.raises(wb.ConfigError, match=r"Options\.x"):
            stored_call(rule)
    else:
        stored = registry.function_of("aggregators", registry.custom_part(rule))
        assert repr(stored.__globals__["Options"].x) == repr(rule.__globals__["Options"].x)


@pytest.mark.parametrize("head", ["@dataclasses.dataclass\nclass Options", "class Options(typing.NamedTuple)"])
def test_a_class_whose_default_has_been_rebound_is_named(head):
    with pytest.raises(wb.ConfigError, match="Options"):
        stored_call(rule_of(f"K = 1\n{head}:\n  x: int = K\nK = 2", RULES[0].format(factor="Options().x")))


def test_a_function_whose_file_was_edited_since_its_import_is_refused(tmp_path, monkeypatch):
    file = tmp_path / "edited_rules.py"
    file.write_text("\n".join([RULES[1].format(factor=2), HALVED, HALVING[0], ""]))
    monkeypatch.syspath_prepend(tmp_path)
    rule = importlib.import_module(file.stem).rule
    del sys.modules[file.stem]
    part = str(registry.custom_part(rule))
    assert registry.changed_files([part]) == []
    file.write_text(file.read_text().replace("2 *", "20 *"))
    assert len(registry.changed_files([part])) == 1
    with pytest.raises(wb.ConfigError, match=file.name):
        stored_call(rule)


OWN_MODULE = """
import dataclasses
SCALE = 1.0
UNUSED = 1.0
COMPUTED = 0.5
COMPUTED *= 2
TABLE = {"scale": 1.0}
@dataclasses.dataclass
class Options:
    scale: float = 1.0
options = Options()
def factor():
    return SCALE * COMPUTED * TABLE["scale"] * Options.scale * options.scale
"""


@pytest.mark.parametrize("target", ["SCALE", "TABLE['scale']", "Options.scale", "options.scale"])
def test_an_assignment_to_an_imported_module_is_refused_by_name(tmp_path, monkeypatch, request, target):
    (tmp_path / "own_factors.py").write_text(OWN_MODULE)
    monkeypatch.syspath_prepend(tmp_path)
    request.addfinalizer(lambda: sys.modules.pop("own_factors"))
    discard_instances()
    cells = "import own_factors\nown_factors.UNUSED = 2.0", RULES[0].format(factor="own_factors.factor()")
    assert stored_call(rule_of(*cells)).tolist() == (W @ V).tolist()
    with pytest.raises(wb.ConfigError, match=f"own_factors.{target[:5]}"):
        stored_call(rule_of(*cells, f"own_factors.{target} = 0.1"))


def test_a_model_that_draws_from_its_own_generator_has_the_same_start_in_every_run():
    model = rule_of(
        "def rule():\n  rng = np.random.default_rng(0)\n"
        "  return lambda key: dict(w=rng.random(3, np.float32)), lambda params, batch: params['w'].sum()"
    )
    config = wb.RunConfig().set(model=model).model
    assert custom_values(config, 0)["w"].tolist() == custom_values(config, 0)["w"].tolist()


def test_a_counter_in_a_closure_is_reported_and_starts_afresh():
    rule = rule_of(
        "def make(n):\n  def f(v, w, s):\n    nonlocal n\n    n += 1\n    return n\n  return f\nrule = make(0)"
    )
    discard_instances()
    assert [stored_call(rule), stored_call(rule), len(changed_variables())] == [1, 2, 1]
    discard_instances()
    assert stored_call(rule) == 1


def test_no_run_or_replay_sees_the_variables_of_another(tmp_path, caplog):
    config = tiny(2, rounds=8).set(outer=rule_of(COUNTING))
    first, second = (wb.train_virtual(config, tmp_path / name) for name in ("first", "second"))
    assert first.digest == second.digest
    assert wb.replay(first.path).verify().bit_exact
    assert sum("COUNTS" in message for message in caplog.messages) == 2
