"""A setting or an option of a part reaches the run with the same value, by whichever route it is given."""

import random
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from workbench.config import ConfigError, RunConfig, flatten, from_toml, load, registry, to_toml
from workbench.config.keys import SETTINGS, options_of, slot_of
from workbench.dashboard.new.experiment import form_of, read
from workbench.sweeps.planning import plan_sweep
from workbench.sweeps.training import order_of
from workbench.training.batches.token_counts import resolve_epochs
from workbench.utils.files import value_text

FREE_TEXT = {
    "inner.mesh": "data=2",
    "inner.meshes": "data=1 data=2",
    "machine.cores": "spread",
    "machine.devices": "share",
    "peer_listen": "auto",
}
"""Values for settings that have neither a range nor choices; the others of that kind name files."""
BESIDE: dict[str, dict[str, Any]] = {
    "topology": {
        "max_staleness": 0,
        "merge": "mean",
        "weights": "uniform",
        "outer_learning_rate": 0.3,
        "outer_momentum": 0.5,
    },
    "work": {"merge": "mean"},
    "merge": {"quorum": 3},
    "first_round": {"fragments": 1},
    "inner.payload": {"fragments": 1, "lead": 0},
    "data.source": {"data.custom": "batches@0123456789abcdef", "model.seq_len": 16},
    "virtual.syncer_bandwidth": {"virtual.syncer_bandwidth": 1e6},
    "virtual.trace": {"virtual.step_model": "trace", "virtual.trace": "first.txt"},
}
"""Settings without which a key has no second valid value."""
DEADLINES = {"sync_interval": 1, "fragments": 1, "overlap": 0, "lead": 0, "merge": "layerwise"}
BESIDE_PART = {
    "deadline": DEADLINES,
    "equal_depth": DEADLINES,
    "optimal_deadlines": DEADLINES,
    "norm_test": {**BESIDE["topology"], "topology": "instances"},
}
"""Settings without which a part is refused."""
NO_PLAIN_VALUE = (
    "preset",
    "model.pretrained",
    "data.tokenizer",
    *(key for key in SETTINGS if key.startswith("script.")),
)
"""A preset stands for other settings, published weights and tokenizers are looked up, and no form has a script."""
ALWAYS = ("learners", "sync_interval", "quorum", "grace_s", "merge", "seed", "inner.learning_rate", "until.epochs")


def list_cases() -> list[tuple[str, dict[str, Any]]]:
    """Return keys with the settings beside them: one for each form of a value, and an option of each slot."""
    cases: dict[Any, tuple[str, dict[str, Any]]] = {}
    for key, setting in SETTINGS.items():
        if key not in NO_PLAIN_VALUE:
            form = ("." in key, setting.kind, bool(setting.slot), bool(setting.choices), setting.several)
            cases.setdefault(key if key in ALWAYS else form, (key, BESIDE.get(key, {})))
        for name, options in registry.members(setting.slot).items() if setting.slot else ():
            beside = {**BESIDE.get(key, {}), **BESIDE_PART.get(name, {}), key: name}
            for option in options:
                cases.setdefault((key, "option"), (f"{key}.{option}", beside))
    return list(cases.values())


def value_in(config: RunConfig, key: str) -> Any:
    values = flatten(config)
    return values[key] if key in SETTINGS else options_of(slot_of(key), values[slot_of(key)])[key]


def draw(key: str, present: Any, rng: random.Random, file: Path) -> Any:
    setting = SETTINGS.get(key)
    kind = setting.kind if setting else type(present)
    if setting and setting.slot and kind is str:
        names = list(registry.members(setting.slot)) or ["custom@0123456789abcdef"]
        return registry.complete(setting.slot, key, rng.choice(names))
    if setting and setting.choices:
        return rng.choice(setting.choices)
    if setting and setting.several:
        return tuple(kind(rng.uniform(1, 3)) for _ in range(2))
    if kind is bool:
        return not present
    if kind is int:
        return rng.choice([rng.randint(1, 8), 64, 2 * (present or 512)])
    return (present or 0.4) * rng.uniform(0.5, 2) if kind is float else FREE_TEXT.get(key, str(file))


def routes(key: str, value: Any, beside: dict[str, Any], file: Path) -> Iterator[tuple[str, RunConfig]]:
    """Yield the configuration that a run is started with, by route."""
    text = ",".join(map(str, value)) if isinstance(value, tuple) else str(value)
    others = {name: other for name, other in beside.items() if name != key}
    shared = "".join(f"{name} = {value_text(other)}\n" for name, other in beside.items())
    from_python = load(**{**beside, key: value})
    yield "python", from_python
    yield "--set", load(sets=[*(f"{name}={other}" for name, other in others.items()), f"{key}={text}"])
    lines = [f'"{name}" = {value_text(each)}' for name, each in {**others, key: value}.items()]
    file.write_text("\n".join(lines), encoding="utf-8")
    yield "toml", load(toml=file)
    yield "fixed in a sweep", plan_sweep({"chaos": [""]}, seeds=1, **{**beside, key: value}).cells[0].config
    if key != "seed":
        file.write_text(f"{shared}[sweep]\n{key} = [{value_text(value)}]", encoding="utf-8")
        for route, plan in (
            ("swept", plan_sweep({key: [value]}, seeds=1, **beside)),
            ("file", plan_sweep(file, seeds=1)),
        ):
            as_typed = plan.unequal or plan  # before the sweep gives its runs equal tokens
            yield route, from_toml(order_of(as_typed.cells[0], file.parent, "").toml)
    base = load(**beside)
    fields = form_of(base)[1]
    typed = {key: text} if key in fields else {slot_of(key): value_in(from_python, slot_of(key))}
    experiment, problems = read(fields | typed, base)
    assert experiment is not None, problems
    yield "form", experiment.config


@pytest.mark.parametrize(("key", "beside"), list_cases(), ids=str)
def test_a_value_is_the_same_by_every_route(key: str, beside: dict[str, Any], tmp_path: Path) -> None:
    rng = random.Random(key)
    base = load(**beside)
    file = tmp_path.resolve() / "text.txt"
    file.write_text("one two three", encoding="utf-8")
    present = value = value_in(base, key)
    for _ in range(100):
        candidate = draw(key, present, rng, file)
        with suppress(ConfigError):  # not valid beside the other settings
            base.set({key: candidate} | ({"data.source": "path"} if key == "data.path" else {}))
            if (value := candidate) != present:
                break
    assert value != present, "a default would arrive by any route"
    configs = dict(routes(key, value, beside, tmp_path / "settings.toml"))
    assert value_in(configs["python"], key) == value
    if key == "until.epochs":  # a run gets them as tokens
        key = "until.tokens"
        value = resolve_epochs(configs["python"]).until.tokens
    for route, config in configs.items():
        assert value_in(from_toml(to_toml(resolve_epochs(config))), key) == value, route
