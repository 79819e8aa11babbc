"""A run whose learners are started by hand takes one more in, and lets one go."""

import contextlib
import io
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.engine.multihost_helpers import ByHand
from tests.engine.real_runs import Journal, of_kind, until
from tests.messages import assert_mentions
from workbench.cli.main import main
from workbench.engine.remote.auth import client_keys
from workbench.protocol.records import Kind, process_of
from workbench.replay.exact import replay
from workbench.replay.machines import rerun_machines

pytestmark = pytest.mark.usefixtures("real_processes")


def has_joined_the_next_syncer(journal: Journal, learner: int) -> bool:
    records = journal.records()
    starts = [index for index, record in enumerate(records) if record.kind == Kind.SYNCER_STARTED]
    return len(starts) > 1 and any(
        join.peer == process_of(learner) for join in of_kind(records[starts[1] :], Kind.LEARNER_JOINED)
    )


@pytest.fixture(scope="module")
def changed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    """A run of one learner: a second is turned away, added, merged, outlives the syncer, and is removed."""
    place: Path = tmp_path_factory.mktemp("hand")
    hand = ByHand(place, learners=1, lead=12)
    facts: dict[str, Any] = {"run": hand.run_path, "keys": hand.keys}
    try:
        hand.learner(0, "first")
        hand.stepping(0, 1)
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            assert main(["control", str(hand.run_path), "add"]) == 0
        facts["stderr"] = printed.getvalue()
        assert hand.state(1)["state"] == "never seen"
        stranger = hand._start("third", "learner", "--connect", hand.address, "--learner", "2")
        facts["code"] = stranger.ended()
        facts["line"] = stranger.last
        second = hand.learner(1, "second")
        hand.stepping(1, 1)
        journal = Journal(hand.run_path)
        until(lambda: journal.is_merged(1, 0), "it is merged")
        hand.run.kill("syncer", down_s=0.01)
        until(lambda: has_joined_the_next_syncer(journal, 1), "it is known to the next syncer too")
        until(lambda: "takes part again" in second.output, "it says so")
        hand.run.remove(1, who="test")
        facts["left"] = second.ended()
        until(lambda: hand.state(1)["state"] == "removed", "it is shown as removed")
        hand.merged(3)
        hand.syncer.interrupt()
        hand.syncer.ended()
        yield facts | {"records": journal.records()}
    finally:
        hand.close()


def test_added_learner_gets_a_command_line_and_a_key(changed: dict[str, Any]) -> None:
    stderr = changed["stderr"]
    assert "learners [1]" in stderr and "workbench learner --connect tcp://127.0.0.1:" in stderr
    assert "--learner 1 --config" in stderr and f"--keys {changed['keys']}" in stderr
    assert client_keys(changed["keys"], 1)


def test_a_learner_that_was_not_added_exits_for_its_missing_key(changed: dict[str, Any]) -> None:
    assert changed["code"] == 2
    assert_mentions(changed["line"], "learner-2.key", "No such file")


def test_added_learner_joins_and_removed_learner_leaves_gracefully(changed: dict[str, Any]) -> None:
    added = of_kind(changed["records"], Kind.LEARNER_ADDED)
    assert [(r.peer, r.detail["who"]) for r in added] == [(process_of(1), "cli")]
    joined = [r for r in of_kind(changed["records"], Kind.LEARNER_JOINED) if r.peer == process_of(1)]
    assert "pid" in joined[0].detail and changed["left"] == 0


def test_multihost_roster_change_replays_bit_for_bit(changed: dict[str, Any]) -> None:
    report = replay(changed["run"])
    assert report.bit_exact, report.first_difference
    again = rerun_machines(changed["run"])
    assert again.equal, again.first_difference
