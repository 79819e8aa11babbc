"""A setting means the same under each of its names, on every route."""

import json
from pathlib import Path
from typing import Any

import pytest

import workbench as wb
from workbench.cli.control import parse_live_settings
from workbench.config.aliases import ALIASES, SEVERAL_MEANINGS
from workbench.config.keys import SETTINGS, options_of, value_of
from workbench.config.load import load
from workbench.config.sources import ConfigSources
from workbench.config.typed_settings import read_settings
from workbench.faults.chaos import parse_chaos
from workbench.faults.tables import parse_fault
from workbench.replay.what_if.changes import resolve_changes
from workbench.sweeps.planning import plan_sweep


def by_every_route(values: dict[str, Any], folder: Path) -> wb.RunConfig:
    file = folder / "config.toml"
    file.write_text("".join(f'"{name}" = {json.dumps(value)}\n' for name, value in values.items()))
    config = load(**values)
    assert wb.RunConfig().set(values) == config
    assert load(sets=[f"{name}={value}" for name, value in values.items()]) == config
    assert load(toml=file) == config
    plan = plan_sweep({name: [value] for name, value in values.items()}, seeds=1)
    assert (plan.unequal or plan).cells[0].config == config  # before the sweep gives its runs equal tokens
    return config


def test_every_alias_names_a_setting_and_hides_none() -> None:
    for key, aliases in ALIASES.items():
        for alias in aliases:
            name = key if alias in SEVERAL_MEANINGS else alias
            assert name not in SETTINGS and key in read_settings({name: SETTINGS[key].default})


@pytest.mark.parametrize("group", ["model", "data"])
def test_a_custom_part_and_its_options_have_the_documented_key(group: str, tmp_path: Path) -> None:
    script = tmp_path / "parts.py"
    script.write_text("def part(*arguments, width=8):\n    return width\n")
    config = load(sets=[f"{group}.custom={script}:part {group}.custom.width=16"])
    assert config == load(sets=[f"{group}.own={script}:part", f"{group}.own.width=16"])
    stored_part = getattr(load(sets=[f"{group}={script}:part"]), group).own
    assert config == by_every_route({f"{group}.custom": stored_part, f"{group}.custom.width": 16}, tmp_path)
    assert options_of("custom", getattr(config, group).custom) == {"custom.width": 16}
    with pytest.raises(wb.ConfigError) as caught:
        load(custom=f"{script}:part")
    assert caught.value.code == "unknown_key"


@pytest.mark.parametrize(
    ("name", "key", "value"),
    [
        ("lr", "inner.learning_rate", 0.02),
        ("inner.lr", "inner.learning_rate", 0.02),
        ("outer_lr", "outer_learning_rate", 0.7),
        ("outer.lr", "outer_learning_rate", 0.7),
        ("outer.rate", "outer_learning_rate", 0.7),
        ("grace.gamma", "grace_gamma", 0.7),
        ("weight_decay", "inner.weight_decay", 0.3),
        ("checkpoint_every", "checkpoint_every", 7),
        ("virtual.packet_loss", "virtual.packet_loss", 0.1),
        ("compression", "codec", "bf16"),
    ],
)
def test_an_alias_sets_its_key(name: str, key: str, value: Any, tmp_path: Path) -> None:
    assert value_of(by_every_route({name: value}, tmp_path), key) == value
    assert plan_sweep({name: [value]}).axes[0].key == key


@pytest.mark.parametrize(("outer", "option"), [("optax", "outer.rate"), ("delayed_nesterov", "outer.momentum")])
def test_an_option_of_the_chosen_part_goes_before_a_setting(outer: str, option: str, tmp_path: Path) -> None:
    config = by_every_route({option: 0.02, "outer": outer}, tmp_path)
    assert options_of("outer", config.outer)[option] == 0.02
    assert config.set(outer="nesterov") == wb.RunConfig()
    assert resolve_changes(load(outer=outer), {option: 0.02}).config == config


def test_options_in_parentheses_are_one_value() -> None:
    config = load(sets=["outer=delayed_nesterov(rate=0.25, momentum=0.5), lr=0.5"])
    assert (options_of("outer", config.outer)["outer.rate"], config.inner.learning_rate) == (0.25, 0.5)


def test_a_later_source_overrides_any_name_but_one_source_gives_only_one() -> None:
    config = load(sets=["lr=0.1", "outer.rate=0.1"], outer_lr=0.2, inner={"rate": 0.3})
    assert (config.outer_learning_rate, config.inner.learning_rate) == (0.2, 0.3)
    assert ConfigSources(sets=["outer.rate=0.1"]).list_origins() == {"outer_learning_rate": "command line"}
    for call in (
        lambda: load(lr=0.1, learning_rate=0.2),
        lambda: plan_sweep({"lr": [0.1], "inner.learning_rate": [0.2]}),
    ):
        with pytest.raises(wb.ConfigError) as caught:
            call()
        assert (caught.value.code, caught.value.key) == ("conflict", "inner.learning_rate")


def test_live_changes_and_faults_take_aliases() -> None:
    assert parse_live_settings(["lr=0.01", "outer_lr=0.7"]) == {"inner.learning_rate": 0.01, "outer_learning_rate": 0.7}
    assert parse_fault({"kind": "packet_loss", "learner": 0, "at_s": 1}, "test", 2).kind == "loss"
    mtbf, mtbi = (parse_chaos(f"{key}=5s", wb.RunConfig(), 60.0).faults for key in ("mtbf", "mtbi"))
    assert mtbf and mtbf == mtbi
