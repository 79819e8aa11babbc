import re
from pathlib import Path

import numpy as np
import pytest

from tests.analysis.runs import FAULTS, simulated
from tests.analysis.tapes import taped
from workbench.dashboard.components.metrics import metric_cards_at
from workbench.dashboard.replay.recording import Recording
from workbench.protocol.records import SYNCER, Kind, process_of
from workbench.tape import TapeError
from workbench.tape.causality import run_state
from workbench.views.cards import tape_card
from workbench.views.status import STATES, make_recorded_cell
from workbench.views.timeline.explanation import build_cone


@pytest.fixture(scope="module")
def recording(tmp_path_factory: pytest.TempPathFactory) -> Recording:
    folder = tmp_path_factory.mktemp("runs") / "faulty"
    taped(folder, simulated(FAULTS))
    return Recording(folder)


def test_stepping_goes_there_and_back_and_stays_at_the_ends(recording: Recording) -> None:
    kinds = recording.tape["events"].dataset["kind"].values
    for by, kind in (("merge", Kind.MERGED), ("round", Kind.ROUND_OPENED), ("fault", Kind.FAULT_INJECTED)):
        places = []
        at = -1
        while (following := recording.step(at, by, forward=True)) != at:
            places.append(following)
            at = following
        assert places == np.flatnonzero(kinds == int(kind)).tolist() and len(places) == len(recording.places(by)) > 0
        assert [recording.step(b, by, forward=False) for b in places[1:]] == places[:-1]
    assert recording.step(0, "event", forward=False) == 0
    assert recording.step(recording.count - 1, "event", forward=True) == recording.count - 1


def test_a_look_agrees_with_the_tape(recording: Recording) -> None:
    tape = recording.tape
    event = int(tape["merges"].dataset["event"].values[5])
    look = recording.event_details(event)
    assert str(look.why) == str(tape.wb.why(5))
    assert look.counts == (len(tape.wb.past(event)), len(tape.wb.future(event)), len(tape.wb.concurrent(event)))
    assert [row_event for row_event, rel in look.rows if rel == "now"] == [event]
    assert all(
        (row_event in tape.wb.past(event)) == (rel == "past") for row_event, rel in look.rows if row_event != event
    )
    cells = [make_recorded_cell(learner, look.moment) for learner in look.moment.learners]
    assert len(cells) == len(tape.wb.learners) and all(cell["sign"] == STATES[cell["word"]] for cell in cells)


def test_a_killed_learner_is_down_at_the_cursor(recording: Recording) -> None:
    words = set()
    for event in range(0, recording.count, max(1, recording.count // 150)):
        moment = recording.tape.wb.at(event)
        words |= {make_recorded_cell(learner, moment)["word"] for learner in moment.learners}
    assert {"training", "down"} <= words, words


def test_time_and_cursor_belong_together(recording: Recording) -> None:
    assert recording.at_time(-1e9) == 0 and recording.at_time(1e9) == recording.count - 1
    middle = recording.count // 2
    assert recording.at_time(float(recording.time_s[: middle + 1].max())) >= middle


def test_a_damaged_tape_is_one_sentence(tmp_path: Path) -> None:
    folder = tmp_path / "broken"
    folder.mkdir()
    (folder / "config.toml").write_text("learners = 2\n", encoding="utf-8")
    (folder / "journal").write_bytes(b"no journal at all")
    with pytest.raises(TapeError) as caught:
        Recording(folder)
    assert "\n" not in str(caught.value) and "journal" in str(caught.value)


def test_tokens_are_reported_when_they_have_been_counted(recording: Recording) -> None:
    fresh = Recording(recording.path)
    middle = fresh.count // 2
    assert fresh.tokens(middle) is None and "counting tokens" in metric_cards_at(
        fresh.event_details(middle).moment, None
    )
    fresh.count_tokens()
    for event in (0, middle, fresh.count - 1):
        assert fresh.tokens(event) == recording.tape.wb.at(event).ledger
    assert "of tokens processed" in metric_cards_at(fresh.event_details(middle).moment, fresh.tokens(middle))


@pytest.mark.parametrize("part", [0.0, 0.1, 0.5, 0.8, 1.0])
def test_past_and_future_of_a_look_are_those_of_the_tape(recording: Recording, part: float) -> None:
    event = round(part * (recording.count - 1))
    look = recording.event_details(event, show="everything")
    wb = recording.tape.wb
    past = wb.past(event).mask()
    future = wb.future(event).mask()
    assert look.counts == (past.sum(), future.sum(), recording.count - 1 - past.sum() - future.sum())
    relations = np.select([past, future], ["past", "future"], "beside")
    expected = {row_event: str(relations[row_event]) for row_event, _ in look.rows}
    assert dict(look.rows) == expected | {event: "now"}
    process = recording.column("process")
    reach = build_cone(recording.tape, event)["reach"]
    assert [learner for learner, *_ in reach] == [-1, *recording.tape.wb.learners]
    for learner, until_s, from_s in reach:
        mine = process == (SYNCER if learner < 0 else process_of(learner))
        assert until_s == pytest.approx(max(recording.time_s[mine & past], default=None), abs=1e-6)
        assert from_s == pytest.approx(min(recording.time_s[mine & future], default=None), abs=1e-6)


def test_a_moment_says_in_words_what_everybody_was(recording: Recording) -> None:
    states = set()
    for event in range(0, recording.count, 7):
        text = repr(recording.tape.wb.at(event)).partition("\n")[2]
        assert not re.search(r"\b[A-Z]{4,}\b|, g \d|\bn \d|versions? \d+ \d", text), text
        states |= set(re.findall(r"round \d+ of fragment \d+ ([a-z :]+)", text))
    assert {run_state.STATES["READY"], run_state.STATES["PULLING"]} <= states
    learner = re.search(r"L0: .*", repr(recording.tape.wb.at(recording.count // 2)))
    assert learner is not None and re.search(r"local step \d+, global step \d+, loss \S+ nat", learner[0])
    assert f"{recording.count:,}, numbered 0 to {recording.count - 1:,}" in tape_card(recording.tape)
