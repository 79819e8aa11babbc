"""An hour of a mirrored run: random kills, a slow link, a store that answers 503, and two hosts lost with their disks.

WORKBENCH_SOAK_MINUTES sets another length. ``pytest -m slow -s`` prints what happens, and the memory of each process.
"""

import json
import os
import random
import time
from collections import defaultdict
from contextlib import ExitStack, suppress
from statistics import median

import psutil
import pytest

import workbench as wb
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
        learner = self.rng.randrange(1, LEARNERS)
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


@pytest.mark.slow
@pytest.mark.timeout(LENGTH_S + 3600)
@pytest.mark.skipif(MINIO is None, reason=WITHOUT_MINIO)
def test_an_hour_of_faults_balances_replays_and_keeps_its_memory(real_processes, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(multihost_helpers, "STEP_S", str(STEP_S))
    settings = {"learners": LEARNERS, "quorum": 1, "sync_interval": 12, "checkpoint_every_s": 45.0}
    with (
        object_store(tmp_path) as store,
        busy_store(store.port, BUSY_SHARE, seed=0) as proxy,
        only_aws(s3_environment(proxy.server_port, *store.secrets)),
        slow_link(BYTES_PER_S) as link,
        capsys.disabled(),
    ):
        url = store.url("soak")
        with MirroredRun(tmp_path, url, LEASE_S, **settings) as run, ExitStack() as at_exit:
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
        growths = soak.growths()
        tape = wb.open_tape(url)
        records = tape.wb.records()
        print(f"{len(records)} events; {soak.kills} learners killed; exit codes {codes}")
        report = wb.replay(tape).report
        assert report.bit_exact
        assert rerun_machines(tape).equal

    assert main(["inspect", str(soak.host.folder), "ledger", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["balanced"]
    assert codes == [0] * (LEARNERS + 2)
    assert len([record for record in of_kind(records, Kind.SYNCER_STARTED) if "cut" in record.detail]) == 2
    assert proxy.answers[503] > 0
    assert {process: growth for process, growth in growths.items() if growth > GROWTH_MAX} == {}
