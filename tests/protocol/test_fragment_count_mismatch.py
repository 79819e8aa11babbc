"""Messages with lists for another number of fragments: refused by the machine itself, recorded, without effect."""

from copy import replace

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.messages import assert_mentions, numbers_in
from tests.protocol.syncer_harness import Talk, begun, fixed_of, settings_book_of
from workbench.protocol import events as ev
from workbench.protocol import messages as msg
from workbench.protocol.actions import Append, Send
from workbench.protocol.records import Kind, process_of
from workbench.protocol.syncer import restart

LENGTHS = st.integers(0, 5)


def untouched(talk: Talk) -> dict[str, object]:
    """Return the machine's state without its number of records and its wake-up times."""
    counts = {"seq", "clock", "wake_at", "woken_at"}
    return {name: value for name, value in msgspec.to_builtins(talk.state).items() if name not in counts}


@given(LENGTHS, LENGTHS, LENGTHS)
def test_a_join_of_another_number_of_fragments_is_refused_and_changes_nothing(
    base: int, steps: int, tokens: int
) -> None:
    talk = begun(sync_interval=4, fragments=3)
    before = untouched(talk)
    was = len(talk.records)
    stranger = msg.Join(2, 7, 7, [1] * steps, [1] * tokens, [-1] * base, True, True, learner=1)
    done = talk.give(ev.Received(99, stranger))
    welcomed = [a.message for a in done if isinstance(a, Send) and isinstance(a.message, msg.Welcome)]
    if (base, steps, tokens) == (3, 3, 3):
        assert welcomed and not talk.of(Kind.MESSAGE_REFUSED)
        return
    (end,) = [a for a in done if isinstance(a, Send)]
    assert isinstance(end.message, msg.End) and (end.connection, end.message.reason) == (99, "fragments")
    assert isinstance(done[0], Append), "the record goes ahead of the answer"
    (refused,) = talk.records[was:]
    assert (refused.kind, refused.peer) == (Kind.MESSAGE_REFUSED, process_of(1))
    assert refused.reason.startswith("JOIN ") and refused.reason.endswith(" 3 fragments")
    assert set(numbers_in(refused.reason)) == {base, steps, tokens, 3}
    assert untouched(talk) == before


def test_metadata_of_another_number_of_fragments_counts_for_nothing() -> None:
    talk = begun(sync_interval=4, fragments=3)
    before = untouched(talk)
    metadata = replace(talk.puppets[0].metadata(), base=[0, 0], n=9, g=9)
    talk.says(0, metadata)
    (refused,) = talk.of(Kind.MESSAGE_REFUSED)
    assert_mentions(refused.reason, "METADATA", "base has 2 entries", "3 fragments")
    assert untouched(talk) == before


@pytest.mark.parametrize("fragments", [2, 4])
def test_a_restarted_syncer_has_no_trace_of_the_refused_learner(fragments: int) -> None:
    talk = begun(sync_interval=4, fragments=3)
    wrong = [0] * fragments
    talk.give(
        ev.Received(
            99,
            msg.Join(1, 0, 0, wrong, wrong, wrong, False, False, learner=5),
        )
    )
    state = restart.restore(fixed_of(talk.config), settings_book_of(talk.config), talk.records).state
    assert sorted(state.members) == [0, 1] and state.seq == talk.state.seq
