"""The bytes that a run reports against those that the kernel counts, on a shaped link between network namespaces."""

import json
import subprocess

import pytest

import workbench as wb
from tests.engine.multihost_helpers import ByHand
from tests.engine.real_runs import tiny
from tests.engine.remote.test_shaped_links import narrowed
from tests.engine.remote.test_two_networks import NEAR, hosts  # noqa: F401
from workbench.config import diff

pytestmark = pytest.mark.slow

MODEL = {"model.width": 192, "model.mlp": 384}
LINK_BYTES_PER_S = 20_000_000


def count_cable_bytes(namespace):
    listing = subprocess.check_output(["ip", "-json", "-stats", "-n", namespace, "link", "show", "cable"])
    (cable,) = json.loads(listing)
    return cable["stats64"]["rx"]["bytes"] + cable["stats64"]["tx"]["bytes"]


def spell_out(config):
    """Return the settings in which a configuration differs from that of `ByHand`."""
    return {key: value for key, (_, value) in diff(tiny(2), config).items()}


def train(namespaces, folder, config, start_learners):
    """Return the bytes on the cable over those that the run reports."""
    here, there = narrowed(namespaces, LINK_BYTES_PER_S)
    hand = ByHand(folder, listen=f"tcp://{NEAR}:5601", within=here, **spell_out(config))
    try:
        commands = [hand.syncer, *start_learners(hand, here, there)]
        assert [command.process.wait(600) for command in commands] == [0] * len(commands), hand.syncer.output
    finally:
        hand.close()
    counted = count_cable_bytes(namespaces[0])
    reported = wb.open_runs([hand.run_path])["bytes_total"].item()
    print(f"the kernel counted {counted:,} bytes, {counted / reported:.3f} times the reported {reported:,.0f}")
    return counted / reported


@pytest.mark.parametrize(
    "settings",
    [
        {"method": "decoupled", "quorum": 2},
        {"method": "diloco", "rounds": 8},
        {"method": "streaming_diloco", "overlap": 5},
    ],
    ids=lambda settings: settings["method"],
)
def test_the_kernel_counts_the_bytes_of_a_star(settings, hosts, tmp_path):  # noqa: F811
    config = tiny(2, rounds=24, sync_interval=12, **MODEL).set(settings)

    def start_learners(hand, here, there):
        return [hand.learner(number, f"far-{number}", within=there) for number in range(2)]

    assert train(hosts, tmp_path, config, start_learners) == pytest.approx(1.0, rel=0.1)


def test_data_parallel_over_two_hosts_sends_its_all_reduce_and_gathers_its_params(hosts, tmp_path):  # noqa: F811
    config = (
        tiny(2, **MODEL).set(method="data_parallel").set({"inner.mesh": "data=2", "sync_interval": 100, "rounds": 1})
    )

    def start_learners(hand, here, there):
        over = ("--coordinator", f"tcp://{NEAR}:5700", "--host")
        return [hand.learner(0, f"host-{n}", *over, f"{n}/2", within=way) for n, way in enumerate((here, there))]

    # Each host updates its shard of the params, and sends that too: half a copy beside the one of the all-reduce.
    assert train(hosts, tmp_path, config, start_learners) == pytest.approx(1.5, rel=0.1)
