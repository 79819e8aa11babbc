"""The state of a learner over two hosts: what of it travels, over a slow link, and after a failover."""

import json
import os
import subprocess
import sys
import time
from contextlib import ExitStack

import numpy as np
import pytest

import workbench as wb
from tests.engine.mirror.mirror_helpers import MirroredRun
from tests.engine.multihost_helpers import ByHand, Command
from tests.engine.real_runs import GUARD_S, of_kind, records_of, until
from tests.engine.remote.test_two_networks import NEAR, hosts  # noqa: F401
from tests.object_stores import FolderStore
from tests.training.devices.test_mesh import SOON
from workbench.config import from_toml
from workbench.host.compile_cache import jax_settings
from workbench.protocol.records import Kind, process_of
from workbench.training.checkpoints.checkpoint_files import write_checkpoint
from workbench.training.tensors.initial_weights import fragmentation_of

pytestmark = pytest.mark.usefixtures("real_processes")

LINK_BYTES_PER_S = 500_000
EIGHT_MILLION = {"model.width": 1024, "model.mlp": 1536, "model.heads": 8, "model.kv_heads": 4}


def report_of_two_hosts(port, folder):
    """Run `two_hosts`, each host with a compile cache of its own in the folder."""
    with ExitStack() as stack:
        processes = []
        for number in "01":
            words = [sys.executable, "-m", "tests.engine.remote.two_hosts", number, f"tcp://127.0.0.1:{port}", folder]
            cache = {name.upper(): str(value) for name, value in jax_settings(folder / f"cache-{number}").items()}
            process = subprocess.Popen(words, stdout=subprocess.PIPE, env={**os.environ, **cache, "XLA_FLAGS": SOON})
            processes.append(stack.enter_context(process))
            stack.callback(process.kill)
        outputs = [process.communicate(timeout=2 * GUARD_S)[0] for process in processes]
    assert [process.returncode for process in processes] == [0, 0]
    return json.loads(outputs[0])


def test_a_host_gets_only_what_it_cannot_make_also_after_an_earlier_run_has_filled_a_compile_cache(port, tmp_path):
    write_checkpoint(tmp_path, 1, {"snapshot": 1}, {"L0": {"parameters/0": np.arange(3, dtype=np.float32)}})
    report = report_of_two_hosts(port, tmp_path)
    assert report_of_two_hosts(port, tmp_path) == report
    assert report["warm_up"] == report["steps"] == [0, 0]
    assert report["start"] == [report["params"], 0]
    assert report["adoption"] == [report["params"], report["matrices"] // 2 + report["vectors"]]
    assert report["same_bits"] == [False, True]
    assert report["read"] == [0, 1, 2]


@pytest.mark.timeout(1800)
@pytest.mark.slow
def test_two_hosts_start_a_learner_over_a_link_on_which_its_params_take_a_minute(hosts, tmp_path):  # noqa: F811
    here, there = (["ip", "netns", "exec", name] for name in hosts)
    shape = ("root", "tbf", "rate", f"{LINK_BYTES_PER_S}bps", "burst", "32kb", "latency", "200ms")
    for within in (here, there):
        subprocess.run([*within, "tc", "qdisc", "add", "dev", "cable", *shape], check=True)
    hand = ByHand(tmp_path, within=here, learners=1, **EIGHT_MILLION, **{"inner.mesh": "data=2"})
    try:
        assert 4 * sum(fragmentation_of(from_toml(hand.config.read_text())).sizes) >= 60 * LINK_BYTES_PER_S
        over = ("--coordinator", f"tcp://{NEAR}:5700", "--host")
        commands = [hand.learner(0, f"host-{n}", *over, f"{n}/2", within=way) for n, way in enumerate((here, there))]

        def has_stepped():
            time.sleep(1)  # asking for the status more often would keep a core busy for minutes
            assert [command.process.poll() for command in commands] == [None, None], [c.output for c in commands]
            return hand.state(0)["state"] == "connected" and hand.state(0)["step"] > 0

        until(has_stepped, "the learner has made a step", guard_s=1200)
        for within in (here, there):  # the sums of each further step would take minutes too
            subprocess.run([*within, "tc", "qdisc", "delete", "dev", "cable", "root"], check=True)
        hand.merged(2)
        hand.syncer.interrupt()
        assert [command.ended() for command in (hand.syncer, *commands)] == [130, 0, 0]
    finally:
        hand.close()
    print(commands[0].output)
    assert len(of_kind(records_of(hand.run_path), Kind.LEARNER_JOINED)) == 1
    assert hand.replay()["bit_exact"]


@pytest.mark.slow
def test_a_learner_over_two_hosts_goes_on_from_its_checkpoint_after_a_failover(port, tmp_path):
    url = FolderStore(tmp_path).url("mirror")
    settings = {"learners": 1, "quorum": 1, "checkpoint_every": 6, "inner.mesh": "data=2", "inner.donate": "always"}
    with MirroredRun(tmp_path, url, 8.0, **settings) as run:
        until(lambda: bool(run.primary.status().get("address")), "the syncer listens")
        words = ("learner", "--learner", "0", "--connect", url, "--config", str(run.config))
        over = ("--keys", str(tmp_path / "keys"), "--coordinator", f"tcp://127.0.0.1:{port}", "--host")
        run.learners = [Command(tmp_path, f"host-{n}", *words, *over, f"{n}/2") for n in range(2)]
        standby = run.standby("standby")
        until(lambda: bool(run.primary.mirror().get("checkpoint")), "a checkpoint is mirrored")
        until(lambda: standby.mirror().get("standby") and standby.mirror()["term"], "the standby follows")
        run.primary.destroy()
        until(lambda: "quorum" in standby.status(), "the standby has taken over")
        goal = standby.status()["merges"] + 3
        until(lambda: standby.status()["merges"] >= goal, "it merges")
        wb.attach(standby.folder).stop()
        assert [command.ended() for command in (standby.command, *run.learners)] == [0, 0, 0]
    joins = of_kind(wb.open_tape(url).wb.records(), Kind.LEARNER_JOINED)
    assert [(join.peer, join.epoch) for join in joins if join.reason == "restored"] == [(process_of(0), 1)]
    replay = Command(tmp_path, "replay", "replay", url, "--json")
    assert replay.ended() == 0 and json.loads(replay.out.read_text())["bit_exact"]
