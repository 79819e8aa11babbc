"""Verb ``fuzz``.

Besides faults, the schedules include unplanned crashes of processes, so restarts and the end of a run are checked too.
Every third schedule has equal steps, rounds longer than a step, and a narrow link. A schedule has a few thousand
events, and takes a fraction of a second. The tests run the first 400 seeds, and every seed that has revealed a bug.
"""

import argparse
from typing import TYPE_CHECKING

from workbench.cli.options import Parser
from workbench.cli.output import draw_pairs, print_result
from workbench.cli.shell import choose_exit_code
from workbench.errors import ConfigError
from workbench.host.cores import usable_cores
from workbench.utils.progress import reporting

if TYPE_CHECKING:
    from workbench.virtual.fuzz.fuzzer import ScheduleTrace

ORDER = (
    "\nin the order of the journal: a learner's record stands where the syncer took it, so times of different "
    "processes may go back"
)
"""Note below the events of a schedule."""


def add_fuzz(parser: Parser) -> None:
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
    for flag, minimum in {"seeds": 1, "first": 0, "seed": 0, "processes": 1}.items():
        value = getattr(arguments, flag)
        if value is not None and value < minimum:
            raise ConfigError(f"--{flag} {value} is not possible; allowed: whole numbers from {minimum}")

    import msgspec

    from workbench.virtual.fuzz import fuzzer, random_schedules

    if arguments.schedule is not None:
        try:
            schedule = random_schedules.parse_schedule(arguments.schedule)
        except msgspec.MsgspecError as error:
            raise ConfigError(f"--schedule is not one that fuzz prints: {error}") from error
        return _print_trace(fuzzer.trace_schedule(schedule), arguments.json)
    if arguments.seed is not None:
        return _print_trace(fuzzer.trace_seed(arguments.seed), arguments.json)

    with reporting("schedules") as report:
        result = fuzzer.explore(
            seeds=arguments.seeds,
            first_seed=arguments.first,
            processes=arguments.processes or usable_cores(),
            progress=report,
        )
    counts = {"schedules": result.schedules, "events": result.events, "merges": result.merges}
    failures = [
        {"seed": failure.seed, "message": failure.message, "command": failure.command} for failure in result.failures
    ]
    data = {**counts, "gap_over_bound_max": result.gap, "coverage": result.coverage, "failures": failures}
    table = draw_pairs("fuzz", [*counts.items(), ("failures", len(failures))])
    lines = ["seed {seed}: {message}\n  again: {command}".format(**failure) for failure in failures]
    print_result(arguments.json, data, [table, *lines])
    return choose_exit_code(has_failed=failures)


def _print_trace(trace: ScheduleTrace, as_json: bool) -> int:
    """Print the events of one schedule; return 1 if it has broken an invariant."""
    print_result(as_json, {"failure": trace.failure, "story": trace.text}, [f"{trace.text}\n{ORDER}"])
    return choose_exit_code(has_failed=trace.failure)
