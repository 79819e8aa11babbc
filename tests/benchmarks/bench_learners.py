"""CPU time of the syncer's machine for a merge, per learner, with few and with many learners.

The inputs of a run in virtual time are given to a new machine, without sockets or arrays. The numbers of learners take
turns, and the median of the turns counts.
"""

import gc
import time
from collections.abc import Iterator
from contextlib import contextmanager
from statistics import median
from typing import Any, NamedTuple

from tests.benchmarks.rows import Row, print_rows
from workbench.config import RunConfig
from workbench.protocol.records import SYNCER
from workbench.protocol.settings import fixed_settings_of, settings_book_of
from workbench.protocol.syncer.machine import SyncerMachine, new_state
from workbench.tape import Input
from workbench.tape.journal.rerun import decode_syncer_input
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.world import World

FEW = 8
MANY = 128
PERIOD = 24
TURNS = 5
BUDGET = 2.0
SETTINGS = {
    "sync_interval": PERIOD,
    "fragments": PERIOD,
    "model.layers": 4,
    "rounds": 9999,
    "virtual.step_s": 1.0,
    "eval_every": 0,
}
CASES: dict[str, Any] = {
    "equal learners": lambda learners: {},
    "one straggler": lambda learners: {"virtual.slow": (4.0,)},
    "a quorum of half": lambda learners: {"quorum": learners // 2},
}
"""Further settings of each case, as a function of the number of learners."""


class RecordedInputs(NamedTuple):
    """Inputs of a syncer; those from ``first`` on make ``merges`` merges."""

    config: RunConfig
    inputs: list[Input]
    first: int
    merges: int


def record_inputs(settings: dict[str, Any], merges: int, warm_up_merges: int = 14) -> RecordedInputs:
    """Run in virtual time. After the default warm-up a straggler has made the steps that show it to be slow."""
    config = RunConfig().set(SETTINGS | settings)
    inputs: list[Input] = []

    def journal(rows: Any, records: Any) -> None:
        inputs.extend(Input(*row) for row in rows if row[0] == SYNCER)

    world = World(config, SymbolicBackend(config.fragments), journal=journal)
    world.run(until=lambda world: world.syncer.machine.state.merges >= warm_up_merges)
    first = len(inputs)
    world.run(until=lambda world: world.syncer.machine.state.merges >= warm_up_merges + merges)
    return RecordedInputs(config, inputs, first, merges)


def warmed_up(recorded: RecordedInputs) -> tuple[SyncerMachine, list[tuple[int, Any]]]:
    """Return a machine after the warm-up, and the remaining events with their times."""
    machine = SyncerMachine(new_state(fixed_settings_of(recorded.config), settings_book_of(recorded.config)))
    machine.start(0)
    events = [(item.time_ns, decode_syncer_input(item, number)) for number, item in enumerate(recorded.inputs)]
    for now, event in events[: recorded.first]:
        machine.handle(now, event)
    return machine, events[recorded.first :]


@contextmanager
def _without_gc() -> Iterator[None]:
    """Keep the collector from walking through the recorded events, which a syncer does not hold."""
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


def cpu_s_per_merge(recorded: RecordedInputs) -> float:
    with _without_gc():
        machine, events = warmed_up(recorded)
        merges_before = machine.state.merges
        began = time.thread_time()
        for now, event in events:
            machine.handle(now, event)
        elapsed_s = time.thread_time() - began
    assert machine.state.merges == merges_before + recorded.merges
    return elapsed_s / recorded.merges


def run() -> list[Row]:
    rows = []
    for name, settings_of in CASES.items():
        few = record_inputs({"learners": FEW} | settings_of(FEW), 96)
        many = record_inputs({"learners": MANY} | settings_of(MANY), 12)
        turns = [(cpu_s_per_merge(few) / FEW, cpu_s_per_merge(many) / MANY) for _ in range(TURNS)]
        ratio = median(many_s / few_s for few_s, many_s in turns)
        rows.append(Row(f"{name}: {MANY} learners over {FEW} (at most)", ratio, "ratio", BUDGET, ratio <= BUDGET))
        for learners, times_s in zip((FEW, MANY), zip(*turns, strict=True), strict=True):
            rows.append(Row(f"  a merge of {learners}, per learner", 1e3 * median(times_s), "ms", None, True))
    return rows


if __name__ == "__main__":
    print_rows(run())
