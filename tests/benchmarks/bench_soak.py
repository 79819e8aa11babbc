"""An hour of a mirrored run: random kills, a slow link, a store that answers 503, and two hosts lost with their disks.

WORKBENCH_SOAK_MINUTES sets another length. It prints what happens, and the memory of each process. It needs ``minio``.
"""

import io
import json
import os
import random
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack, redirect_stdout, suppress
from pathlib import Path
from statistics import median
from unittest import mock

import psutil

import workbench as wb
from tests.benchmarks.pace import paced_learners
from tests.benchmarks.rows import Row, at_least, at_most, figure, holds
from tests.engine import multihost_helpers
from tests.engine.mirror.busy_store import busy_store
from tests.engine.mirror.mirror_helpers import MirroredRun
from tests.engine.mirror.slow_link import slow_link
from tests.engine.multihost_helpers import Command
from tests.engine.real_runs import of_kind
from tests.engine.real_runs import until as until_within
from tests.object_stores import MINIO, WITHOUT_MINIO, object_store, only_aws, s3_environment
from workbench.cli.main import main
from workbench.protocol.records import Kind
from workbench.replay.machines import rerun_machines

LENGTH_S = 60 * float(os.environ.get("WORKBENCH_SOAK_MINUTES", "60"))
LEARNERS = 3
SLOW_LEARNER = 2
LEASE_S = 30.0
STEP_S = 0.25
SAMPLE_S = 10.0
BYTES_PER_S = 40e3
BUSY_SHARE = 0.05
OUTAGE_S = 20.0
KILL_EVERY_S = 200.0
OUTAGE_EVERY_S = 420.0
WATCHED_FROM_S = 600.0
"""Shortest life of a process whose memory is judged [s]."""
GROWTH_MAX = 1.1
"""Private memory in the second quarter of such a life plus what is allocated until the last, over the former."""


def until(condition, what):
    until_within(lambda: condition() or time.sleep(1.0), what, guard_s=600.0)


def quarter_medians(samples, column):
    quarter = len(samples) // 4
    return [median(sample[column] for sample in samples[i * quarter : (i + 1) * quarter]) for i in range(4)]


class Soak:
    """Injects faults into a run, and samples the private memory of its processes [MB]."""

    def __init__(self, run, proxy, link):
        self.run = run
        self.proxy = proxy
        self.link = link
        self.host = run.primary
        self.rng = random.Random(0)
        self.began = time.monotonic()
        self.memory = defaultdict(list)
        self.kills = 0

    def note(self, text):
        print(f"{time.monotonic() - self.began:6.0f} s  {text}", flush=True)

    def start_learner(self, learner):
        run = self.run
        address = self.link.address if learner == SLOW_LEARNER else run.url
        words = ("--connect", address, "--config", str(run.config), "--keys", str(run.place / "keys"))
        return Command(run.place, f"L{learner}-{self.kills}", "learner", "--learner", str(learner), *words)

    def settle(self):
        """Lead the slow link to the present host, wait until it has mirrored a checkpoint, and start a standby."""
        until(lambda: self.host.status().get("address"), "the syncer listens")
        self.link.target_port = int(self.host.status()["address"].rpartition(":")[2])
        until(lambda: self.host.status().get("last_merge"), "the syncer merges")
        mirrored = self.host.mirror().get("checkpoint") or 0
        until(lambda: (self.host.mirror().get("checkpoint") or 0) > mirrored, "it mirrors a checkpoint")
        self.standby = self.run.standby(f"standby-{len(self.run.hosts)}")
        until(lambda: self.standby.mirror().get("standby"), "the next host stands by")

    def kill_the_syncer(self):
        assert main(["control", str(self.host.folder), "kill", "syncer"]) == 0

    def kill_a_learner(self):
        """Kill any learner but L0, whose memory is watched for the whole run."""
        self.restart_learner(self.rng.randrange(1, LEARNERS))

    def restart_learner(self, learner):
        assert self.run.learners[learner].process.poll() is None, self.run.learners[learner].output
        self.kills += 1
        self.run.learners[learner].kill()
        time.sleep(self.rng.uniform(0, 10))
        self.run.learners[learner] = self.start_learner(learner)
        self.note(f"killed L{learner}")

    def refuse_all_requests(self):
        self.proxy.share = 1.0
        time.sleep(OUTAGE_S)
        self.proxy.share = BUSY_SHARE
        self.note("the store refused all requests")

    def fail_over(self):
        self.host.destroy()
        self.note("the host is lost")
        self.host = self.standby
        until(lambda: self.host.mirror().get("standby") is False, "the standby takes over")
        self.note("the standby took over")
        self.settle()
        self.restart_learner(SLOW_LEARNER)  # it connects by address, so it cannot follow a takeover

    def sample(self):
        pids = [*self.host.pids(), *(learner.process.pid for learner in self.run.learners)]
        for pid in pids:
            with suppress(psutil.NoSuchProcess):
                process = psutil.Process(pid)
                usage = process.memory_full_info()
                # Unlike USS, this leaves out pages of files, and ignores what a fork still shares with its parent.
                anonymous = usage.rss - getattr(usage, "shared", 0) + getattr(usage, "swap", 0)
                self.memory[process.name(), pid].append((time.monotonic(), usage.uss / 1e6, anonymous / 1e6))

    def go_on_until(self, end_s):
        while time.monotonic() < self.began + end_s:
            time.sleep(SAMPLE_S)
            self.sample()
            if self.rng.random() < SAMPLE_S / KILL_EVERY_S:
                self.kill_a_learner()
            if self.rng.random() < SAMPLE_S / OUTAGE_EVERY_S:
                self.refuse_all_requests()

    def print_memory(self):
        for (name, _), samples in self.memory.items():
            life_s = samples[-1][0] - samples[0][0]
            if len(samples) >= 4:
                uss, anonymous = (" ".join(f"{mb:.1f}" for mb in quarter_medians(samples, i)) for i in (1, 2))
                print(f"{name:16} {life_s / 60:3.0f} min, MB by quarter: USS {uss}; anonymous and swap {anonymous}")

    def growths(self):
        """Return the growth of memory of each long-lived process."""
        growths = {}
        for (name, pid), samples in self.memory.items():
            if samples[-1][0] - samples[0][0] >= WATCHED_FROM_S:
                # USS alone also rises when a fork ends that has shared pages with this process.
                private = quarter_medians(samples, 1)[1]
                _, early, _, late = quarter_medians(samples, 2)
                growths[name, pid] = 1 + (late - early) / private
        return growths


def is_balanced(folder: Path) -> bool:
    with redirect_stdout(io.StringIO()) as output:
        exit_code = main(["inspect", str(folder), "ledger", "--json"])
    return exit_code == 0 and json.loads(output.getvalue())["balanced"]


def measure(folder: Path) -> list[Row]:
    settings = {"learners": LEARNERS, "quorum": 1, "sync_interval": 12, "checkpoint_every_s": 45.0}
    with (
        paced_learners(),
        mock.patch.object(multihost_helpers, "STEP_S", str(STEP_S)),
        object_store(folder) as store,
        busy_store(store.port, BUSY_SHARE, seed=0) as proxy,
        only_aws(s3_environment(proxy.server_port, *store.secrets)),
        slow_link(BYTES_PER_S) as link,
    ):
        url = store.url("soak")
        with MirroredRun(folder, url, LEASE_S, **settings) as run, ExitStack() as at_exit:
            soak = Soak(run, proxy, link)
            at_exit.callback(soak.print_memory)  # also if the run fails
            until(lambda: run.primary.status().get("address"), "the syncer listens")
            run.learners = [soak.start_learner(learner) for learner in range(LEARNERS)]
            soak.settle()
            for third in (1, 2, 3):
                soak.kill_the_syncer()
                soak.go_on_until(third * LENGTH_S / 3)
                soak.note(f"merge {soak.host.status()['merges']}; answers of the store: {dict(proxy.answers)}")
                if third < 3:
                    soak.fail_over()
            wb.attach(soak.host.folder).stop()
            codes = [command.ended() for command in (soak.host.command, soak.standby.command, *run.learners)]
        tape = wb.open_tape(url)
        records = tape.wb.records()
        takeovers = sum("cut" in record.detail for record in of_kind(records, Kind.SYNCER_STARTED))
        return [
            figure("events", len(records)),
            figure("learners killed", soak.kills),
            at_least("requests that the store refused", proxy.answers[503], 1),
            holds("a standby took over twice", takeovers == 2),
            at_most("commands that ended with an error", sum(code != 0 for code in codes), 0),
            holds("the replay is bit-exact", wb.replay(tape).report.bit_exact),
            holds("the state machines decide the same again", rerun_machines(tape).equal),
            holds("the ledger balances", is_balanced(soak.host.folder)),
            *(
                at_most(f"growth of memory, {name} {pid}", growth, GROWTH_MAX, "x")
                for (name, pid), growth in soak.growths().items()
            ),
        ]


def run() -> list[Row]:
    if MINIO is None:
        raise SystemExit(WITHOUT_MINIO)
    with tempfile.TemporaryDirectory() as folder:
        return measure(Path(folder))
