"""A run of real processes that loses learners, then all of itself, and goes on: peer states, checkpoints, resume."""

from itertools import pairwise
from typing import Any

import pytest

from tests.engine.real_runs import GUARD_S, Journal, kill_everything, of_kind, records_of, tiny, until
from workbench.analysis.reports import REPORTS
from workbench.config import ConfigError
from workbench.engine.launch import launch
from workbench.engine.resume import resume
from workbench.protocol.records import Kind, Record, learner_of, process_of
from workbench.replay.exact import replay
from workbench.replay.machines import rerun_machines
from workbench.tape import open_tape
from workbench.tape.checkpoints.resume_point import checkpoint_numbers, resumable
from workbench.training.checkpoints.checkpoint_files import read_manifest
from workbench.views.incident_text import label_incidents

pytestmark = pytest.mark.usefixtures("real_processes")


def adopted(journal: Journal, learner: int, source: str) -> list[Record]:
    """Records of a learner's adoptions from a source."""
    adoptions = of_kind(journal.records(), Kind.STATE_ADOPTED)
    return [r for r in adoptions if r.process == process_of(learner) and r.reason == source]


@pytest.fixture(scope="module")
def recovered_run(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    """One run in three sittings: a learner is lost, a checkpoint taken, all killed; resumed twice."""
    path = tmp_path_factory.mktemp("runs") / "run"
    facts: dict[str, Any] = {"path": path}
    run = launch(tiny(recovery="peer", sync_interval=12, checkpoints_kept=0, lead=6, grace="fixed", grace_s=0.1), path)
    journal = Journal(path)
    run.wait(rounds=15, timeout_s=GUARD_S)
    run.kill(1, down_s=0.1)
    until(lambda: bool(adopted(journal, 1, "peer")), "the victim has a peer's state")
    until(lambda: journal.has_merged(1, Kind.LEARNER_JOINED, 2.0), "it is merged again")
    facts["snapshot"] = run.checkpoint(who="test")
    until(lambda: run.status()["checkpoint"]["number"] == facts["snapshot"], "the status has the checkpoint")
    for learner in range(3):
        run.kill(learner, down_s=0.1)
    until(lambda: any(adopted(journal, learner, "snapshot") for learner in range(3)), "a checkpoint's moments are used")
    until(lambda: all(journal.has_merged(m, Kind.LEARNER_JOINED, 2.0 + (m == 1)) for m in range(3)), "all are merged")
    kill_everything(run)
    facts["lost_at"] = len(journal.records())

    with resume(path) as run:
        with pytest.raises(ConfigError, match="is running"):
            resume(path)
        until(lambda: merges_since(journal, facts["lost_at"]) > 10, "it merges again")
    assert run.outcome() == (0, "")
    facts["stopped_at"] = len(journal.records())

    with resume(path, checkpoint=facts["snapshot"]) as run:
        until(lambda: merges_since(journal, facts["stopped_at"]) > 10, "it merges once more")
        until(lambda: len(of_kind(journal.records(), Kind.RESTORED)) == 4, "all are what they were, the syncer too")
    assert run.outcome() == (0, "")
    return facts


def merges_since(journal: Journal, since: int) -> int:
    """Merges from the record with this index on."""
    return len(of_kind(journal.records()[since:], Kind.MERGED))


@pytest.fixture(scope="module")
def records(recovered_run: dict[str, Any]) -> list[Record]:
    return records_of(recovered_run["path"])


def test_the_whole_tape_replays_bit_for_bit_and_its_machine_decides_again(recovered_run: dict[str, Any]) -> None:
    report = replay(recovered_run["path"])
    assert report.bit_exact, report.first_difference
    again = rerun_machines(recovered_run["path"])
    assert again.equal, again.first_difference


def test_a_peers_state_is_the_donors_own_to_the_last_bit(records: list[Record]) -> None:
    taken = [r for r in of_kind(records, Kind.STATE_ADOPTED) if r.reason == "peer"]
    assert taken
    for record in taken:
        (left,) = [
            r
            for r in of_kind(records, Kind.STATE_LEFT)
            if r.process == record.peer and r.version == record.version and learner_of(r.peer) >= 0
        ]
        assert left.digest == record.digest


def test_checkpoints_hold_every_learner_and_what_was_in_flight(
    recovered_run: dict[str, Any], records: list[Record]
) -> None:
    number = recovered_run["snapshot"]
    manifest = read_manifest(recovered_run["path"] / "snapshots", number)
    assert set(manifest["learners"]) == {"0", "1", "2"}
    assert {entry["kind"] for entry in manifest["in_flight"]} <= {"fragment", "metadata"}
    (complete,) = [r for r in of_kind(records, Kind.CHECKPOINT_COMPLETED) if r.value == number]
    for learner, part in manifest["learners"].items():
        assert all(base <= version for base, version in zip(part["base"], manifest["versions"], strict=True))
        (own,) = [
            r
            for r in of_kind(records, Kind.CHECKPOINT_RECORDED)
            if r.process == process_of(int(learner)) and r.value == number
        ]
        assert (own.step, own.seq) == (part["step"], part["seq"])
    assert complete.detail["versions"] == manifest["versions"]


def test_a_resume_after_everything_was_killed_loses_no_merge(
    recovered_run: dict[str, Any], records: list[Record]
) -> None:
    before = records[: recovered_run["lost_at"]]
    after = records[recovered_run["lost_at"] : recovered_run["stopped_at"]]
    (started,) = of_kind(after, Kind.SYNCER_STARTED)
    assert started.reason == "resume" and not started.detail.get("cut") and started.epoch == 0
    versions = {p: [r.version for r in of_kind(before + after, Kind.MERGED) if r.fragment == p] for p in range(3)}
    for history in versions.values():
        assert all(later == earlier + 1 for earlier, later in pairwise(history))
    assert started.time_ns > max(r.time_ns for r in before)


def test_a_resume_from_a_checkpoint_begins_an_epoch_with_its_state(
    recovered_run: dict[str, Any], records: list[Record]
) -> None:
    after = records[recovered_run["stopped_at"] :]
    (started,) = of_kind(after, Kind.SYNCER_STARTED)
    assert started.epoch == 1 and started.detail["cut"]["snapshot"] == recovered_run["snapshot"]
    (complete,) = [r for r in of_kind(records, Kind.CHECKPOINT_COMPLETED) if r.value == recovered_run["snapshot"]]
    restored = [r for r in of_kind(after, Kind.RESTORED) if learner_of(r.process) >= 0]
    assert {learner_of(r.process): r.step for r in restored} == {int(m): n for m, n in complete.detail["parts"].items()}
    first = {r.fragment: r.version for r in reversed(of_kind(after, Kind.MERGED))}
    assert all(version == complete.detail["versions"][p] + 1 for p, version in first.items())


def test_a_checkpoint_that_is_not_there_is_refused_in_one_line(recovered_run: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match=r"no checkpoint 99 .*there are: "):
        resume(recovered_run["path"], checkpoint=99)
    assert recovered_run["snapshot"] in checkpoint_numbers(resumable(recovered_run["path"]))


def test_inspect_tells_who_came_back_and_how(recovered_run: dict[str, Any]) -> None:
    incidents = REPORTS["overview"](open_tape(recovered_run["path"]))["incidents"]
    first = incidents["recoveries"][0]
    assert (first["learner"], first["source"]) == (1, "peer") and first["donor"] in ("L0", "L2")
    assert first["bytes"] > 10_000 and first["took_s"] > 0
    assert {row["learner"] for row in incidents["recoveries"] if row["source"] == "own"} == {0, 1, 2}
    assert incidents["snapshots"]["complete"] == 3, "one on request, and one at each stop"
    assert [(row["epoch"], row["snapshot"]) for row in incidents["resumes"]] == [
        (0, None),
        (1, recovered_run["snapshot"]),
    ]
    assert incidents["syncer_restarts"] == 0
    lines = [line for kind, line in label_incidents(incidents) if kind in ("recovered", "checkpoints", "resumed")]
    print(*lines, sep="\n")
    assert any(f"the state of {first['donor']}" in line for line in lines)
    assert any(f"back to checkpoint {recovered_run['snapshot']} (epoch 1)" in line for line in lines)
