"""From Python 3.14 a custom part may be annotated with names that exist only for a type checker."""

import runpy
import sys

import numpy as np
import pytest

from workbench.config import RunConfig, registry

pytestmark = pytest.mark.skipif(sys.version_info < (3, 14), reason="older Pythons evaluate annotations at once")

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
    config = RunConfig().set({"inner.schedule": functions["flat"]})
    assert registry.function_of("schedules", registry.read_part(config.inner.schedule))(7) == 0.25
