"""States and fragments on a link that the kernel has narrowed (``tc tbf``), between two network namespaces."""

import subprocess
import time

import pytest

from tests.engine.multihost_helpers import ByHand
from tests.engine.real_runs import PATIENT, of_kind, records_of, tiny, until
from tests.engine.remote.test_two_networks import NEAR, hosts  # noqa: F401
from workbench.config import RunConfig
from workbench.protocol.records import Kind, process_of
from workbench.protocol.settings import SECOND
from workbench.training.tensors.initial_weights import fragmentation_of

pytestmark = pytest.mark.slow

DEFAULT_LIMITS = {key: getattr(RunConfig(), key) for key in PATIENT}
SMALL = {"model.width": 96, "model.mlp": 128}
LARGER = {"model.width": 256, "model.mlp": 768}
STATE_BYTES_PER_PARAM = 12
"""Params and the two moments of AdamW, in float32."""


def count_params(values):
    return sum(fragmentation_of(tiny(**values)).sizes)


def narrowed(namespaces, bytes_per_s):
    """Narrow both directions of the cable; return the commands that lead to the near host and the far one."""
    here, there = (["ip", "netns", "exec", name] for name in namespaces)
    shape = ("root", "tbf", "rate", f"{bytes_per_s}bps", "burst", "8kb", "latency", "200ms")
    for within in (here, there):
        subprocess.run([*within, "tc", "qdisc", "replace", "dev", "cable", *shape], check=True)
    return here, there


def widen(here, there):
    """Remove the limit, under which the checkpoint of a stop would take minutes."""
    for within in (here, there):
        subprocess.run([*within, "tc", "qdisc", "delete", "dev", "cable", "root"], check=True)


def slowly(condition):
    time.sleep(0.5)  # asking for the status more often would keep a core busy
    return condition()


def count_last_merged(hand):
    last_merge = hand.run.status().get("last_merge")
    return len(last_merge["learners"]) if last_merge else 0


def join_over_a_narrow_link(namespaces, folder, state_s, peers, values):
    """Let a learner join over a link on which its state alone takes ``state_s``; return the records of the run.

    ``peers`` says for each other learner whether it is behind that link too.
    """
    joiner = len(peers)
    here, there = narrowed(namespaces, STATE_BYTES_PER_PARAM * count_params(values) // state_s)
    hand = ByHand(folder, listen=f"tcp://{NEAR}:5601", within=here, learners=joiner + 1, quorum=1, **values)
    try:
        commands = [hand.learner(m, f"peer-{m}", within=there if is_far else here) for m, is_far in enumerate(peers)]
        until(lambda: slowly(lambda: count_last_merged(hand) == len(peers)), "the peers merge", guard_s=600)
        commands.append(hand.learner(joiner, "joiner", within=there))
        until(lambda: slowly(lambda: hand.state(joiner).get("healed")), "the joiner steps", guard_s=20 * state_s)
        assert hand.state(joiner)["fresh_opt_state_at_s"] is None
        widen(here, there)
        until(lambda: joiner in hand.run.status()["last_merge"]["learners"], "it is merged")
        hand.syncer.interrupt()
        assert [command.ended() for command in (hand.syncer, *commands)] == [130] + [0] * len(commands)
    finally:
        hand.close()
    assert hand.replay()["bit_exact"]
    return records_of(hand.run_path)


def transfer_of(records, learners):
    """Check that the first peer's state was adopted and nobody was lost; return the three times [s] and the merges."""
    joins = of_kind(records, Kind.LEARNER_JOINED)
    assert len(joins) == learners
    # A peer whose start outlasted the start limit has taken a state too, before the joiner was started.
    records = [record for record in records if record.time_ns >= joins[-1].time_ns]
    (asked,) = of_kind(records, Kind.STATE_ASKED)
    (sent,) = of_kind(records, Kind.STATE_SENT)
    (adopted,) = [record for record in of_kind(records, Kind.STATE_ADOPTED) if record.reason == "peer"]
    assert (adopted.process, adopted.peer) == (process_of(learners - 1), asked.peer)
    merges = [record for record in of_kind(records, Kind.MERGED) if asked.time_ns < record.time_ns < adopted.time_ns]
    up_s = (sent.time_ns - asked.time_ns) / SECOND
    down_s = (adopted.time_ns - sent.time_ns) / SECOND
    print(f"{sent.detail['bytes']} bytes: up {up_s:.1f} s, down {down_s:.1f} s, {len(merges)} merges meanwhile")
    return up_s, down_s, merges


def test_a_state_outlasts_its_limit_on_the_way_up_and_on_the_way_down(hosts, tmp_path):  # noqa: F811
    values = SMALL | {"state_limit_s": 6.0, "start_limit_s": 0.0, "machine.min_step_s": 0.5, "sync_interval": 12}
    records = join_over_a_narrow_link(hosts, tmp_path, 8, [True], values)
    up_s, down_s, merges = transfer_of(records, learners=2)
    assert min(up_s, down_s) > values["state_limit_s"] and merges


@pytest.mark.timeout(3000)
def test_a_state_of_two_minutes_comes_from_the_first_peer_with_default_limits(hosts, tmp_path):  # noqa: F811
    values = LARGER | DEFAULT_LIMITS | {"machine.min_step_s": 1.0}
    records = join_over_a_narrow_link(hosts, tmp_path, 120, [False, False], values)
    _, down_s, merges = transfer_of(records, learners=3)
    assert down_s > 120
    assert sum(merge.detail["learners"] == [0, 1] for merge in merges) > down_s / 4  # a round is due every two steps


@pytest.mark.timeout(1800)
def test_first_weights_and_a_fragment_of_a_single_chunk_outlast_the_default_limits(hosts, tmp_path):  # noqa: F811
    values = LARGER | DEFAULT_LIMITS | {"machine.min_step_s": 1.0, "learners": 1, "quorum": 1, "fragments": 1}
    fragment_s = 35
    here, there = narrowed(hosts, 4 * count_params(values) // fragment_s)
    hand = ByHand(tmp_path, listen=f"tcp://{NEAR}:5601", within=here, **values)
    try:
        learner = hand.learner(0, "far", within=there)
        until(lambda: slowly(lambda: hand.run.status()["merges"] > 0), "it is merged", guard_s=20 * fragment_s)
        widen(here, there)
        hand.syncer.interrupt()
        assert [hand.syncer.ended(), learner.ended()] == [130, 0]
    finally:
        hand.close()
    records = records_of(hand.run_path)
    (joined,) = of_kind(records, Kind.LEARNER_JOINED)
    merged = of_kind(records, Kind.MERGED)[0]
    assert merged.time_ns - joined.time_ns > 2 * fragment_s * SECOND
    assert [record.version for record in of_kind(records, Kind.UPDATE_SENT)].count(0) == 1
    assert hand.replay()["bit_exact"]
