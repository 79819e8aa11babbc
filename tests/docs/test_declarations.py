"""The declarations from which reference pages are made are complete, and are those that the running code uses."""

import ast
import re
from dataclasses import dataclass
from pathlib import Path
from typing import TypedDict

import pytest

import workbench as wb
import workbench_loop as wl
from docs.make.reference import context, differences, refusals
from docs.make.reference.declarations import attributes, fields, paragraphs
from tests.docs.blocks import ROOT
from workbench.config import capabilities
from workbench.config.learning_rates import learning_rates
from workbench.config.methods import METHODS
from workbench.faults.kinds import Fault
from workbench.faults.tables import check_for_script, check_injectable
from workbench.reporting.caveat import CODES
from workbench.sweeps.conditions import Conditions, with_length
from workbench.sweeps.duration import cpu_seconds
from workbench.training.batches.token_counts import TokenCounter, TokenSample, counting_tokens
from workbench_loop.codes import REFUSALS, WARNINGS


def sources(folder: str) -> dict[Path, str]:
    return {path: path.read_text(encoding="utf-8") for path in (ROOT / folder).rglob("*.py")}


def is_accepted(function, *arguments, **keywords) -> bool:
    try:
        function(*arguments, **keywords)
    except wb.ConfigError:
        return False
    return True


class Base(TypedDict):
    inherited: int  # beside


class Keys(Base):
    """Keys: of an example.

    low, high: in the
        docstring
    """

    # two lines
    # above
    long: int
    low: int
    high: int


@dataclass
class Undescribed:
    first: int  # this is not about the next
    second: int


def test_a_meaning_is_read_from_comments_and_docstrings_and_none_may_be_missing():
    meanings = {name: " ".join(text.split()) for name, text in fields(Keys).items()}
    assert meanings == {"inherited": "beside", "long": "two lines above", "low, high": "in the docstring"}
    with pytest.raises(LookupError, match=r"Undescribed\.second"):
        fields(Undescribed)


@pytest.mark.parametrize(("function", "declared"), [("LoopRefusal", REFUSALS), ("warn", WARNINGS)])
def test_the_client_uses_exactly_the_declared_codes(function, declared):
    nodes = (node for text in sources("workbench_loop").values() for node in ast.walk(ast.parse(text)))
    calls = (node for node in nodes if isinstance(node, ast.Call) and getattr(node.func, "id", "") == function)
    assert {ast.literal_eval(call.args[0]) for call in calls} == set(declared)


def test_every_declared_caveat_is_in_use():
    text = "".join(text for path, text in sources("workbench").items() if path.name != "caveat.py")
    assert [code for code in CODES if f'"{code}"' not in text] == []


def test_every_warning_function_about_a_script_is_listed_with_its_condition():
    text = "".join(sources("workbench/training/script").values())
    assert set(re.findall(r"^def (\w+_warning)\(", text, re.MULTILINE)) == set(refusals.RUN_WARNINGS)
    for function in refusals.RUN_WARNINGS.values():
        assert re.fullmatch('Return a line if .*, else "".', paragraphs(function)[0])


def test_every_context_and_every_attribute_of_a_learner_is_listed():
    text = "".join(sources("workbench/algorithms").values())
    listed = {cls.__name__ for classes in context.SECTIONS.values() for cls in classes}
    assert set(re.findall(r"^class (\w+Context)\b", text, re.MULTILINE)) - listed == {"EncodeContext"}  # it adds none
    public = {name for name in dir(wl.join({})) if not name.startswith("_")}
    assert {name.removesuffix("()") for name in attributes(wl.Learner)} == public


@pytest.mark.parametrize("values", [{}, *differences.TRAINERS.values()])
def test_a_capability_predicts_what_is_accepted(values, monkeypatch):
    monkeypatch.setattr(TokenCounter, "_draw_sample", lambda *_: TokenSample(1))  # these custom parts have no code
    config = wb.RunConfig().set(values).set(rounds=24)
    assert is_accepted(config.set, method="data_parallel") == capabilities.can_scale_batch(config)
    assert ("inner.learning_rate" in learning_rates(config)) == capabilities.can_scale_batch(config)
    assert is_accepted(config.set, {"inner.warmup_steps": 7}) == capabilities.sets_lr_schedule(config)
    assert (cpu_seconds(config, 1e9) is not None) == capabilities.knows_step_cost(config)
    on_opt_state = Fault("bitflip", 0, part="moments")
    assert is_accepted(check_for_script, [on_opt_state], config) == capabilities.steps_in_process(config)
    assert is_accepted(check_injectable, [Fault("shrink", 0)], config) == capabilities.makes_batches(config)
    with counting_tokens() as counter:
        planned, _ = with_length(config, Conditions(total_steps=48), (), counter)
        sizes_links = is_accepted(with_length, config, Conditions(transfer_steps=2), (), counter)
    assert sizes_links == capabilities.is_built_in_model(config)
    assert bool(planned.until.tokens) == capabilities.plans_tokens(config)


def test_the_methods_that_are_said_to_train_a_script_do():
    script = wb.RunConfig().set(differences.TRAINERS["script"])
    column = differences.METHOD_COLUMNS.index("trains a script")
    listed = {name for name in METHODS if differences.traits_of(wb.RunConfig().set(method=name))[column] == "yes"}
    assert listed == {name for name in METHODS if is_accepted(script.set, method=name)}
    assert "diloco" in listed and "demo" not in listed
