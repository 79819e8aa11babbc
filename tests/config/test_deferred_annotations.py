"""A stored part behaves as its original, whether its annotations are unread, undefined, or decide its result."""

import functools
import importlib
import runpy
import sys
import textwrap

import numpy as np
import pytest

from tests.config.test_stored_values import stored
from workbench.config import RunConfig, registry
from workbench.config.custom_code.capture import capture_function

SOURCE = """
from dataclasses import dataclass
from typing import TYPE_CHECKING

from workbench import merge_rule

if TYPE_CHECKING:
    from jax import Array


@dataclass
class Scaled:
    values: Array
    factor: float = 0.5


@merge_rule
def halved(v: Array, w: Array, state: Array, *, shift: float = 1.0) -> Array:
    def scale(scaled: Scaled) -> Array:
        return scaled.values * scaled.factor

    return scale(Scaled(v.mean(axis=0))) + shift


def flat(step: Array) -> Array:
    return 0.25
"""


@pytest.fixture
def functions(tmp_path):
    (tmp_path / "custom.py").write_text(SOURCE)
    return runpy.run_path(str(tmp_path / "custom.py"), run_name="__main__")


def test_a_merge_rule_is_stored_with_its_class(functions):
    part = registry.read_part(RunConfig().set(merge=functions["halved"]).merge)
    stored = registry.function_of("aggregators", part)
    assert stored(np.full((2, 3), 4.0), None, None, **part.options).tolist() == [3.0, 3.0, 3.0]


def test_a_schedule_is_stored(functions):
    config = RunConfig().set({"inner.lr_schedule": functions["flat"]})
    assert registry.function_of("schedules", registry.read_part(config.inner.lr_schedule))(7) == 0.25


IMPORTS = """
import dataclasses, functools, inspect, typing
from dataclasses import KW_ONLY, InitVar, dataclass, fields
from fractions import Fraction
from typing import ClassVar, NamedTuple, NotRequired, TypedDict, get_type_hints
import msgspec

Shared = ClassVar[int]
Passed = InitVar[int]
Rate = Fraction | None
"""
CLASSES = {
    "class_variable": ("@dataclass\nclass A:\n  n: ClassVar[int] = 1\n  x: int = 0", "A(3).x"),
    "dotted": ("@dataclass\nclass A:\n  n: typing.ClassVar[int] = 1\n  x: int = 0", "A(3).x"),
    "quoted": ("@dataclass\nclass A:\n  n: 'ClassVar[int]' = 1\n  x: int = 0", "A(3).x"),
    "alias": ("@dataclass\nclass A:\n  n: Shared = 1\n  x: int = 0", "A(3).x"),
    "passed": ("@dataclass\nclass A:\n  x: int\n  n: Passed = 1", "[field.name for field in fields(A)]"),
    "keyword_only": ("@dataclass\nclass A:\n  x: int\n  _: KW_ONLY\n  n: int = 1", "A.__match_args__"),
    "field_type": ("@dataclass\nclass A:\n  x: float\n  n: int", "[field.type is float for field in fields(A)]"),
    "hints": ("class A(NamedTuple):\n  x: Fraction\n  rate: Rate", "get_type_hints(A)"),
    "annotations": ("class A:\n  x: Fraction", "A.__annotations__"),
    "optional_key": ("class A(TypedDict):\n  x: int\n  n: NotRequired[int]", "A.__required_keys__"),
    "conversion": ("class A(msgspec.Struct):\n  x: tuple[float, Rate]", "repr(msgspec.convert({'x': [1, None]}, A))"),
    "function_hints": ("def f(x: Fraction) -> Rate: ...", "get_type_hints(f)"),
    "signature": ("def f(x: Fraction): ...", "inspect.signature(f).parameters['x'].annotation"),
    "printed_signature": ("def f(x: int): ...", "str(inspect.signature(f))"),
    "argspec": ("def f(x: int): ...", "inspect.getfullargspec(f).annotations"),
    "type_by_name": ("@dataclass\nclass A:\n  x: int", "getattr(fields(A)[0], 'type')"),
    "type_by_pattern": (
        "@dataclass\nclass A:\n  x: int\ndef f():\n  match fields(A)[0]:\n    case object(type=t): return t",
        "f()",
    ),
    "own_import": ("from typing import ClassVar as C\n@dataclass\nclass A:\n  n: C[int] = 1\n  x: int = 0", "A(3).x"),
    "own_alias": ("C = ClassVar[int]\n@dataclass\nclass A:\n  n: C = 1\n  x: int = 0", "A(3).x"),
    "second_alias": ("C = Shared\n@dataclass\nclass A:\n  n: C = 1\n  x: int = 0", "A(3).x"),
    "dispatch": (
        "def make():\n  f = functools.singledispatch(lambda x: 0)\n"
        "  @f.register\n  def _(x: Fraction):\n    return 3\n  return f",
        "make()(Fraction(1))",
    ),
}


@pytest.fixture
def import_text(tmp_path, monkeypatch):
    def load(text):
        (tmp_path / "annotated_part.py").write_text(text)
        monkeypatch.syspath_prepend(tmp_path)
        return importlib.import_module("annotated_part")

    yield load
    del sys.modules["annotated_part"]


@pytest.mark.parametrize("header", ["", "from __future__ import annotations"], ids=["deferred", "strings"])
@pytest.mark.parametrize("is_inside", [False, True], ids=["beside", "inside"])
@pytest.mark.parametrize("kind", CLASSES)
def test_a_part_that_reads_annotations_gives_the_result_of_its_original(import_text, kind, is_inside, header):
    definition, result = CLASSES[kind]
    if is_inside:
        body = f"def rule():\n{textwrap.indent(definition, '  ')}\n  return {result}"
    else:
        body = f"{definition}\ndef rule():\n  return {result}"
    rule = import_text(f"{header}{IMPORTS}{body}\n").rule
    assert stored(rule)() == rule()
    assert stored(functools.partial(rule))() == rule()


def test_annotations_that_nothing_reads_stay_out_of_the_text(import_text):
    rule = import_text(f"{IMPORTS}@dataclass\nclass A:\n  x: Rate\ndef rule(x: Fraction):\n  return A(x).x").rule
    text = capture_function(rule)
    assert text.startswith("from __future__ import annotations\n")
    assert "fractions" not in text
