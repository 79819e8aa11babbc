"""Verb ``fuzz``, and its other name ``explore``.

Besides faults, the schedules include unplanned crashes of processes, so restarts and the end of a run are checked too.
Every third schedule has equal steps, rounds longer than a step, and a narrow link. A schedule has a few thousand
events, and takes a fraction of a second. The tests run the first 400 seeds, and every seed that has revealed a bug.
"""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from workbench.cli import options, output
from workbench.errors import ConfigError
from workbench.host.cores import usable_cores
from workbench.utils.progress import reporting

if TYPE_CHECKING:
    from workbench.virtual.fuzz.fuzzer import ScheduleTrace

ORDER = (
    "\nin the order of the journal: a learner's record stands where the syncer took it, so times of different "
    "processes may go back"
)


def add_fuzz(parser: options.Parser) -> None:
    parser.flag("--seeds N", "schedules to run (default 100)", int, 100)
    parser.flag("--first S", "first seed (default 0)", int, 0)
    parser.flag("--seed S", "run only this seed and print its events", int)
    parser.flag("--schedule JSON", "run a schedule that a failure printed, and print its events")
    parser.flag("--processes N", "processes (default: one for each core)", int)


def run_fuzz(arguments: argparse.Namespace) -> int:
    """Run random fault schedules in virtual time; check the invariants at each event.
    `--seeds N --first S` runs the seeds S to S + N - 1. For each seed that
    breaks an invariant it prints a command that repeats the failure with as few
    faults as possible. `--seed S` runs one seed and prints its events in order.
    The exit code is 1 if an invariant was broken.
    """
    for flag, least in (("seeds", 1), ("first", 0), ("seed", 0), ("processes", 1)):
        value = getattr(arguments, flag)
        if value is not None and value < least:
            raise ConfigError(f"--{flag} {value} is not possible; allowed: whole numbers from {least}")

    import msgspec

    from workbench.virtual.fuzz import fuzzer, random_schedules

    if arguments.schedule is not None:
        try:
            schedule = random_schedules.parse(arguments.schedule)
        except msgspec.MsgspecError as error:
            raise ConfigError(f"--schedule is not one that fuzz prints: {error}") from error
        return _print_trace(fuzzer.trace_schedule(schedule), arguments.json)
    if arguments.seed is not None:
        return _print_trace(fuzzer.run_one(arguments.seed), arguments.json)
    with reporting("schedules") as report:
        result = fuzzer.explore(
            seeds=arguments.seeds,
            first_seed=arguments.first,
            processes=arguments.processes or usable_cores(),
            progress=report,
        )
    numbers = {name: getattr(result, name) for name in ("schedules", "events", "merges")}
    output.print_result(
        arguments.json,
        numbers
        | {
            "gap_over_bound_max": result.gap,
            "coverage": result.coverage,
            "failures": [{"seed": f.seed, "message": f.message, "command": f.command} for f in result.failures],
        },
        [
            output.pairs("fuzz", [*numbers.items(), ("failures", len(result.failures))]),
            *(f"seed {f.seed}: {f.message}\n  again: {f.command}" for f in result.failures),
        ],
    )
    return 1 if result.failures else 0


add_explore = add_fuzz
run_explore = run_fuzz


def _print_trace(story: ScheduleTrace, as_json: bool) -> int:
    """Print the trace of one schedule; return 1 if it ends with a broken rule."""
    output.print_result(as_json, {"failure": story.failure, "story": story.text}, [f"{story.text}\n{ORDER}"])
    return 1 if story.failure else 0
