"""The page of what differs from the guides: the code's own predicates, evaluated on each kind of configuration."""

import inspect
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

from docs.make.reference.declarations import paragraphs
from docs.make.reference.markdown import MADE, inline, listed, table
from workbench.config import RunConfig, capabilities, examples, flatten, load
from workbench.config.combinations import needs_simulation
from workbench.config.emulation import emulated
from workbench.config.idle_settings import idle_beside
from workbench.config.keys import GROUPS, SETTINGS
from workbench.config.methods import METHODS
from workbench.config.script_limits import takes_script
from workbench.config.validate import source_of_staleness

CUSTOM = f"custom@{'0' * 16}"
"""A custom function as a stored run names it. Nothing executes it here."""
TRAINERS: dict[str, dict[str, Any]] = {
    "custom model": {"model.custom": CUSTOM},
    "examples in memory": {"data.custom": CUSTOM.replace("custom", examples.NAME)},
    "data function": {"data.custom": CUSTOM},
    "script": {"script.command": ["python", "train.py"]},
    "script with `{batch:N}`": {"script.command": ["python", "train.py", "{batch:8}"]},
}
METHOD_COLUMNS = (
    "goes on without a learner",
    "trains during an exchange",
    "merges stale work",
    "has exact what-ifs",
    "trains a script",
    "is partly [emulated](methods.md#what-is-exact-emulated-and-left-out)",
)


def differences() -> Iterator[str]:
    default = RunConfig()
    yield f"""# What differs from the guides

{MADE}

The guides describe the method `{default.method}` and the built-in trainer. This page says what differs otherwise.

## Methods

The table holds for the [settings of each method](methods.md#settings), with {default.learners} learners. Without exact
what-ifs, every question is simulated from the start of the run."""
    by_traits = defaultdict(list)
    by_idle_keys = defaultdict(list)
    for name in dict.fromkeys([default.method, *METHODS]):
        config = load(method=name)
        by_traits[traits_of(config)].append(name)
        by_idle_keys[_keys(_idle(config) - _idle(default))].append(name)
    yield table(("method", *METHOD_COLUMNS), ((listed(names), *traits) for traits, names in by_traits.items()))
    yield "\nSome settings lose their effect, which a run tells you if you set them:"
    yield table(("method", "without effect"), ((listed(names), keys) for keys, names in by_idle_keys.items() if keys))
    yield "\n## Clocks\n\nSweeps, effects and the simulated part of a what-if run in virtual time."
    clocks = {"real": "on real processes", "virtual": "in virtual time"}
    keys_of = {clock: {key for key, setting in SETTINGS.items() if setting.clock == clock} for clock in clocks}
    yield table(("only", "these settings act"), ((place, _keys(keys_of[clock])) for clock, place in clocks.items()))
    yield """
## Models, data and scripts

Each statement holds for the built-in trainer. The columns say whether it holds for a
[custom model or custom data](../extend/custom-models.md), and for [your own loop](../train/own-loop.md). A stored run
executes any of these only with `--trust`. A script also
[refuses some settings](refusals.md#settings-that-a-script-refuses)."""
    yield from _capabilities()


def traits_of(config: RunConfig) -> tuple[str, ...]:
    """Return the cells of `METHOD_COLUMNS` for the configuration of a method."""
    values = flatten(config)
    needs_batch = takes_script(config.method, has_batch=True) and not takes_script(config.method)
    return (
        _yes_or_no(config.quorum < config.learners),
        _yes_or_no(config.lead != 0),
        _yes_or_no(source_of_staleness(values)),
        _yes_or_no(not needs_simulation(config)),
        "with `{batch:N}`" if needs_batch else _yes_or_no(takes_script(config.method)),
        _yes_or_no(emulated(values)),
    )


def _capabilities() -> Iterator[str]:
    """Yield a table of numbered statements, and a list of what follows where each does not hold."""
    configs = [RunConfig().set(values) for values in TRAINERS.values()]
    functions = filter(inspect.isfunction, vars(capabilities).values())
    declared = [function for function in functions if function.__module__ == capabilities.__name__]
    rows = []
    consequences = []
    for number, function in enumerate(declared, start=1):
        assert function(RunConfig()), f"{function.__name__} must hold for the built-in trainer"
        summary, otherwise = map(inline, paragraphs(function))
        statement = summary.removeprefix("Return whether ")
        answers = (_yes_or_no(function(config)) for config in configs)
        rows.append((str(number), statement[0].upper() + statement[1:], *answers))
        consequences.append(f"{number}. {otherwise}")
    yield table(("", "statement", *TRAINERS), rows)
    yield "\nWhere the statement with that number does not hold:\n"
    yield from consequences


def _idle(config: RunConfig) -> set[str]:
    values = flatten(config)
    return {key for key, setting in SETTINGS.items() if idle_beside(key, values, setting.clock)}


def _keys(keys: set[str]) -> str:
    """Return some keys in the order of the settings, with a whole group as ``virtual.*``."""
    whole = [group for group in GROUPS if keys >= {key for key in SETTINGS if key.startswith(f"{group}.")}]
    single = [key for key in SETTINGS if key in keys and key.rpartition(".")[0] not in whole]
    return listed([*single, *(f"{group}.*" for group in whole)])


def _yes_or_no(answer: object) -> str:
    return "yes" if answer else "no"
