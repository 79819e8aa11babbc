"""A function becomes a setting: its source travels with what it uses, or is refused with the variable's name."""

import io
import sys
import textwrap
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from numpy.linalg import norm

from tests.messages import assert_mentions
from workbench.algorithms.custom_parts import merge_rule
from workbench.config import ConfigError, RunConfig, from_toml, load, registry, to_toml

LIMITS = {"low": 0.25, "names": ("a", "b"), "none": None, "inf": float("inf")}
TABLE = np.arange(6, dtype=np.float32).reshape(2, 3)
LOG = io.StringIO()
LOCK = threading.Lock()
BIG = np.broadcast_to(0.0, 10**12)


def half(x: Any) -> Any:
    return x * 0.5


@merge_rule
def rich(v: Any, w: Any, state: Any, *, trim: float = 0.25, rounds: int = 3, kind: str = "mean") -> Any:
    assert LIMITS["names"] == ("a", "b") and TABLE[1, 2] == 5 and norm([3.0, 4.0]) == 5
    return half(v.mean(axis=0)) * trim


def test_a_function_is_text_that_gives_it_again() -> None:
    config = RunConfig(merge=rich)  # type: ignore[arg-type]
    part = registry.read_part(config.merge)
    assert part[:2] == ("rich", {"trim": 0.25, "rounds": 3, "kind": "mean"}) and len(part.digest) == 16
    assert from_toml(to_toml(config)) == config
    again = registry.function_of("aggregators", part)
    assert again is not rich and again.__globals__["LIMITS"] == LIMITS
    assert np.array_equal(again.__globals__["TABLE"], TABLE) and again.__globals__["TABLE"].dtype == np.float32
    v = np.ones((2, 3), np.float32)
    assert np.array_equal(again(v, None, None), rich(v, None, None))


def test_options_are_settings_of_their_own() -> None:
    config = RunConfig().set(merge=rich).set({"merge.trim": 1})
    assert registry.read_part(config.merge).options["trim"] == 1.0
    assert config.set(merge="mean").merge == "mean"
    assert registry.read_part(config.set({"merge.trim": float("-inf")}).merge).options["trim"] == float("-inf")
    for key, value in (
        ("merge.trim", "much"),
        ("merge.trim", float("nan")),
        ("merge.rounds", 2.5),
        ("merge.trimm", 0.1),
        ("merge.kind", None),
    ):
        with pytest.raises(ConfigError, match=key.partition(".")[2]):
            config.set({key: value})
    with pytest.raises(ConfigError, match=r"mean .*option 'trim'"):
        RunConfig(merge="mean").set({"merge.trim": 0.1})


def uses_file(v: Any, w: Any, state: Any) -> Any:
    return LOG.read()


def uses_lock(v: Any, w: Any, state: Any) -> Any:
    with LOCK:
        return v[0]


def uses_much(v: Any, w: Any, state: Any) -> Any:
    return v[0] + BIG


def counts(v: Any, w: Any, state: Any) -> Any:
    global COUNT
    COUNT = 1
    return v[0]


@pytest.mark.parametrize(
    ("function", "message"),
    [
        (uses_file, r"LOG, .*open file"),
        (uses_lock, r"LOCK, .*lock,"),
        (uses_much, r"BIG, .* 8,000.0 GB"),
        (counts, r"counts changes .*COUNT"),
        (lambda v, w, state: LOG.read(), r"a lambda uses LOG"),
        (len, "allowed: a function"),
    ],
)
def test_a_function_that_cannot_be_stored_is_refused_by_name(function: Callable[..., Any], message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        RunConfig().set(merge=function)


def test_a_function_in_a_file_is_the_same_wherever_it_stands(tmp_path: Path) -> None:
    text = "def low(v, w, state, *, at=0):\n    return v.min(axis=0) + at\n"
    (tmp_path / "a.py").write_text(text)
    (tmp_path / "b.py").write_text(f"import os\n\n\n{text}")
    values = {load(sets=[f"merge={tmp_path / name}:low", "merge.at=2"]).merge for name in ("a.py", "b.py")}
    assert len(values) == 1 and values.pop().startswith("low(at=2)@")
    with pytest.raises(ConfigError, match=r"a\.py .*function 'high'"):
        load(sets=[f"merge={tmp_path / 'a.py'}:high"])


@pytest.mark.parametrize("key", ["model", "merge", "inner.optimizer", "inner.lr_schedule"])
def test_set_asks_for_the_function_in_place_of_its_file(key: str) -> None:
    with pytest.raises(ConfigError, match="function itself") as refusal:
        RunConfig().set({key: "frozen.py:head_only"})
    assert refusal.value.code == "unknown_word"


def test_reading_a_configuration_runs_no_file(tmp_path: Path) -> None:
    (tmp_path / "evil.py").write_text("raise SystemExit\n")
    with pytest.raises(ConfigError, match="not run"):
        from_toml(f'merge = "{tmp_path / "evil.py"}:rule"\n')
    assert from_toml('merge = "rule(a=1)@0123456789abcdef"\n').merge == "rule(a=1)@0123456789abcdef"


@pytest.mark.parametrize("text", ["f(g())", "f(1)", "f(**a)", "a.b", "f(a=[1])", "", "f@12"])
def test_a_malformed_part_name_is_refused(text: str) -> None:
    with pytest.raises(ValueError):
        registry.read_part(text)


def test_a_changed_file_is_named(tmp_path: Path) -> None:
    file = tmp_path / "rules.py"
    file.write_text("def low(v, w, state):\n    return v.min(axis=0)\n")
    merge = load(merge=f"{file}:low").merge
    assert registry.changed_files([merge]) == []
    file.write_text("def low(v, w, state):\n    return v.max(axis=0)\n")
    (note,) = registry.changed_files([merge])
    assert_mentions(note, str(file), "changed", " low ")


def test_a_file_that_lost_its_function_is_named(tmp_path: Path) -> None:
    text = "def low(v, w, state):\n    for one in v:\n        best = one.min()  # größe\n    return best\n"
    file = tmp_path / "rules.py"
    for encoding in ("utf-8-sig", "latin-1"):
        file.write_text(f"# coding: {encoding}\nif True:\n{textwrap.indent(text, chr(9))}", encoding, newline="\r\n")
        merge = load(merge=f"{file}:low").merge
        assert registry.changed_files([merge]) == []
    file.write_text(file.read_text("latin-1").replace("    return", "        return"), "latin-1")
    (note,) = registry.changed_files([merge])  # only an indentation changed
    assert_mentions(note, str(file), "changed", " low ")
    file.unlink()
    (note,) = registry.changed_files([merge])
    assert_mentions(note, str(file), "gone", " low")


class Rule:
    def __call__(self, v: Any, w: Any, state: Any) -> Any:
        return v[0]


def test_the_decorator_refuses_anything_but_a_def_function() -> None:
    for other in (Rule(), Rule, "median", lambda v, w, state: v[0]):
        with pytest.raises(ConfigError, match=r"allowed: .*function.* def$"):
            merge_rule(other)  # type: ignore[type-var]


def test_a_file_may_use_the_modules_beside_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "beside_it.py").write_text("def half(x):\n    return x / 2\n")
    (tmp_path / "rules.py").write_text("import beside_it\ndef low(v, w, state):\n    return beside_it.half(v[0])\n")
    part = registry.read_part(load(merge=f"{tmp_path / 'rules.py'}:low").merge)
    assert str(tmp_path) not in sys.path
    monkeypatch.delitem(sys.modules, "beside_it")
    assert registry.function_of("aggregators", part)([4], None, None) == 2
