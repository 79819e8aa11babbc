"""Learners on two nodes of a Ray cluster on this machine, one of which dies without warning."""

import os
import signal
from pathlib import Path

import numpy as np
import pytest

from tests.engine.real_runs import GUARD_S, Journal, kill_everything, of_kind, records_of, tiny, until
from tests.engine.test_unequal_learners import is_back, list_meshes
from tests.ray_cluster import NODE, cluster_of_two
from tests.scripts.runs import DILOCO, assert_ended_once_on_final_weights, command
from workbench.analysis.run_summary import summary
from workbench.engine.launch import launch
from workbench.engine.resume import resume
from workbench.protocol.records import Kind, learner_of, process_of
from workbench.replay.exact import replay
from workbench.tape import open_tape
from workbench.tape.ledger.book import is_balanced

pytestmark = [
    pytest.mark.usefixtures("real_processes"),
    pytest.mark.timeout(1200),
    pytest.mark.filterwarnings("ignore"),
]

LONG_S = 3 * GUARD_S
"""Nodes and their workers take their time on a busy machine."""


def custom_mean(v, w, state):  # type: ignore[no-untyped-def]
    return (v * w[:, None]).sum(0) / w.sum()


def halves():  # type: ignore[no-untyped-def]
    return lambda v, left: v.astype(np.float16).tobytes(), lambda data, n: data.view(np.float16)


@pytest.fixture(scope="module")
def nodes():
    """One cluster for all tests. The last one changes its nodes."""
    with cluster_of_two() as cluster_and_second:
        yield cluster_and_second


@pytest.mark.usefixtures("nodes")
def test_shards_on_the_nodes_outlive_a_kill_and_the_loss_of_their_syncer(tmp_path: Path) -> None:
    with launch(tiny(1, shards=2, merge=custom_mean), tmp_path / "run", on="ray") as run:
        run.wait(rounds=5, timeout_s=LONG_S)
        journal = Journal(run.path)
        run.kill("shard-1")
        until(lambda: len(of_kind(journal.records(), Kind.SHARD_JOINED)) == 4, "both have joined again", LONG_S)
        run.wait(rounds=run.status()["merges"] + 6, timeout_s=LONG_S)
        kill_everything(run)
    with resume(run.path, trust=True) as run:
        run.wait(rounds=len(of_kind(journal.records(), Kind.MERGED)) + 3, timeout_s=LONG_S)
    assert run.outcome() == (0, "")
    assert [r.value for r in of_kind(journal.records(), Kind.SHARD_LOST)] == [1]
    assert not [r for r in of_kind(journal.records(), Kind.SYNCER_STARTED) if "cut" in r.detail]
    assert replay(run.path, trust=True).bit_exact


def test_a_learner_without_a_place_is_demand_that_an_autoscaler_sees(nodes, tmp_path: Path) -> None:
    from ray.autoscaler.v2.sdk import get_cluster_status

    cluster, _second = nodes

    def pending() -> list[dict[str, float]]:
        demands = get_cluster_status(cluster.address).resource_demands.ray_task_actor_demand
        return [entry.bundle for demand in demands for entry in demand.bundles_by_count]

    config = tiny(3, start_limit_s=1.0, **{"machine.threads": 2})
    with launch(config, tmp_path / "run", on="ray") as run:
        run.wait(rounds=3, timeout_s=LONG_S)
        until(lambda: pending() == [{"CPU": 2.0}], "the third learner is pending", LONG_S)
        journal = Journal(run.path)

        def merged() -> list[int]:
            return [learner for learner in range(3) if journal.is_merged(learner, 0)]

        until(lambda: len(merged()) == 2, "two are merged", LONG_S)
        run.remove(merged()[0])
        until(lambda: len(merged()) == 3, "the third has taken the vacant place", LONG_S)
        until(lambda: all(seen["state"] != "starting" for seen in run.status()["learners"]), "it counts as started")
    assert run.outcome() == (0, "")


@pytest.mark.usefixtures("nodes")
def test_a_script_trains_on_the_nodes_is_killed_and_ends_on_the_syncers_machine(tmp_path: Path) -> None:
    faults = [{"kind": "kill", "learner": 1, "at_merge": 2, "down_s": 0.1}]
    script = command("--unseeded")
    with launch(out=tmp_path / "run", on="ray", faults=faults, script=script, **DILOCO) as run:
        run.wait(timeout_s=LONG_S)
    assert_ended_once_on_final_weights(run.path)
    assert replay(run.path).bit_exact


@pytest.mark.usefixtures("nodes")
def test_a_learner_that_hangs_on_a_node_is_replaced(tmp_path: Path) -> None:
    with launch(tiny(1, **{"machine.hang_limit_s": 2.0}), tmp_path / "run", on="ray") as run:
        run.wait(rounds=5, timeout_s=LONG_S)
        journal = Journal(run.path)
        run.stall(0, for_s=6)
        until(lambda: journal.ended("stall", 0), "an injected stall is no hang", LONG_S)
        run.wait(rounds=run.status()["merges"] + 3, timeout_s=LONG_S)
        assert not of_kind(journal.records(), Kind.PROCESS_HUNG)
        started = [r for r in of_kind(journal.records(), Kind.PROCESS_STARTED) if r.peer == process_of(0)]
        os.kill(started[0].detail["pid"], signal.SIGSTOP)
        until(lambda: bool(of_kind(journal.records(), Kind.PROCESS_ENDED)), "it is ended", LONG_S)
        run.wait(rounds=run.status()["merges"] + 3, timeout_s=LONG_S)
    assert [(r.peer, r.reason) for r in of_kind(journal.records(), Kind.PROCESS_HUNG)] == [(process_of(0), "frozen")]
    # Any thread of a woken process may handle the signal. The others run on meanwhile, which may cut their stacks
    # short, the main thread's too, so no one thread's frames are certain to be in the log.
    assert "/workbench/engine/learner/" in (run.folder.logs / "L0.log").read_text()
    assert replay(run.path).bit_exact


@pytest.mark.usefixtures("nodes")
def test_learners_on_ray_have_their_own_meshes_and_batch_sizes(tmp_path: Path) -> None:
    config = tiny(2, lead=12, **{"inner.meshes": "data=1 data=2", "inner.batch_sizes": (2, 4)})
    with launch(config, tmp_path / "run", on="ray") as run:
        run.wait(rounds=1, timeout_s=LONG_S)
        journal = Journal(run.path)
        until(lambda: is_back(journal, 0, starts=1) and is_back(journal, 1, starts=1), "both are merged", LONG_S)
    with resume(run.path, **{"inner.meshes": "data=2 data=4"}) as run:
        until(lambda: is_back(journal, 0) and is_back(journal, 1), "both are merged again", LONG_S)
    assert list_meshes(run.path) == {0: ["", "data=2"], 1: ["data=2", "data=4"]}
    steps = open_tape(run.path)["steps"].dataset
    np.testing.assert_array_equal(steps["batch"], 2 + 2 * steps["learner"])
    assert replay(run.path).bit_exact


def test_learners_of_a_dead_node_come_back_on_the_other(nodes, tmp_path: Path) -> None:
    cluster, second = nodes
    text = tmp_path / "text.txt"
    text.write_text("one two three four five six seven " * 900, encoding="utf-8")
    config = tiny(2, lead=12, merge=custom_mean, **{"data.source": "path", "data.path": str(text)})
    with launch(config, tmp_path / "run", on="ray", elastic=True) as run:
        run.wait(rounds=5, timeout_s=LONG_S)
        journal = Journal(run.path)
        run.set(codec=halves)
        run.stall(0, for_s=0.1)
        until(lambda: journal.ended("stall", 0), "signals reach a learner on a node", LONG_S)
        cluster.remove_node(second, allow_graceful=False)
        until(lambda: bool(of_kind(journal.records(), Kind.PROCESS_ENDED)), "a learner ends with its node", LONG_S)
        ended = of_kind(journal.records(), Kind.PROCESS_ENDED)[0]
        since = journal.records().index(ended)
        until(lambda: journal.is_merged(learner_of(ended.peer), since + 50), "it is merged again", LONG_S)
        cluster.add_node(**NODE)
        until(lambda: journal.is_merged(2, 0), "the node that joined is a learner", LONG_S)
        number = run.checkpoint()
    with resume(run.path, checkpoint=number, trust=True) as run:
        until(lambda: len(of_kind(journal.records(), Kind.RESTORED)) > 1, "a learner has its state again", LONG_S)
        run.wait(rounds=run.status()["merges"] + 3, timeout_s=LONG_S)
    started = [r for r in of_kind(records_of(run.path), Kind.PROCESS_STARTED) if r.peer == ended.peer]
    assert len({r.detail["pid"] for r in started if r.detail}) > 2
    assert of_kind(records_of(run.path), Kind.LEARNER_ADDED)[0].peer == process_of(2)
    assert not [r for r in of_kind(journal.records(), Kind.PULL_REFUSED) if r.reason == "codec"]
    assert is_balanced(summary(open_tape(run.path)))
    assert replay(run.path, trust=True).bit_exact
