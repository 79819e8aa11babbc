"""From a kill to the learner's next merged contribution: ``python -m tests.benchmarks.bench_rejoin [restart] [hosts]``.

``restart`` kills a learner of ``tiny-4``, paced as in ``make demo``, and splits the time beyond its downtime. Beside it
a plain JAX script of the same size restarts with a warm compile cache, on cores that the same run keeps as busy.
``hosts`` needs root: a learner rejoins over shaped cards in network namespaces, by both routes.
"""

import os
import subprocess
import sys
import tempfile
import time
from itertools import pairwise
from pathlib import Path
from statistics import median

import workbench as wb
from tests.benchmarks.rows import Row, print_rows
from tests.engine.real_runs import GUARD_S, of_kind, records_of, until
from tests.engine.remote import switched_hosts
from workbench.protocol.records import Kind, process_of

CONFIG = wb.preset("tiny-4").set({"machine.min_step_s": 0.075, "rounds": 10**6})
VICTIM = 1
DOWN_S = 1.0
KILLS = 3
PARTS = (
    "its process starts",
    "it has loaded its step, and joins",
    "it has a peer's opt_state",
    "it has made a step",
    "it is merged",
)
COPIES_MAX = 4.0
MERGE_RATE_MIN = 0.9


def at_most(name, value, unit, budget):
    return Row(name, value, unit, budget, value <= budget)


def split_recovery(records):
    """Return the time of each of `PARTS` [s] after the first kill in the records; None before the last is over."""
    process = process_of(VICTIM)
    signs = (
        lambda r: r.kind == Kind.FAULT_INJECTED,
        lambda r: r.kind == Kind.PROCESS_STARTED and r.peer == process,
        lambda r: r.kind == Kind.LEARNER_JOINED and r.peer == process,
        lambda r: r.kind == Kind.STATE_ADOPTED and r.process == process and r.reason == "peer",
        lambda r: r.kind == Kind.STEP_ENDED and r.process == process,
        lambda r: r.kind == Kind.MERGED and VICTIM in r.detail["learners"],
    )
    times_s = [0.0]
    for is_sign in signs:
        later_s = (r.time_ns / 1e9 for r in records if is_sign(r) and r.time_ns / 1e9 >= times_s[-1])
        if (time_s := min(later_s, default=None)) is None:
            return None
        times_s.append(time_s)
    times_s[1] += DOWN_S
    return [later - earlier for earlier, later in pairwise(times_s[1:])]


def time_recovery(run):
    known = len(records_of(run.path))
    run.inject("kill", VICTIM, down_s=DOWN_S)

    def is_over():
        time.sleep(1)  # reading the journal takes time that the learner would use
        return split_recovery(records_of(run.path)[known:]) is not None

    until(is_over, "the learner is merged again")
    return split_recovery(records_of(run.path)[known:])


def time_plain_restart(folder):
    model = CONFIG.model
    sizes = (model.layers, model.width, model.heads, model.mlp, model.seq_len, CONFIG.inner.batch_size)
    command = [sys.executable, Path(__file__).with_name("plain_restart.py"), folder, *map(str, sizes)]
    began_s = time.monotonic()
    with subprocess.Popen(command, stdout=subprocess.PIPE, env={**os.environ, "PJRT_NPROC": "1"}) as script:
        float(script.stdout.readline())
        return time.monotonic() - began_s


def restart():
    with tempfile.TemporaryDirectory() as name, wb.launch(CONFIG, Path(name, "run")) as run:
        time_plain_restart(name)
        run.wait(rounds=30, timeout_s=GUARD_S)
        turns = [(time_recovery(run), time_plain_restart(name)) for _ in range(KILLS)]
    ours_s = median(sum(parts) for parts, _ in turns)
    plain_s = median(plain_s for _, plain_s in turns)
    yield Row("from a kill to a merged contribution, beyond the downtime", ours_s, "s", None, True)
    for index, part in enumerate(PARTS):
        yield Row(f"  until {part}", median(parts[index] for parts, _ in turns), "s", None, True)
    yield Row("a plain script, from its start to the end of a step", plain_s, "s", None, True)
    yield at_most("  ours over that", ours_s / plain_s, "ratio", 1.0)


def list_merge_intervals_s(records):
    times_s = [merge.time_ns / 1e9 for merge in of_kind(records, Kind.MERGED)]
    return [later - earlier for earlier, later in pairwise(times_s)]


def hosts():
    with tempfile.TemporaryDirectory() as name, switched_hosts.switched_run(Path(name), peer_listen="") as run:
        relayed = run.rejoin()
    with tempfile.TemporaryDirectory() as name, switched_hosts.switched_run(Path(name)) as run:
        direct = run.rejoin()
        for host in range(switched_hosts.LEARNERS + 1):
            if host != switched_hosts.JOINER:
                run.shape(host, copy_s=switched_hosts.COPY_S / 4)  # so that the donor's link has room
        run.hand.merged(2)
        known = len(run.records())
        run.hand.merged(8)
        usual_s = list_merge_intervals_s(run.records()[known:])
        during_s = [interval for _ in range(KILLS) for interval in list_merge_intervals_s(run.rejoin().records)]

    copy_s = switched_hosts.COPY_S
    syncer = switched_hosts.SYNCER_HOST
    yield Row("from a JOIN to the first step, through the syncer", relayed.took_s / copy_s, "copies", None, True)
    yield Row("  into the syncer's card", relayed.received[syncer], "copies", None, True)
    yield at_most("the same directly", direct.took_s / copy_s, "copies", COPIES_MAX)
    yield at_most("  into the syncer's card", direct.received[syncer], "copies", 0.5)
    yield Row("  out of the donor's", direct.sent[direct.routes[0][0]], "copies", None, True)
    rate = (sum(usual_s) / len(usual_s)) / (sum(during_s) / len(during_s))
    yield Row(
        "rate of merges during a direct rejoin, over the usual", rate, "ratio", MERGE_RATE_MIN, rate >= MERGE_RATE_MIN
    )


def run(*names):
    return [row for part in (restart, hosts) if not names or part.__name__ in names for row in part()]


if __name__ == "__main__":
    print_rows(run(*sys.argv[1:]))
