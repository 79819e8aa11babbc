"""Two hosts with networks of their own: a run by hand over keys, its link cut and healed."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.engine.multihost_helpers import ByHand
from tests.engine.real_runs import NOTICES_SILENCE, of_kind, records_of, until
from workbench.protocol.records import Kind, process_of

pytestmark = pytest.mark.slow

# Addresses of the two hosts; they exist only between them.
NEAR = "10.213.77.1"
FAR = "10.213.77.2"


def ip(*words: str) -> None:
    """Change networks, or skip the test where that is not allowed."""
    try:
        done = subprocess.run(["ip", *words], capture_output=True, text=True, check=False)
    except OSError as error:
        pytest.skip(f"no network namespaces: {error}")
    if done.returncode:
        pytest.skip(f"no network namespaces: ip {' '.join(words)}: {done.stderr.strip()}")


@pytest.fixture
def hosts(real_processes: None) -> Iterator[tuple[str, str]]:
    with connected_hosts() as names:
        yield names


@contextmanager
def connected_hosts() -> Iterator[tuple[str, str]]:
    """Yield the names of two network namespaces with a cable between them."""
    near, far = (f"wb-{os.getpid()}-{side}" for side in ("near", "far"))
    try:
        for name in (near, far):
            ip("netns", "add", name)
            ip("-n", name, "link", "set", "lo", "up")
        ip("-n", near, "link", "add", "cable", "type", "veth", "peer", "name", "cable", "netns", far)
        for name, address in ((near, NEAR), (far, FAR)):
            ip("-n", name, "address", "add", f"{address}/30", "dev", "cable")
            ip("-n", name, "link", "set", "cable", "up")
        yield near, far
    finally:
        for name in (near, far):
            subprocess.run(["ip", "netns", "delete", name], capture_output=True, check=False)


def test_a_run_between_two_hosts_outlives_a_cut_link(hosts: tuple[str, str], tmp_path: Path) -> None:
    here, there = (["ip", "netns", "exec", name] for name in hosts)
    hand = ByHand(tmp_path, listen=f"tcp://{NEAR}:5601", within=here, lead=12, **NOTICES_SILENCE)
    try:
        stays = hand.learner(0, "stays", within=here)
        goes = hand.learner(1, "goes", within=there)
        hand.stepping(0, 1)
        hand.stepping(1, 1)
        ip("-n", hosts[0], "link", "set", "cable", "down")
        until(lambda: hand.state(1)["state"] in ("silent", "lost"), "the far learner is missed")
        hand.merged(3)
        ip("-n", hosts[0], "link", "set", "cable", "up")
        until(lambda: "takes part again" in goes.output, "the far learner is back")
        until(lambda: 1 in hand.run.status()["last_merge"]["learners"], "it is merged")
        assert 0.0 < hand.state(1)["link"]["rtt_s"] < 10.0
        hand.syncer.interrupt()
        assert [hand.syncer.ended(), stays.ended(), goes.ended()] == [130, 0, 0]
    finally:
        hand.close()
    records = records_of(hand.run_path)
    came = [record for record in of_kind(records, Kind.LEARNER_JOINED) if record.peer == process_of(1)]
    gone = [record for record in of_kind(records, Kind.LEARNER_LOST) if record.peer == process_of(1)]
    assert len(came) >= 2 and came[0].time_ns < gone[0].time_ns < came[-1].time_ns
