"""Three shards against one syncer behind equally narrow links, and what a shard's loss costs.

Run as ``python -m tests.benchmarks.bench_shards [shares] [bytes] [faults] [memory]``, as root; it takes 15 minutes.

The syncer, each shard and the learners have a network namespace on one switch. ``tc tbf`` narrows both directions of
the cards of syncer and shards. Learners compute little and sleep for the rest of a step.
"""

import json
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import psutil

import workbench as wb
from tests.benchmarks.rows import Row, at_least, at_most, figure, holds, print_rows
from tests.engine.multihost_helpers import ByHand
from tests.engine.real_runs import Journal, of_kind, tiny, until
from tests.engine.remote.namespaces import count_params, ip, slowly
from tests.engine.remote.switched_hosts import PAYLOAD_SHARE, address_of, switched_hosts
from workbench.protocol.records import Kind

LEARNERS = 4
SHARDS = 3
SYNCER_HOST = SHARDS
"""Shard k is on host k."""
LEARNER_HOST = SHARDS + 1
STEP_S = 0.5
SYNC_INTERVAL = 8
FRAGMENTS = SHARDS * SYNC_INTERVAL
SETTINGS = {
    "learners": LEARNERS,
    "sync_interval": SYNC_INTERVAL,
    "fragments": FRAGMENTS,
    "model.layers": 8,
    "model.width": 64,
    "model.mlp": 128,
    "model.seq_len": 8,
    "inner.batch_size": 1,
    "checkpoint_every": 0,
    "machine.autosave_s": 0,
    "heartbeat_limit_s": wb.RunConfig().heartbeat_limit_s,
}
SHARE_OF_NEED = 0.75
"""Bandwidth of each card, over the bytes a second of merges with all learners at full pace."""
ROUNDS = 24 * FRAGMENTS
FILLED_SHARE_OF_NEED = 0.25
"""The same for cards that even three shards fill."""


class Traffic(NamedTuple):
    """Bytes that the kernel has counted on the cards within some time, in both directions together."""

    seconds: float
    syncer: int
    shards: int


def compute_link_bytes_per_s(share_of_need: float = SHARE_OF_NEED) -> float:
    return share_of_need * LEARNERS * 4 * count_params(SETTINGS) / (SYNC_INTERVAL * STEP_S)


class ShardedRun:
    """The commands of a run with so many shards, each on its host."""

    def __init__(self, place: Path, switch: str, hosts: list[str], shards: int, rounds: int) -> None:
        self.switch = switch
        self._hosts = hosts
        listen = f"tcp://{address_of(SYNCER_HOST)}:5601"
        settings = SETTINGS | {"machine.min_step_s": STEP_S, "machine.threads": 1, "rounds": rounds, "shards": shards}
        self.hand = ByHand(place, listen=listen, within=self._within(SYNCER_HOST), **settings)
        self.journal = Journal(self.hand.run_path)
        self.shards = {}

    def _within(self, host: int) -> list[str]:
        return ["ip", "netns", "exec", self._hosts[host]]

    def start_shard(self, shard: int) -> None:
        self.shards[shard] = self.hand.shard(shard, within=self._within(shard))

    def start_learners(self) -> None:
        for learner in range(LEARNERS):
            self.hand.learner(learner, f"learner-{learner}", within=self._within(LEARNER_HOST))

    def narrow(self, bytes_per_s: float) -> None:
        rule = ("root", "tbf", "rate", f"{int(bytes_per_s / PAYLOAD_SHARE)}bps", "burst", "8kb", "latency", "200ms")
        for host in range(LEARNER_HOST):
            for namespace, device in ((self._hosts[host], "card"), (self.switch, f"port{host}")):
                subprocess.run(["tc", "-n", namespace, "qdisc", "replace", "dev", device, *rule], check=True)

    def count_traffic(self) -> Traffic:
        commands = (["ip", "-j", "-s", "-n", host, "link", "show", "card"] for host in self._hosts[:LEARNER_HOST])
        counters = [json.loads(subprocess.check_output(command))[0]["stats64"] for command in commands]
        nbytes = [counter["rx"]["bytes"] + counter["tx"]["bytes"] for counter in counters]
        return Traffic(time.monotonic(), nbytes[SYNCER_HOST], sum(nbytes[:SHARDS]))

    def measure_traffic(self, first_merge: int, last_merge: int) -> Traffic:
        self.await_count(Kind.MERGED, first_merge)
        before = self.count_traffic()
        self.await_count(Kind.MERGED, last_merge)
        return Traffic(*(new - old for old, new in zip(before, self.count_traffic(), strict=True)))

    def count(self, kind: Kind) -> int:
        return len(of_kind(self.journal.records(), kind))

    def await_count(self, kind: Kind, count: int) -> None:
        until(lambda: slowly(lambda: self.count(kind) >= count), f"{count} records {kind.name}", 600)


@contextmanager
def sharded_run(place: Path, shards: int, rounds: int) -> Iterator[ShardedRun]:
    place.mkdir()
    with switched_hosts(LEARNER_HOST + 1) as (switch, hosts):
        run = ShardedRun(place, switch, hosts, shards, rounds)
        try:
            for shard in range(shards):
                run.start_shard(shard)
            run.await_count(Kind.SHARD_JOINED, shards)
            run.narrow(compute_link_bytes_per_s())
            run.start_learners()
            yield run
        finally:
            run.hand.close()


def compare_shares(folder: Path) -> Iterator[Row]:
    yield figure("bandwidth of each card", compute_link_bytes_per_s() / 1e3, "kB/s")
    link = {"virtual.syncer_bandwidth": compute_link_bytes_per_s(), "virtual.step_s": STEP_S, "virtual.jitter": 0.01}
    for shards in (0, SHARDS):
        with sharded_run(folder / f"real-{shards}", shards, ROUNDS) as run:
            traffic = run.measure_traffic(FRAGMENTS, ROUNDS - FRAGMENTS)
            assert run.hand.syncer.ended() == 0, run.hand.syncer.output
        real_share = wb.open_tape(run.hand.run_path).wb.summary()["merged_share"]
        virtual = wb.train_virtual(tiny(rounds=ROUNDS, shards=shards, **SETTINGS, **link), folder / f"virtual-{shards}")
        virtual_share = virtual.tape.wb.summary()["merged_share"]

        name = f"merged share with {shards or 'no'} shards"
        yield at_least(name, real_share, 0.75) if shards else figure(name, real_share)
        yield figure("  in virtual time", virtual_share)
        yield at_most("  error of virtual time", abs(virtual_share - real_share), 0.1)
    yield at_most("bytes at the syncer over those at its shards", traffic.syncer / traffic.shards, 0.05)


def compare_bytes(folder: Path) -> Iterator[Row]:
    bytes_per_s = {}
    for shards in (0, SHARDS):
        with sharded_run(folder / f"filled-{shards}", shards, rounds=10**6) as run:
            run.narrow(compute_link_bytes_per_s(FILLED_SHARE_OF_NEED))
            traffic = run.measure_traffic(FRAGMENTS, FRAGMENTS * (4 + 2 * shards))
            run.narrow(1e9)  # for the checkpoint of the stop
        bytes_per_s[shards] = (traffic.shards if shards else traffic.syncer) / traffic.seconds
        yield figure(f"traffic with {shards or 'no'} shards on filled cards", bytes_per_s[shards] / 1e3, "kB/s")
    yield at_least("  three shards over one syncer", bytes_per_s[SHARDS] / bytes_per_s[0], 2.5)


def lose_shards(folder: Path) -> Iterator[Row]:
    """Kill one shard, suspend the next and cut the link of the third, each until the syncer has given it up."""
    with sharded_run(folder / "faults", SHARDS, rounds=10**6) as run:
        faults = {
            "SIGKILL": (lambda: run.shards[0].kill(), lambda: run.start_shard(0)),
            "SIGSTOP": tuple(
                lambda number=number: run.shards[1].process.send_signal(number)
                for number in (signal.SIGSTOP, signal.SIGCONT)
            ),
            "a cut link": tuple(
                lambda state=state: ip("-n", run.switch, "link", "set", "port2", state) for state in ("down", "up")
            ),
        }
        for shard, (name, (begin, end)) in enumerate(faults.items()):
            run.await_count(Kind.MERGED, run.count(Kind.MERGED) + FRAGMENTS)
            begin()
            run.await_count(Kind.SHARD_JOINED, SHARDS * (shard + 2) - 1)
            until(lambda shard=shard: run.hand.run.status()["missing_shards"] == [shard], "the status names the shard")
            merges = run.count(Kind.MERGED)
            ended_at = time.monotonic()
            end()
            run.await_count(Kind.MERGED, merges + 1)
            yield figure(f"next merge after the end of {name}", time.monotonic() - ended_at, "s")
        run.await_count(Kind.MERGED, run.count(Kind.MERGED) + FRAGMENTS)
        run.hand.syncer.interrupt()
        run.hand.syncer.ended()
        yield holds("each shard leaves with the run", all(shard.ended() == 0 for shard in run.shards.values()))
    losses = [(record.value, record.reason) for record in of_kind(run.journal.records(), Kind.SHARD_LOST)]
    yield holds("each loss is recorded once", losses == [(0, "socket"), (1, "heartbeat"), (2, "heartbeat")])
    merges = wb.open_tape(run.hand.run_path).wb.summary()["merges"]
    yield at_most("merges that were lost", run.count(Kind.MERGED) - merges, 0)
    yield holds("the run replays bit for bit", wb.replay(run.hand.run_path).report.bit_exact)


def compare_memory(folder: Path) -> Iterator[Row]:
    """Measure the largest shard's peak memory beyond that of a shard of a tiny model."""
    large = {"model.layers": 6, "model.width": 512, "model.mlp": 2048, "model.heads": 8, "model.kv_heads": 8}
    large |= {"model.seq_len": 8, "inner.batch_size": 1}
    floor_bytes = measure_peak_bytes(folder / "tiny", 1, {})
    num_params = count_params(large)
    grown = {shards: measure_peak_bytes(folder / str(shards), shards, large) - floor_bytes for shards in (1, 2, 4)}
    for shards, nbytes in grown.items():
        yield figure(f"peak memory of the largest of {shards} shards", nbytes / num_params, "bytes/parameter")
    yield at_most("  four shards over one", grown[4] / grown[1], 0.5)


def measure_peak_bytes(out: Path, shards: int, model: dict[str, int]) -> int:
    with wb.launch(tiny(2, shards=shards, fragments=8, sync_interval=8, **model), out) as run:
        run.wait(rounds=24)
        run.checkpoint()
        processes = [psutil.Process(pid) for pid in run.status()["processes"]]
        statuses = [Path(f"/proc/{each.pid}/status").read_text() for each in processes if "shard" in each.name()]
    return max(1024 * int(status.partition("VmHWM:")[2].split()[0]) for status in statuses)


PARTS = {"shares": compare_shares, "bytes": compare_bytes, "faults": lose_shards, "memory": compare_memory}


def run(*names: str) -> Iterator[Row]:
    with tempfile.TemporaryDirectory() as folder:
        for name in names or PARTS:
            yield from PARTS[name](Path(folder))


if __name__ == "__main__":
    print_rows(run(*sys.argv[1:]))
