"""The breadth-first search: it visits what it claims to, finds planted bugs, and drives machines as the world does."""

from types import ModuleType

import pytest

from tests.model_checking import search
from tests.model_checking.node import Small, path_text
from tests.model_checking.search import DEFAULT, Root, Violation
from tests.model_checking.world import SmallWorld
from tests.virtual.fuzz.bug_injection import planted
from workbench.protocol.learner import folding
from workbench.protocol.learner import machine as learner
from workbench.protocol.learner import state as learner_state
from workbench.protocol.syncer import arrivals, merging, restart
from workbench.protocol.syncer import machine as syncer_machine

JOINING, GRACE_AND_TIME, GRACE, MERGING, RESTARTED, LOCK_STEP = DEFAULT
ROUND_STATES = ("OPEN", "READY", "GRACE", "PULLING", "MERGING", "COMMITTING")
FAULTS = ("kill learner", "kill syncer", "lose up", "lose down")


def test_the_first_states_of_the_default_worlds_hold_the_invariants() -> None:
    report = search.search(limit=3_000)
    assert report.states >= 3_000 * len(DEFAULT)
    missed = [fault for fault in FAULTS if not any(report.met[fault, state] for state in ROUND_STATES)]
    assert missed == []


BUGS: dict[str, tuple[Root, ModuleType, str, str, str]] = {
    "UPDATE before commit": (
        MERGING,
        syncer_machine,
        "core.out.append(Commit(round_.t, round_.p, core.state.versions[round_.p] + 1))\n",
        "core.state.versions[round_.p] += 1; updates.broadcast_update(core, round_.p, core.now); "
        "core.out.append(Commit(round_.t, round_.p, core.state.versions[round_.p]))\n",
        "5: UPDATE before its commit",
    ),
    "counters not reset on fold": (
        MERGING,
        folding,
        "    state.c_steps[fragment] = kept_steps\n    state.c_tokens[fragment] = kept_tokens\n",
        "    pass\n",
        "7: counters differ",
    ),
    "late fragment taken": (
        GRACE_AND_TIME,
        arrivals,
        "    if round_.state >= RoundState.MERGING:\n",
        "    if False:\n",
        "a fragment of a closed round is used",
    ),
    "records acted on before they are complete": (
        MERGING,
        arrivals,
        "    if sender_seq > member.known_seq:\n",
        "    if False:\n",
        "6: an effect before its record",
    ),
    "records counted and not journalled": (
        JOINING,
        arrivals,
        "    core.append(new_records)\n    budget.count_progress(core.state, new_records)\n\n    for record in",
        "    budget.count_progress(core.state, new_records)\n\n    for record in",
        "6: members and the journal",
    ),
    "an unacknowledged record forgotten": (
        MERGING,
        learner_state,
        "            del self.unacked[: acked - self.acked]\n",
        "            del self.unacked[: acked - self.acked + 1]\n",
        "6: records kept until acknowledged",
    ),
    "merges forgotten at the syncer's restart": (
        GRACE,
        restart,
        "        _apply_merge(state, record)\n",
        "        state.rounds.pop(record.round, None)\n",
        "6: commit without its record in the journal",
    ),
    "a restart counts a learner that exited before it had joined": (
        JOINING,
        restart,
        "    elif kind == Kind.PROCESS_ENDED and learner_of(record.peer) in state.members:\n",
        "    elif kind == Kind.PROCESS_ENDED and record.peer >= FIRST_LEARNER:\n",
        "6: members and the journal",
    ),
    "a waiting learner that sends no METADATA": (
        LOCK_STEP,
        learner,
        "        core.send_metadata()\n    else:\n        core.send_heartbeat()\n",
        "        core.send_heartbeat()\n    else:\n        core.send_heartbeat()\n",
        "merged within",
    ),
}
"""Name to where the search begins, module, line, what stands in its place, and what breaks."""


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_found_and_its_path_replays(name: str) -> None:
    root, module, line, instead, what = BUGS[name]
    with planted(module, line, instead):
        with pytest.raises(Violation, match=what) as caught:
            search.search([root])
        with pytest.raises(Violation, match=what) as again:
            search.replay(caught.value.path)
    assert again.value.path == caught.value.path
    assert str(caught.value).endswith(f"replay: {caught.value.path}")
    search.replay(caught.value.path)


def test_a_failing_machine_is_a_violation() -> None:
    with (
        planted(merging, "    round_.merge_at = core.now\n", "    round_.merge_at = core.later\n"),
        pytest.raises(Violation, match=r"AttributeError.*later"),
    ):
        search.search([GRACE])


def test_a_limit_ends_a_search_early() -> None:
    report = search.search([MERGING], limit=500)
    assert not report.complete
    assert 500 <= report.states < 600


def test_two_searches_visit_the_same() -> None:
    root = Root(Small(quorum=2, crashes=0, losses=1, ticks=1), (0, 1, 0, 1))
    first, second = (search.search([root], limit=3_000) for _ in range(2))
    assert first == second


def test_the_syncer_comes_back() -> None:
    _, moves = RESTARTED.reach(SmallWorld(RESTARTED.small))
    replayed = search.replay(path_text(RESTARTED.small, moves))
    assert replayed.node.crashes == 0
    assert {news[0] for news in replayed.node.news} == {"connected"}


@pytest.mark.parametrize(
    ("path", "says"),
    [
        ("quorum=1 start:0", "holds no bar"),
        ("speed=1 | start:0", "'speed' .*field"),
        ("quorum=one | start:0", "quorum=one.* world"),
        ("quorum=1 | deliver:0.0.sideways.bulk", "is no move"),
        ("quorum=1 | start:0 step:0", r"move 2, step:0.*not possible"),
        ("quorum=1 | fly:0", r"move 1, fly:0.*not possible"),
    ],
)
def test_a_line_that_is_no_path_is_refused(path: str, says: str) -> None:
    with pytest.raises(ValueError, match=says):
        search.replay(path)
