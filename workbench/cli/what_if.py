"""Verb ``what-if``."""

from __future__ import annotations

import argparse
import json
import math
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rich.text import Text

from workbench.cli import options, output
from workbench.config import from_toml
from workbench.config.aliases import documented_key
from workbench.config.keys import as_typed
from workbench.config.length import is_limit
from workbench.config.typed_settings import parse_sets
from workbench.errors import ConfigError
from workbench.utils.files import typed
from workbench.utils.formatting import plural
from workbench.utils.progress import reporting
from workbench.views.summary_table import quantity

if TYPE_CHECKING:
    from workbench.replay.what_if.api import WhatIf

ROWS = (
    "val_loss_last",
    "tokens_merged",
    "merged_share",
    "goodput",
    "participation_of_possible",
    "merges",
    "rounds",
    "time_s",
)
"""Numbers that are compared."""
ARITHMETIC = "arithmetic: training is recomputed with the recorded schedule{}"
SCHEDULE = "schedule: simulated from the branch on, with the recorded durations"
NO_INPUTS_NOTE = (
    "at the start of the run, which is simulated again, because the tape does not record which messages "
    "the learners had received when the change first mattered"
)
DURATIONS = {
    "steps": ("step",),
    "messages": ("meta", "up", "down", "update", "handed", "welcome", "notice"),
    "merges and commits": ("merge", "commit"),
    "process starts": ("start",),
    "state transfers": ("adopt", "copy", "state", "passed", "taken"),
    "checkpoints written": ("write",),
}
"""Durations with the kinds of `workbench.replay.what_if.timing.durations` that they consist of."""


def add_what_if(parser: options.Parser) -> None:
    without = (
        "remove a fault, given by its number, its kind (kill), or its kind and learner (kill:2). An outage "
        "goes by its kind, whoever caused it: death, preemption, hang, suspension, partition or silence, as in "
        "hang:2 or death:syncer. The name of a setting (grace) removes a live change. With --pairs, 'each' "
        "removes them one at a time"
    )
    parser.shared("run")
    parser.several("--set KEY=VALUE", "change one setting", dest="sets")
    parser.flag("--from-round T", "apply the change from the round of global step T on (default: from the start)", int)
    parser.several("--without FAULT", without)
    parser.several("--move N=SECONDS", "move fault N to another time, counted from the start of training")
    parser.flag("--faults FILE", "add faults: a TOML file with [[fault]] tables, or a failure log", Path)
    parser.flag(
        "--pairs N", "measure the effect and its confidence interval on N pairs of runs; 0 shows the stored pairs", int
    )
    parser.flag(
        "--horizon MERGES", "with --pairs: number of merges to train after the change (default: to the end)", int
    )
    parser.flag("--on", "with --pairs: train on a Ray cluster (default: here)", ("ray",), "")
    parser.flag("--seeds N", "number of simulations, each with different random draws (default: 1)", int, 1)
    parser.flag("--resimulate", "simulate from the start; without a change, this tests the timing model")
    parser.shared("--out", "--trust")


def run_what_if(arguments: argparse.Namespace) -> int:
    """Ask how a recorded run would have gone with a change.
    The result is a new run, which inspect, compare and replay can read.

    A change of arithmetic (merge, weights, outer optimiser, fold, learning rate)
    keeps the recorded schedule and recomputes the training, so the result is exact.
    A change of quorum, grace, lead or faults alters the schedule. The recording is
    then followed until the first decision that differs, and the rest is simulated
    with the recorded durations. --set method=diloco trains that method from the
    start, with the recorded step times, links and failures (a virtual twin).

    With --pairs the command writes no run, and measures the effect on the
    validation loss instead. Each pair continues from the moment of the change on
    fresh data, once with the change and once without it.
    """
    _check_flags(arguments)
    path = arguments.run
    values = parse_sets(arguments.sets)
    moved = all_moved(arguments.move)

    from workbench.faults.scenario import faults_from
    from workbench.replay.environment import check_training
    from workbench.replay.what_if.api import what_if
    from workbench.tape import being_written

    goes_on = being_written(path)
    tape = options.opened(path)
    check_training(tape, str(path))
    if goes_on:
        merges = tape["merges"].sizes["merge"]
        print(f"workbench: {path} is still running; the answer covers its first {merges:,} merges", file=sys.stderr)
    added: Sequence[Any] = ()
    if arguments.faults is not None:
        config = from_toml(tape.attrs["config"])
        added = faults_from(options.faults_in(arguments.faults, config), config)
    if arguments.pairs is not None:
        return _run_effect(arguments, tape, values, moved, added)
    with reporting("merges") as report:
        answer = what_if(
            tape,
            values,
            seeds=arguments.seeds,
            from_round=arguments.from_round,
            without=arguments.without,
            moved=moved,
            added=added,
            resimulate=arguments.resimulate,
            out=arguments.out,
            path=str(path),
            trust=arguments.trust,
            progress=lambda done, total: report(done, total if is_limit(total) else None),
        )
    output.print_result(arguments.json, answer.to_json(), render_answer(answer, str(path), "script" in tape.attrs))
    return 1 if answer.unlike else 0


def _check_flags(arguments: argparse.Namespace) -> None:
    if arguments.pairs is None and (arguments.horizon is not None or arguments.on or "each" in arguments.without):
        raise ConfigError("--horizon, --on and '--without each' need --pairs; add --pairs 5", code="conflict")
    if arguments.pairs is not None and (arguments.seeds != 1 or arguments.resimulate or arguments.out):
        raise ConfigError("--pairs writes no run; leave out --out, --seeds and --resimulate", code="conflict")


def _run_effect(
    arguments: argparse.Namespace, tape: Any, values: dict[str, Any], moved: dict[int, float], added: Sequence[Any]
) -> int:
    from workbench.effects.api import effect

    with reporting("pairs") as report:
        result = effect(
            tape,
            values,
            pairs=arguments.pairs,
            horizon=arguments.horizon,
            from_round=arguments.from_round,
            without=arguments.without,
            moved=moved,
            added=added,
            on=arguments.on,
            progress=report,
            trust=arguments.trust,
        )
    output.print_result(arguments.json, result.to_json(), output.finding_lines(result.finding))
    return 0


def all_moved(texts: Sequence[str]) -> dict[int, float]:
    """Return the times [s] by fault, from texts ``N=SECONDS``."""
    moved: dict[int, float] = {}
    for text in texts:
        number, _, seconds = text.partition("=")
        try:
            fault = int(number)
            time_s = float(seconds)
        except ValueError:
            fault = 0
            time_s = math.nan
        if not 0 <= time_s < math.inf:
            raise ConfigError(
                f"--move {text}: expected the number of a fault and seconds from the start of training, as in --move "
                "1=2.5"
            )
        if fault in moved:
            raise ConfigError(f"--move {text}: fault {fault} is moved twice; leave one of the two out")
        moved[fault] = time_s
    return moved


def render_answer(answer: WhatIf, run: str, has_script: bool = False) -> Iterator[Any]:
    """Yield the answer: its finding, class, change and branch, then the parent's numbers beside it."""
    if answer.finding is not None:
        yield from output.finding_lines(answer.finding)
    yield output.pairs(f"what if: {run}", list(_facts(answer)))
    yield Text("times count from the start of training", style="dim")
    heads = [
        "",
        ">parent" if answer.recomputed_parent is None else ">parent, recomputed",
        ">what if",
        *([">min", ">max"] if answer.seeds > 1 else []),
    ]
    yield output.aligned("", heads, [[quantity(name).title(), *_cells(answer, name)] for name in ROWS])
    if answer.finding is None:
        yield from (Text(f"caveat: {caveat.text}", style="yellow") for caveat in answer.caveats)
    if answer.kind == "schedule" and answer.calibration is None:
        yield Text(
            "the what-if is simulated, so the timing model may cause part of the difference; to measure its error:",
            style="dim",
        )
        yield f"  workbench what-if {typed(run)} --resimulate"
    yield from output.next_commands(answer.path, has_script)


def _cells(answer: WhatIf, name: str) -> list[str]:
    spread = answer.interval[name] or (None, None, None)
    values = answer.parent[name], *spread[: 3 if answer.seeds > 1 else 1]
    return [quantity(name).text(value) for value in values]


def _facts(answer: WhatIf) -> Iterator[tuple[str, Any]]:
    branched = answer.branch_event is not None
    arithmetic = ARITHMETIC.format(" from the branch on" if branched else "") + ("; exact" if answer.exact else "")
    yield "class", arithmetic if answer.kind == "arithmetic" else SCHEDULE
    yield "route", f"{answer.route}, because {answer.reason}"
    changes = ", ".join(f"{documented_key(key)} = {as_typed(key, value)}" for key, value in answer.changes.items())
    gone = "; ".join(answer.without)
    new = "; ".join(answer.added)
    parts = (changes, gone and f"without {gone}", new and f"with {new}")
    since = "" if answer.from_round is None else f", from round {answer.from_round} on"
    yield "changed", ("; ".join(part for part in parts if part) or "nothing") + since
    if again := ", ".join(_changed_again(answer)):
        yield "changed again", f"during the run, as in the parent: {again}"
    if answer.unlike is not None:
        every = f"all {answer.shared_events:,} events were reproduced bit for bit"
        yield "the parent", f"{answer.unlike:,} events differ from the recording" if answer.unlike else every
    if answer.calibration is not None:
        yield "timing model", answer.calibration.text()
        parent, *children = answer.calibration.merges
        if any(merges != parent for merges in children):
            yield "merges", f"{', '.join(map(str, children))} vs {parent}"
    yield from _branch(answer)
    if answer.start.checkpoint or answer.start.passed_over:
        yield "began at", answer.start.text()
    if answer.seeds > 1:
        yield "seeds", answer.seeds
    elif answer.seeds_asked > 1:
        yield "seeds", f"1; this what-if draws no random numbers, so {answer.seeds_asked} seeds give the same result"
    if answer.drawn:
        yield "sampled", f"durations of {drawn(answer)}, from similar ones on the tape"


def _changed_again(answer: WhatIf) -> Iterator[str]:
    """Yield the live changes of the parent that replace what was asked for."""
    from workbench.protocol.records import POLICY_AUTHOR
    from workbench.replay.what_if.plan import WHO

    child_settings = answer.tape["settings"].dataset
    rows = list(zip(*(child_settings[name].values.tolist() for name in ("key", "value", "who")), strict=True))
    own = [at for at, (_, _, who) in enumerate(rows) if who == WHO]
    for key, value, who in rows[max(own, default=-1) + 1 :]:
        if key in answer.changes and who != POLICY_AUTHOR:  # a caveat tells of a policy
            yield f"{documented_key(key)} = {json.loads(value)}"


def _branch(answer: WhatIf) -> Iterator[tuple[str, str]]:
    if answer.branch_event is None:
        if answer.kind == "schedule":
            yield "branch", "none: the protocol makes the same decisions"
    elif answer.unheard:
        yield "branch", NO_INPUTS_NOTE
    elif not answer.branch_event and not answer.shared_events:
        yield "branch", "at the start of the run: nothing is shared"
    else:
        before = "" if answer.from_round is None else f"just before round {answer.from_round} opens: "
        yield "branch", before + (answer.branch or f"event {answer.branch_event}")
        yield "shared", f"the first {plural(answer.shared_events, 'event')} of the parent; what follows is recomputed"


def drawn(answer: WhatIf) -> str:
    """Return how many durations of each kind were missing on the tape, of those needed."""
    parts = []
    for name, kinds in DURATIONS.items():
        missing, needed = (sum(counts.get(kind, 0) for kind in kinds) for counts in (answer.drawn, answer.used))
        if missing:
            parts.append(f"{missing:,} of {needed:,} {name}")
    return ", ".join(parts)
