"""All bytes on the wire with int4 both ways, over those with bf16 both ways.

Run as ``python -m tests.benchmarks.bench_bytes [FRAGMENTS]``.  A syncer and two learners talk over enciphered TCP in a
network namespace of their own, whose loopback device counts every byte: payloads, the first weights, all other
messages, and the headers of ZeroMQ, TCP and IP.

``python -m tests.benchmarks.bench_bytes sparseloco [LEARNERS]`` compares the bytes of an all-gather method, after the
first weights, with those that its topology counts. It takes ``demo`` too.
"""

import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psutil
import xarray as xr

import workbench as wb
from tests.benchmarks.rows import Row, print_rows
from tests.engine.multihost_helpers import ByHand
from workbench.analysis.metrics.exchanges import report
from workbench.analysis.tables import tables_of
from workbench.config import flatten
from workbench.config.methods import METHODS

BUDGET = 0.3
FRAGMENTS = 4
MERGES_EACH = 120
INSIDE = "--inside"
GATHER_BUDGET = 2.0
GATHER_MERGES = {"sparseloco": 20, "demo": 40}
HANG_S = 1800
MODEL = {key: value for key, value in flatten(wb.preset("tiny-4")).items() if key.startswith("model.")}
SETTINGS = {**MODEL, "model.seq_len": 8, "inner.batch_size": 1, "quorum": 2, "lead": 2}
"""Short steps, of which the bytes do not depend; both learners are in every merge."""


def _in_namespace(name: str, number: int) -> dict[str, int]:
    command = ["unshare", "-rn", sys.executable, "-m", __spec__.name, INSIDE, name, str(number)]
    return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)


def run_gathered(method: str, learners: int = 4) -> list[Row]:
    """Train with an all-gather method."""
    counts = _in_namespace(method, learners)
    ratio = (counts["on the wire"] - counts["first weights"]) / counts["counted"]
    rows = [Row(f"{method}: {name}", nbytes / 1e6, "MB", None, True) for name, nbytes in counts.items()]
    return [
        *rows,
        Row("on the wire after the first weights, over counted", ratio, "", GATHER_BUDGET, ratio <= GATHER_BUDGET),
    ]


def run(fragments: int = FRAGMENTS) -> list[Row]:
    """Train with each codec in both directions, and a merge after every step."""
    rows = []
    totals = {}
    for codec in ("bf16", "int4"):
        counts = _in_namespace(codec, fragments)
        rows += [Row(f"{codec}: {name}", nbytes / 1e6, "MB", None, True) for name, nbytes in counts.items()]
        totals[codec] = counts["on the wire"]
    ratio = totals["int4"] / totals["bf16"]
    return [*rows, Row("int4 over bf16, on the wire", ratio, "", BUDGET, ratio <= BUDGET)]


def _count(codec: str, fragments: int) -> dict[str, int]:
    """Return the bytes of a run with this codec both ways."""
    schedule = {"sync_interval": fragments, "fragments": fragments, "rounds": MERGES_EACH * fragments}
    with _trained({**SETTINGS, **schedule, "learners": 2, "codec": codec, "update_codec": codec}) as (tape, wire_bytes):
        up, down = tape.wb.payload_bytes()
    return {"contributions": up, "updates": down, "on the wire": wire_bytes}


def _count_gathered(method: str, learners: int) -> dict[str, int]:
    """Return the bytes of a run of an all-gather method; its updates are those after the first weights."""
    config = wb.preset("tiny-4").set(learners=learners).set(method=method)
    settings = {key: flatten(config)[key] for key in ("learners", "sync_interval", *METHODS[method].values)}
    settings |= {"rounds": GATHER_MERGES[method], "pull_limit_min_s": 60.0}  # a busy machine leaves nobody out
    with _trained(SETTINGS | settings) as (tape, wire_bytes):
        up, down = tape.wb.payload_bytes()
        first_bytes = learners * 4 * int(sum(tables_of(tape).sizes))
        counts = {"counted": report(tape)["bytes_sent"], "first weights": first_bytes}
    return counts | {"contributions": up, "updates": down - first_bytes, "on the wire": wire_bytes}


@contextmanager
def _trained(settings: dict[str, Any]) -> Iterator[tuple[xr.DataTree, int]]:
    """Train in this network namespace; yield the tape, and the bytes that the loopback device has carried."""
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with tempfile.TemporaryDirectory() as folder:
        hand = ByHand(Path(folder), **settings, heartbeat_limit_s=60.0)
        try:
            learners = [hand.learner(m, f"L{m}") for m in range(settings["learners"])]
            codes = [command.process.wait(HANG_S) for command in (hand.syncer, *learners)]
            assert not any(codes), hand.syncer.output
        finally:
            hand.close()
        yield wb.open_tape(hand.run_path), psutil.net_io_counters(pernic=True)["lo"].bytes_sent


if __name__ == "__main__":
    if sys.argv[1:2] == [INSIDE]:
        count = _count_gathered if sys.argv[2] in GATHER_MERGES else _count
        print(json.dumps(count(sys.argv[2], int(sys.argv[3]))))
    elif sys.argv[1:] and sys.argv[1] in GATHER_MERGES:
        print_rows(run_gathered(sys.argv[1], *map(int, sys.argv[2:])))
    else:
        print_rows(run(*map(int, sys.argv[1:])))
