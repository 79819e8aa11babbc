"""Annotations, objects of `typing` and unchanged modules never keep a part from being stored."""

import functools
import importlib
import subprocess
import sys

import pytest

import workbench as wb
from tests.config.test_stored_as_passed import rule_of
from tests.config.test_stored_values import assert_same, stored, updates_of
from tests.distribution import ROOT
from workbench.config import registry

IMPORTS = "import threading, optax\nfrom typing import *\nTree = Union[int, None, Iterable['Tree']]\nT = TypeVar('T')\n"
INNER = "def rule():\n  def inner(x: {0}) -> {0}:\n    return x + 1\n  return inner(2)"
ANNOTATED = {
    "generic": INNER.format("List[jax.Array]"),
    "recursive_alias": INNER.format("Tree"),
    "unstorable": "LOCK = threading.Lock()\n" + INNER.format("Annotated[int, LOCK]"),
    "also_a_default": INNER.format("Tree").replace("rule()", "rule(kind=Tree)"),
    "also_a_local": "def rule():\n  def inner(Tree: Tree):\n    return Tree\n  return inner(3)",
    "closure": (
        "def make(Held):\n  def rule():\n    def inner(x: Held):\n      return x\n    return inner(3)\n  return rule\n"
        "rule = make(threading.Lock())"
    ),
    "method": (
        "class A:\n  def get(self):\n    def inner(x: Tree):\n      return x\n    return inner(3)\n"
        "def rule():\n  return A().get()"
    ),
    "field_marker": (
        "def rule():\n  @dataclasses.dataclass\n  class A:\n    n: ClassVar[int] = 1\n    x: Tree = 0\n  return A(3).x"
    ),
    "dispatch": (
        "from numbers import Real\ndef rule():\n  f = functools.singledispatch(lambda x: 0)\n"
        "  @f.register\n  def _(x: Real):\n    return 3\n  return f(0.5)"
    ),
}
TYPES = {
    "cast": ("", "cast(Tree, 3)"),
    "union": ("Number = int | float | None", "2 + isinstance(None, Number)"),
    "literal": ("Mode = Annotated[Literal[1, 3], 'mode']", "get_args(get_args(Mode)[0])[1]"),
    "builtin": ("Row = tuple[T, ...]", "Row[int]([3])[0]"),
    "callable": ("P = ParamSpec('P')\nF = Callable[P, T], Callable[..., None], Callable[[int], Tree]", "len(F)"),
    "new_type": ("Id = NewType('Id', int)", "Id(3)"),
    "generic_class": ("B = TypeVar('B', bound='Box')\nclass Box(Generic[B]):\n  x: B = 3", "Box[int]().x"),
    "protocol": ("class Has(Protocol[T]):\n  def get(self) -> T: ...\nclass A(Has[int]):\n  x = 3", "A().x"),
    "typed_dict": ("class Row(TypedDict):\n  x: Tree", "Row(x=3)['x']"),
    "alias_statement": ("type Pair[U] = tuple[U, U]", "cast(Pair[int], 3)"),
    "type_parameter": ("def same[U](x: U = 3) -> U:\n  return cast(U | Tree, x)", "same()"),
}
LIBRARY = """
import math, threading, jax, optax
from typing import List
from optax import Updates

LOCK = threading.Lock()
COUNTER = iter(range(9))

class Meter:
    best = math.nan
    limit = 1.0

    def reset(self):
        self.best = 0.0

def descent(rate, *, by=1.0):
    def update(grads: Updates, state, params=None):
        def scale(leaves: List[Updates]):
            return jax.tree.map(lambda leaf: -rate * by * leaf, leaves)
        return scale(grads), state
    return optax.GradientTransformation(lambda params: (), update)

def locked(x):
    with LOCK:
        return x + 1

def counted(x):
    return x + next(COUNTER)
"""


@pytest.fixture
def library(tmp_path, monkeypatch):
    (tmp_path / "typed_library.py").write_text(LIBRARY)
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("typed_library")
    del sys.modules["typed_library"]


@pytest.mark.parametrize("kind", ANNOTATED)
def test_a_name_that_only_annotations_use_is_no_obstacle(kind):
    assert stored(rule_of(IMPORTS, ANNOTATED[kind]))() == 3


@pytest.mark.parametrize("kind", TYPES)
def test_a_type_that_the_code_uses_is_stored(kind):
    setup, result = TYPES[kind]
    assert stored(rule_of(IMPORTS, setup, f"def rule():\n  return {result}"))() == 3


def test_a_name_that_the_code_uses_beside_an_annotation_is_still_needed():
    rule = rule_of(IMPORTS, "LOCK = threading.Lock()", INNER.format("LOCK") + ", LOCK")
    with pytest.raises(wb.ConfigError, match="LOCK"):
        stored(rule)


def test_an_annotated_optimiser_of_a_module_is_stored_in_every_form(library):
    expected = updates_of(library.descent(0.25))
    assert_same(updates_of(stored(library.descent)(0.25)), expected)
    assert_same(updates_of(stored(functools.partial(library.descent, by=0.5))(0.5)), expected)
    assert_same(updates_of(stored(library.descent(0.25))()), expected)


def test_a_function_below_a_partial_is_imported_if_it_cannot_be_copied_unless_it_has_state(library):
    assert stored(functools.partial(library.locked, 2))() == 3
    with pytest.raises(wb.ConfigError, match="COUNTER"):
        stored(functools.partial(library.counted, 2))


@pytest.mark.parametrize(("name", "value"), [("best", 2.0), ("limit", float("nan"))])
def test_a_nan_in_a_module_is_a_change_only_if_it_came_or_went(library, name, value):
    rule = rule_of("from typed_library import Meter\ndef rule():\n  return Meter.limit")
    assert stored(rule)() == 1.0
    setattr(library.Meter, name, value)
    with pytest.raises(wb.ConfigError, match=f"Meter.{name}"):
        registry.custom_part(rule)


@pytest.mark.usefixtures("real_processes")
def test_the_standard_library_is_not_the_users_when_python_is_reached_by_a_link(tmp_path):
    (tmp_path / "python").symlink_to(sys.base_prefix)
    code = "import os, workbench_loop.file_reads as reads; assert not reads.is_tracked(os.path.realpath(os.__file__))"
    environment = {"PYTHONHOME": str(tmp_path / "python"), "PYTHONPATH": str(ROOT)}
    assert subprocess.run([sys.executable, "-c", code], env=environment).returncode == 0
