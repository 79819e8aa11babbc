"""A key from the environment reaches a custom part, and no file of its run. All keys are made up."""

import os
from dataclasses import dataclass
from functools import partial

import numpy as np
import pytest

import workbench as wb
from tests.engine.real_runs import tiny
from workbench.config import registry
from workbench.config.custom_code.capture import capture_function, part_name
from workbench.config.custom_code.loading import execute

KEY = "-".join(["made", "up", "4821", "it's"])
HEADERS = {"Authorization": [f"Bearer {KEY}"]}


@dataclass
class Client:
    token: str

    def __call__(self):
        return self.token


def read_global():
    return HEADERS["Authorization"][0]


def close_over(value):
    def read_closure():
        return value

    return read_closure


def join(first, second):
    return first + second


def signed_batches(seed, learner, n):
    assert HEADERS["Authorization"] == [f"Bearer {os.environ['MADE_UP_TOKEN']}"]
    return np.random.default_rng([seed, learner + 1, n]).integers(0, 256, (2, 9), dtype=np.int32)


def with_option(v, w, state, *, token=KEY):
    return w @ v


def spelled_out(v, w, state):
    assert "made-up-0007-word"
    return w @ v


@pytest.fixture(autouse=True)
def environment(monkeypatch):
    monkeypatch.setenv("MADE_UP_TOKEN", KEY)


@pytest.mark.parametrize(
    "function",
    [read_global, close_over(KEY), close_over(f"{KEY}:{KEY}".encode()), partial(join, KEY, "!"), Client(KEY)],
    ids=["global", "closure", "bytes", "partial", "object"],
)
def test_the_stored_text_looks_the_variable_up(function, monkeypatch):
    source = capture_function(function)
    assert "4821" not in source
    assert execute(part_name(function), source)() == function()

    monkeypatch.setenv("MADE_UP_TOKEN", "rotated-0001")
    assert "rotated-0001" in str(execute(part_name(function), source)())


def test_a_plain_word_is_a_key_only_as_a_whole_text(monkeypatch):
    monkeypatch.setenv("DB_PASSWORD", "sunflower")
    assert "sunflower" not in capture_function(close_over("sunflower"))
    assert "'a sunflower field'" in capture_function(close_over("a sunflower field"))


@pytest.mark.parametrize("function", [with_option, spelled_out])
def test_a_key_that_no_lookup_can_replace_is_refused(function, monkeypatch):
    monkeypatch.setenv("OTHER_API_KEY", "-".join(["made", "up", "0007", "word"]))
    with pytest.raises(wb.ConfigError) as refusal:
        wb.RunConfig().set(merge=function)
    assert refusal.value.code == "holds_key"
    assert "made-up" not in str(refusal.value)


def test_a_key_that_no_variable_has_is_refused():
    def with_name(v, w, state, *, api_key="", eos_token="<|reserved_1|>"):
        return w @ v

    config = wb.RunConfig().set(merge=with_name)
    for change in ({"merge.api_key": "unknown-0815"}, {"data": close_over("hf_" + "0a" * 17)}):
        with pytest.raises(wb.ConfigError) as refusal:
            config.set(change)
        assert refusal.value.code == "holds_key"


def test_a_run_has_the_key_in_no_file_and_replays(tmp_path):
    run = wb.train_virtual(tiny(2, rounds=4).set(data=signed_batches), tmp_path / "run")
    files = [path for path in run.path.rglob("*") if path.is_file()]
    assert [path for path in files if b"made-up-4821" in path.read_bytes()] == []
    assert "MADE_UP_TOKEN" in "".join(registry.stored(run.path).values())
    assert wb.replay(run, trust=True).bit_exact
