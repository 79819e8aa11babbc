"""Reference pages from the code itself: ``make reference`` writes them, and a test fails when they are old."""

from __future__ import annotations

import importlib
import inspect
import os
import re
import sys
from collections.abc import Callable, Iterator
from operator import attrgetter
from pathlib import Path
from types import ModuleType
from typing import Any
from unittest.mock import patch

import xarray as xr

import workbench as wb
import workbench_loop
from workbench.cli.main import FIRST_COMMANDS, VERBS, parser_of
from workbench.cli.train import FIRST_SETTINGS
from workbench.cluster_sim.sweeps import simulate
from workbench.config import RunConfig, flatten, keys
from workbench.config.aliases import documented_key
from workbench.config.keys import SETTINGS, allowed
from workbench.config.methods import COORDINATION, METHODS, Fidelity, SameAs
from workbench.config.registry import PACKAGE, least_quorum, members
from workbench.effects.result import Effect
from workbench.faults.kinds import FAULTS, PARTS, FaultParameter
from workbench.tape.coordinates import DERIVED_VARIABLES, TABLE_COORDINATES
from workbench.tape.schema import GROUPS
from workbench.utils.caveat import NOT_COMPARABLE, OF_COMPARISONS, OF_EFFECTS, OF_WHAT_IFS

DOCS = Path(__file__).parents[1]
DEMO = DOCS.parent / "data" / "demo-tape"
MADE = "This page is generated from the code by `make reference`."
HELP_WIDTH = "100"
DEFAULT_MAX = 40
"""Letters of a default value that are shown; a longer one is ``...``."""
FIRST_NAMES = ("preset", "launch", "open_tape", "what_if", "effect", "sweep", "verdict", "views")
FIRST_ANALYSES = ("summary", "why", "staleness", "goodput", "explore")
"""Names of ``wb`` and of ``tape.wb`` that a newcomer needs, with which their pages begin."""


def sentence(thing: Any) -> str:
    """Return the first sentence or paragraph of a docstring on one line, with Markdown's code marks."""
    text = " ".join((inspect.getdoc(thing) or "").split("\n\n")[0].split())
    return text.replace("``", "`").replace("|", "\\|")


def signature(function: Callable[..., Any], *, method: bool = False) -> str:
    """Return the parameters of a function with their defaults, without types."""
    original = inspect.signature(function)
    kept = [parameter.replace(annotation=parameter.empty) for parameter in original.parameters.values()][method:]
    kept = [
        parameter.replace(default=...) if len(repr(parameter.default)) > DEFAULT_MAX else parameter
        for parameter in kept
    ]
    return str(original.replace(parameters=kept, return_annotation=inspect.Signature.empty))


def commands() -> Iterator[str]:
    """Commands with their help."""
    yield f"# Commands\n\n{MADE} Every command also has `--help`, `--json` and `--debug`.\n"
    yield "## Start with these\n\n`RUN` is the folder of a run, such as `runs/first`.\n\n| type | to |\n|---|---|"
    yield from (f"| `workbench {command}` | {purpose} |" for command, purpose in FIRST_COMMANDS.items())
    yield "\n## All commands\n\n| command | |\n|---|---|"
    yield from (f"| [`{verb}`](#workbench-{verb}) | {line} |" for verb, line in VERBS.items())
    yield "\n[Runs in detail](run-details.md#exit-codes) explains the exit codes."
    for name in VERBS:
        yield f"\n## workbench {name}\n\n```text\n{parser_of(name).format_help().strip()}\n```"


def fault_kinds() -> Iterator[str]:
    """Kinds of fault with their keys and defaults."""
    yield f"""# Fault kinds

{MADE} [Faults](faults.md) shows how to use them.

Each fault in a scenario has a `kind`, and one of `at_s`, `at_round` and `at_merge`. It also names a `learner`,
unless it is `add` or a fault of the syncer. To repeat a fault, give it `every_s` and `times`. A `late` fault applies at
the start of the run, so it has no `at_` key and cannot be repeated.

Each key is listed with its default value, followed by the allowed values in brackets.

| kind | effect | keys | available to `--chaos` |
|---|---|---|---|"""
    for kind, row in FAULTS.items():
        keys = "; ".join(f"`{parameter.key}` {_values(parameter)}" for parameter in row.parameters)
        yield f"| `{kind}` | {row.does} | {keys} | {'yes' if row.drawn else 'no'} |"


def _values(parameter: FaultParameter) -> str:
    """Return the usual value of a fault's parameter, and the others."""
    if isinstance(parameter.usual, bool):
        return str(parameter.usual).lower()
    if isinstance(parameter.usual, str):
        return f"{parameter.usual} ({', '.join(PARTS)})"
    usual = "random" if parameter.usual < parameter.low else f"{parameter.usual:g}"
    return f"{usual} ({parameter.low:g} to {parameter.high:g})"


def caveats() -> Iterator[str]:
    """Codes of caveats with their meanings."""
    yield f"""# Caveats

{MADE}

A verdict, a comparison, a what-if and an effect each have `caveats`. A caveat has a `text`, whose wording may change,
and a `code` for programs."""
    sections = (
        ("Not comparable", "With one of these, an answer has no winner and no difference.", NOT_COMPARABLE),
        ("Comparisons", "These concern the two sides of any answer. The gravest come first.", OF_COMPARISONS),
        ("What-ifs", "A what-if or an effect also says what it could not take from the tape.", OF_WHAT_IFS),
        ("Effects", "These concern the pairs of an [effect](../analyse/effects.md).", OF_EFFECTS),
    )
    for title, introduction, meanings in sections:
        yield f"\n## {title}\n\n{introduction}\n\n| code | meaning |\n|---|---|"
        yield from (f"| `{code}` | {meaning} |" for code, meaning in meanings.items())


def tape() -> Iterator[str]:
    """Groups and variables of the tape's schema."""
    yield f"""# The tape

{MADE}

A tape is an Icechunk repository of Zarr arrays. `wb.open_tape(run)` opens it as an `xarray.DataTree`, in which each
table below is a group. Variables with codes carry their meanings as CF `flag_values` and `flag_meanings`.
[Tables](tables.md) are computed from it, and [Concepts](../start/concepts.md) defines the terms.

| group | one row is | [coordinates](../analyse/python.md#selecting-grouping-and-plotting) |
|---|---|---|"""
    for group in GROUPS.values():
        coordinates = ", ".join(f"`{name}`" for name in TABLE_COORDINATES.get(group.name, ()))
        yield f"| [`/{group.where}`](#{group.where}) | {group.title} | {coordinates} |"
    last = ""
    for group in GROUPS.values():
        if group.where != last:
            yield f"\n## {group.where}\n\n| variable | dimensions | type | meaning |\n|---|---|---|---|"
        last = group.where
        for variable in group.variables:
            dims = f"{group.dim}, {variable.axis}" if variable.axis else group.dim
            unit = "" if variable.units == "1" else f" [{variable.units}]"
            yield f"| `{variable.name}` | {dims} | {variable.dtype} | {variable.long_name}{unit} |"
        for name, attributes in DERIVED_VARIABLES.get(group.name, {}).items():
            yield f"| `{name}` | {group.dim} | float64 | {attributes['long_name']}, or NaN; computed on reading |"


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
    "tokens_local": "tokens that are still only in a learner's own params",
}
"""Descriptions in place of one-word long names, most of which are frozen in the output of ``inspect --json``."""


def tables() -> Iterator[str]:
    """Datasets that ``tape.wb`` computes, with their variables on the demo tape."""
    accessor = wb.open_tape(DEMO).wb
    yield f"""# Tables

{MADE} These are methods of `tape.wb`, for example `wb.open_tape("runs/first").wb.staleness()`.
[Metrics](../analyse/metrics.md) defines the numbers."""
    yield "\n## Start with these\n\n| method | |\n|---|---|"
    yield from _first_rows("tape.wb", accessor, FIRST_ANALYSES)
    rest = []
    for name in dir(accessor):
        method = getattr(accessor, name)
        if not callable(method):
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
    return any(parameter.default is parameter.empty for parameter in inspect.signature(method).parameters.values())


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
    yield from _members("run", wb.Run, hidden=("await_control", "give_up"))
    yield "\n## A configuration\n\n| `config = wb.preset(...)` | |\n|---|---|"
    yield from _members("config", wb.RunConfig, hidden=tuple(vars(wb.RunConfig())))
    yield "\n## An effect\n\n| `effect = wb.effect(...)`, an `xarray.Dataset` | |\n|---|---|"
    yield from _members("effect", Effect, hidden=tuple(dir(xr.Dataset)))
    yield "\n## Figures\n\n| `wb.views` | |\n|---|---|"
    for name in wb.views.__all__:
        if callable(value := getattr(wb.views, name)):
            yield f"| `wb.views.{name}{signature(value)}` | {sentence(value)} |"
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
            called = signature(value, method=True) if callable(value) else ""
            yield f"| `{variable}.{name}{called}` | {sentence(value)} |"


LIVE = {"": "no", "policy": "at once", "merge": "from the next round on", "learner": "at each learner's next step"}
WHAT_IF = {"": "no", "exact": "exact", "schedule": "from the first difference on", "start": "from the start"}


def settings() -> Iterator[str]:
    """Settings with their declarations."""
    yield f"""# Settings

{MADE} Use a key in `--set KEY=VALUE`, in a TOML file (`--config`), or as an argument: `wb.launch(learners=8)`.
`workbench train --keys` prints the values in force and where each comes from.

## Start with these

| key | default | meaning |
|---|---|---|"""
    for key, meaning in FIRST_SETTINGS.items():
        yield f"| `{key}` | `{attrgetter(key)(RunConfig())}` | {meaning} |"
    yield """
A preset or a method may replace these defaults. Note that `rounds` counts
[merges of one fragment each](../analyse/metrics.md#rounds-and-merges), and not steps or exchanges of the whole model.

## How to read the tables

A key is also an attribute of the configuration, as in `config.inner.learning_rate`. An alias works wherever its key
does. Some settings are *stored* under an older key, which you can type too. `config.toml`, tapes, `--json` and the
dimensions of a sweep use the stored key. For example, a sweep over `sync_interval` has the dimension `period`, which
`results.rename(period="sync_interval")` changes.

The column *live* says when a change takes effect during a run (`workbench control RUN set KEY=VALUE`, or `run.set`).
The column *what-if* says how `workbench what-if` evaluates a change. *Exact* means that it keeps the recorded schedule
and recomputes the training. Otherwise it simulates the protocol in virtual time, either from the first decision that
differs or from the start."""
    values = flatten(RunConfig())
    for group in ("", *keys.GROUPS):
        title = (keys.GROUPS[group].__doc__ or "").splitlines()[0].rstrip(".") if group else "Run"
        yield f"\n## {title}\n\n| key | default | allowed | meaning | live | what-if |\n|---|---|---|---|---|---|"
        yield from (_setting(key, values[key]) for key in SETTINGS if key.rpartition(".")[0] == group)


def _setting(key: str, value: Any) -> str:
    setting = SETTINGS[key]
    default = str(value).lower() if value is None or isinstance(value, bool) else str(value)
    meaning = setting.help
    if setting.name:
        meaning += f"; stored as `{key}`"
    if setting.aliases:
        meaning += "; alias " + ", ".join(f"`{alias}`" for alias in setting.aliases)
    if setting.acts_with:
        other, *acting = setting.acts_with
        other = documented_key(other)
        acting = ["none" if value is None else value for value in acting]
        if acting == [""]:
            meaning += f"; only without {other}"
        elif acting:
            meaning += f"; only with {other} = {' or '.join(acting)}"
        else:
            meaning += f"; only with {other} above 0"
    cells = [
        f"`{documented_key(key)}`",
        f"`{default}`" if default else "",
        allowed(key),
        meaning,
        LIVE[setting.live],
        WHAT_IF[setting.what_if],
    ]
    return f"| {' | '.join(cells)} |".replace("\n", " ")


BASE_METHODS = ("elastic_data_parallel", "diloco", "decoupled", "fedasync")
"""Methods whose settings are listed in full; the others name what they change in the nearest of these."""


def _method_settings(name: str) -> str:
    values = {**COORDINATION, **METHODS[name].values}
    bases = {"": COORDINATION}
    if name not in BASE_METHODS:
        bases |= {f"as `{base}`, with ": {**COORDINATION, **METHODS[base].values} for base in BASE_METHODS}
    rows = []
    for prefix, base in bases.items():
        if base.keys() <= values.keys():
            changed = [key for key, value in values.items() if (key, value) not in base.items()]
            rows.append(prefix + ", ".join(f"`{documented_key(key)}` {_cell(values[key])}" for key in changed))
    return min(rows, key=len)


def methods() -> Iterator[str]:
    """Methods with the settings that define them."""
    yield f"""# Methods

{MADE}

A method is a named set of settings. Choose one with `workbench train --method diloco` or `wb.launch(method="diloco")`,
and compare several with a [sweep](../analyse/sweeps.md).

| method | | paper |
|---|---|---|"""
    for name, method in METHODS.items():
        paper = f"[{method.paper}](https://arxiv.org/abs/{method.paper})" if method.paper else ""
        yield f"| `{name}` | {method.about} | {paper} |"
    yield """
## Settings

A method leaves other settings as they are, except that it resets topology, trigger, work and gradient delay. A
configuration stores its method (`config.method`) and your values that the method replaced, so a switch to another
method and back changes nothing. Naming the current method again resets its settings.

| method | settings |
|---|---|"""
    yield from (f"| `{name}` | {_method_settings(name)} |" for name in METHODS)
    yield """
- Your own settings override those of the method, as in `--method diloco --set merge=rda`.
- A learner takes the same number of steps under every method, unless you set `rounds`, which counts merges.
  Asynchronous methods are an exception. There, the other learners make up for a slow or dead one, even past the end of
  their learning rate schedule, and a later change of `learners` or `quorum` changes the number of steps. Compare such
  methods at a fixed token budget, with `--until tokens=N`.
- `data_parallel` trains in one process, with a global batch of `learners` times the batch size. In virtual time its
  syncer takes no time. A real process without planned faults sends its params to the syncer every 10 steps
  (a fifth of `eval_every`, at most 50), and ends with the same weights up to rounding.
  It merges after every step if you set
  `sync_interval`, `rounds`, `eval_every` or `checkpoint_every` above 0, with the method or after it.
- `elastic_data_parallel` [sends gradients](../design/protocol.md#gradient-payloads). Without faults it equals
  `data_parallel` up to rounding. A lost learner's batch is left out, unless `global_batch`
  hands it to the others.
- `local_adam` equals these two baselines only with `inner.optimizer=sgd` and no clipping.
- The [cluster simulator](../analyse/clusters.md) has four of these methods.
  Both the simulator and training accept `synchronous_diloco` for `diloco`.
- Published outer learning rates (0.7 with a momentum of 0.9) are for large models.
  The defaults are tuned for the built-in one.
- Without overlap, `streaming_diloco` overwrites a learner's fragment with the merged one, because the learner has taken
  no steps in the meantime that blending could preserve.
- The asynchronous methods have a [pace by arrivals](../design/protocol.md#pace-by-arrivals).
  `quorum` is FedBuff's buffer size, and `outer_learning_rate` FedAsync's mixing rate.
  Their outer learning rates are not tuned.
- The table assumes M = 4 learners. For another number, set `outer.every` of `async_local_sgd` to M, and `correct.rho`
  of `heloco` to 1 / sqrt(M). With a quorum of K, staleness is about M / K, so `max_staleness` must be well above that.
- With `heloco` the syncer holds and evaluates the look-ahead point from which the learners start.

## With a file of settings

| `--config FILE` is | `--method NAME` |
|---|---|
| a run's `config.toml`, or the output of `--keys` | switches its method, as `config.set(method=NAME)` does |
| a short file that names another method, or has a value that NAME rules out | switches it too |
| any other short file | is overridden by the file's values, as by `--set` |

A switch converts `rounds` to the same number of steps, and the command prints which of the file's values it changed.
A line `method = "NAME"` at the top of a run's `config.toml` switches it too. `--set` changes such a file as
`config.set` does: DiLoCo's `quorum` follows `learners`.
"""
    yield from _fidelity()


def _fidelity() -> Iterator[str]:
    """Distance of each method from its paper or its authors' code, from the method's file."""
    yield """## What is exact, emulated and left out

All methods run on [one protocol](../design/protocol.md#topology-trigger-and-work), and
[Findings](../results/findings.md#how-do-the-neighbouring-methods-compare) compares ten of them.
We ran the reference implementations below, from GitHub, on the same small problems as ours, and `tests/virtual` holds
their results. The *relative error* is the distance between the final params of the two implementations, divided by
the distance that the params moved in training. A method *matches* if that error is below 1e-5. For the asynchronous
methods we compared only the server's updates, by giving the reference's server the contributions as they arrived in
our run.

| method | compared with | agreement | emulated | what differs |
|---|---|---|---|---|"""
    for name, method in METHODS.items():
        fidelity = method.fidelity or Fidelity()
        left_out = f"Left out: {fidelity.left_out}." if fidelity.left_out else ""
        differences = f"{fidelity.reading} {left_out}".strip()
        compared_with = fidelity.compared_with or "nothing"
        yield f"| `{name}` | {compared_with} | {fidelity.exact} | {fidelity.emulated} | {differences} |"
    yield """
`inspect`, a tape's card and the caveats of a verdict name what a run emulates. Gossip, rings and all-gathers are
relayed by the syncer. Their bytes, and in virtual time their duration, are counted per logical link; a ring's latency
counts once. A dropped contribution leaves its codec's residual as it was.

On real links a learner of `sparseloco` or `demo` uploads its contribution once, and
[downloads those of the others](../design/protocol.md#gathered-updates). Each learner then repeats the merge on its CPU.
Because of that upload, the real traffic [exceeds the counted bytes](../results/benchmarks.md#the-network).
Learners of `muloco` lack the outer momentum, so they download whole float32 fragments, as those of gossip and rings do.
`inspect` shows the counted bytes as "sent by learners", and the relay's as "bytes" up and down.

A learner that misses a gossip round continues from the mean model. With an odd number of learners one group has three.
A pipeline is described as in `work.devices="1,0.5:2 1,1"`, where spaces separate learners and commas separate their
devices. Each number is a device's speed relative to the learner's real device, and a number after a colon is how many
layers fit on it. The emulation can slow a real process down, but cannot speed it up.

The notebook `09_convex_methods` implements LoCoDL and API-BCD. From the digital-twin paper
([2411.02323](https://arxiv.org/abs/2411.02323)) we implement the journal's hash chain and the
[virtual twin](../analyse/replay.md#another-method-on-the-same-run); its radio and consensus protocol are left out.

### What `decoupled_paper` still differs in

Its fold, counters, weights, RDA and outer step follow the paper. It does not set the paper's
[sizes and learning rates](../start/paper.md).

- A round waits until K learners [reach its global step](../design/protocol.md#pacing-and-grace), and a backlog of whole
  periods is skipped. In the paper, a step of any learner opens a round, so without a grace window rounds are up to M
  times as frequent. Set [`pace=any_step`](../design/protocol.md#pace-by-any-step) for that behaviour.
- A learner that lacks a fragment's newest version is left out of its round, because its contribution would undo
  part of an outer step.
- A large embedding or head is [split over fragments](../train/step.md). The paper keeps it in one.
- NaN and infinity are refused, and their learner [replaces its state](../design/protocol.md#a-corrupt-state).
- A returning learner takes every fragment from the syncer, besides a peer's state, so that no work counts twice.
- The syncer is one machine with one journal, which `--syncers` divides by fragments. The paper has a shard for each
  learner."""


def parts() -> Iterator[str]:
    """Members of the slots, with their options."""
    yield f"""# Built-in parts

{MADE} [Custom parts](../extend/extending.md) go into the same settings.

Set a part's option like any other setting, as in `--set merge=trimmed_mean --set merge.trim=0.1`. All parts except
topologies, triggers and work policies can be changed during a run."""
    for key, title in SLOTS.items():
        more = " minimum quorum |" if key == "merge" else ""
        yield f"\n## {title}: `{key}`\n\n| | | options |{more}\n|---|---|---|{'---|' if more else ''}"
        for name, options in members(SETTINGS[key].slot).items():
            listed = ", ".join(f"`{option}` = {value}" for option, value in options.items())
            least = f" {least_quorum(name)} |" if more else ""
            yield f"| `{name}` | {_about(SETTINGS[key].slot, name)} | {listed} |{least}"


def _about(slot: str, name: str) -> str:
    """Return the first paragraph about a member: that of its file, or of its function where all share a file."""
    module = importlib.import_module(f"{PACKAGE}.{slot}")
    own = (
        getattr(module, name)
        if not hasattr(module, "__path__")
        else importlib.import_module(f"{PACKAGE}.{slot}.{name}")
    )
    text = sentence(own).removeprefix("Return ")
    return text[0].upper() + text[1:]


SLOTS = {
    "merge": "Merge rules",
    "weights": "Weights",
    "correct": "Corrections",
    "outer": "Outer optimisers",
    "codec": "Codecs",
    "topology": "Topologies",
    "trigger": "Triggers",
    "work": "Work policies",
}
"""Settings whose members have a page, with their titles."""


def _cell(value: Any) -> str:
    if isinstance(value, SameAs):
        return f"= `{value}`"
    return "none" if value is None else str(value)


PAGES = {
    "reference/methods": methods,
    "reference/parts": parts,
    "reference/commands": commands,
    "reference/settings": settings,
    "faults/fault-kinds": fault_kinds,
    "reference/tape": tape,
    "reference/tables": tables,
    "reference/api": api,
    "reference/caveats": caveats,
}
"""Page of ``docs/`` and the function that makes it."""


def made(name: str) -> str:
    """Return a page as it should be now."""
    with patch.dict(os.environ, COLUMNS=HELP_WIDTH, NO_COLOR="1"):  # argparse breaks its lines by them
        text = "\n".join(PAGES[name]())
    return re.sub(r" +$", "", text, flags=re.MULTILINE).strip() + "\n"


def main() -> int:
    """Write all pages."""
    for name in PAGES:
        (DOCS / f"{name}.md").write_text(made(name), encoding="utf-8")
        print(f"docs/{name}.md")
    return 0


if __name__ == "__main__":
    sys.exit(main())
