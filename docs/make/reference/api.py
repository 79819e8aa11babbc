"""The pages of the public names: those of the package, and the tables of ``tape.wb``."""

import inspect
from collections.abc import Callable, Iterator
from types import ModuleType
from typing import Any

import xarray as xr

import workbench as wb
import workbench_loop
from docs.make.reference.markdown import DEMO, MADE, sentence, signature
from workbench.analysis.accessor import FURTHER
from workbench.cluster_sim.sweeps import simulate
from workbench.config.stored_keys import STORED_KEYS
from workbench.effects.result import Effect
from workbench.utils.completion import list_all_names
from workbench.utils.signatures import read_signature

FIRST_NAMES = ("preset", "launch", "open_tape", "what_if", "effect", "sweep", "verdict", "views")
FIRST_ANALYSES = ("summary", "merge_learner", "why", "goodput", "explore")
"""Names of ``wb`` and of ``tape.wb`` that a newcomer needs, with which their pages begin."""


MEANINGS = {
    "event": "number of the event on the tape",
    "learner": "id of the learner",
    "fragment": "fragment of the model",
    "round": "round: the global step at which it was due",
    "version": "version of the fragment",
    "merge": "number of the merge, from 0",
    "epoch": "protocol epoch, which increases when the run rolls back to a checkpoint",
    "outcome": "outcome of the round: open, merged, skipped or aborted",
    "included": "number of learners in the merge",
    "opened": "time at which the round opened, on the syncer's clock",
    "fate": "outcome of the contribution, as a code",
    "steps": "local steps since the previous fold of the fragment",
    "unusual": "whether that is below 0.5 H or above 1.5 H",
    "phase": "phase of the recovery",
    "kind": "kind of fault",
    "row": "index of the round, in order of opening",
    "statistic": "median, p95 or max",
    "tokens_processed": "tokens processed by all learners so far",
    "tokens_merged": "tokens that entered a merge",
    "tokens_overwritten": "tokens trained after the capture of a merged contribution, then replaced by a fold",
    "tokens_not_merged": "tokens replaced by a fold without having been merged",
    "tokens_blended": "tokens partly kept by a fold that blends, or left to a custom fold",
    "tokens_lost": "tokens lost when a learner died, was removed or adopted another state",
    "tokens_rolled_back": "tokens trained after the checkpoint that the run rolled back to",
    "tokens_total": "tokens of all fates",
    "tokens_local": "tokens that are still only in a learner's own params",
}
"""Descriptions in place of one-word long names, most of which are frozen in the output of ``inspect --json``."""


def tables() -> Iterator[str]:
    """Datasets that ``tape.wb`` computes, with their variables on the demo tape."""
    accessor = wb.open_tape(DEMO).wb
    yield f"""# Tables

{MADE} These are methods of `tape.wb`, for example `wb.open_tape("runs/first").wb.staleness()`.
[Metrics](../analyse/metrics.md) defines the numbers."""
    yield "\n## Start with these\n\nTab offers these names.\n\n| method | |\n|---|---|"
    yield from _first_rows("tape.wb", accessor, tuple(dict.fromkeys([*FIRST_ANALYSES, *dir(accessor)])))
    yield "\n## Further names\n\nThese work too, but Tab does not offer them.\n\n| about | names |\n|---|---|"
    yield from (f"| {topic} | {', '.join(f'`{name}`' for name in names)} |" for topic, names in FURTHER.items())
    rest = []
    for name in sorted(set(dir(accessor)).union(*FURTHER.values())):
        method = getattr(accessor, name)
        if not callable(method):
            rest.append(f"| `{name}` | {sentence(getattr(type(accessor), name))} |")
            continue
        result = (
            None if _needs_arguments(method) or name in ("weights", "explore", "show", "share") else _result(method)
        )
        if not isinstance(result, xr.Dataset) or name == "events":
            rest.append(f"| `{name}{signature(method)}` | {sentence(method)} |")
            continue
        yield f"\n## {name}\n\n{sentence(method)}\n\n| variable | dimensions | meaning |\n|---|---|---|"
        for label, variable in result.variables.items():
            unit = variable.attrs.get("units", "1")
            long_name = variable.attrs.get("long_name", "")
            meaning = MEANINGS.get(long_name, long_name) + ("" if unit == "1" else f" [{unit}]")
            yield f"| `{label}` | {', '.join(map(str, variable.dims))} | {meaning} |"
    yield "\n## Questions and single numbers\n\n| method | |\n|---|---|"
    yield from rest


def _first_rows(variable: str, owner: object, names: tuple[str, ...]) -> Iterator[str]:
    """Yield a row without a signature for each of some attributes."""
    for name in names:
        yield f"| `{variable}.{name}` | {sentence(getattr(owner, name))} |"


def _needs_arguments(method: Callable[..., Any]) -> bool:
    return any(parameter.default is parameter.empty for parameter in read_signature(method).parameters.values())


def _result(method: Callable[..., Any]) -> Any:
    try:
        return method()
    except wb.TapeError:  # it takes one of several arguments
        return None


def api() -> Iterator[str]:
    """Public names of the package."""
    yield f"""# API reference

{MADE} The tables have one line for each name. For the meaning of every argument, call
`help(wb.launch)`, or build the manual with `make docs`, which appends the full docstrings to this page.
A name is [public](compatibility.md#what-is-public) if this page or [Tables](tables.md) lists it.

## Start with these

| `import workbench as wb` | |
|---|---|"""
    yield from _first_rows("wb", wb, FIRST_NAMES)
    yield from _first_rows("tape.wb", wb.open_tape(DEMO).wb, FIRST_ANALYSES)
    yield "\n## All functions and classes\n\n| `import workbench as wb` | |\n|---|---|"
    for name in wb.__all__:
        value = getattr(wb, name)
        if isinstance(value, ModuleType) and name in ("replay", "simulate"):  # packages that can be called
            value = wb.replay.exact.replay if name == "replay" else simulate
        if callable(value) and not isinstance(value, type):
            yield f"| `wb.{name}{signature(value)}` | {sentence(value)} |"
        elif isinstance(value, type):
            yield f"| `wb.{name}` | {sentence(value)} |"
    yield "\n## A run\n\n| `run = wb.launch(...)` | |\n|---|---|"
    yield from _members("run", wb.Run)
    yield "\nThese work too, but Tab does not offer them:\n\n| further names | |\n|---|---|"
    further = [name for name in list_all_names(wb.Run) if name not in (*dir(wb.Run), "await_control", "give_up")]
    yield from (_member_row("run", name, getattr(wb.Run, name)) for name in further)
    yield "\n## A configuration\n\n| `config = wb.preset(...)` | |\n|---|---|"
    yield from _members("config", wb.RunConfig, hidden=(*vars(wb.RunConfig()), *STORED_KEYS.values()))
    yield "\n## An effect\n\n| `effect = wb.effect(...)`, an `xarray.Dataset` | |\n|---|---|"
    yield from _members("effect", Effect, hidden=tuple(dir(xr.Dataset)))
    yield "\n## Figures\n\n| `wb.views` | |\n|---|---|"
    for name in wb.views.__all__:
        if callable(value := getattr(wb.views, name)):
            yield f"| `wb.views.{name}{signature(value)}` | {sentence(value)} |"
    yield "\n## Tests\n\n| `wb.testing` | [guide](../extend/testing.md) |\n|---|---|"
    for name in wb.testing.__all__:
        value = getattr(wb.testing, name)
        called = "" if isinstance(value, type) else signature(value)
        yield f"| `wb.testing.{name}{called}` | {sentence(value)} |"
    yield "\n## In a training script\n\n| `import workbench_loop as wl` | |\n|---|---|"
    for name in workbench_loop.__all__:
        value = getattr(workbench_loop, name)
        called = "" if isinstance(value, type) else signature(value)
        yield f"| `wl.{name}{called}` | {sentence(value)} |"
    yield from _members("learner", workbench_loop.Learner)


def _members(variable: str, owner: type, hidden: tuple[str, ...] = ()) -> Iterator[str]:
    """Yield a row for each public method and property of a class."""
    for name, value in sorted(inspect.getmembers(owner)):
        if not name.startswith("_") and name not in hidden:
            yield _member_row(variable, name, value)


def _member_row(variable: str, name: str, value: Any) -> str:
    called = signature(value, method=True) if callable(value) else ""
    return f"| `{variable}.{name}{called}` | {sentence(value)} |"
