"""The replay page without a browser: sample efficiency, links, exports, and what goes wrong."""

import asyncio
from concurrent.futures import Future
from unittest.mock import MagicMock, Mock

import pytest

from tests.analysis.runs import CONFIG, simulated
from tests.analysis.tapes import taped
from tests.dashboard.coroutines import run_coroutine
from tests.tapes import DEMO
from workbench.analysis.metrics.validation import report
from workbench.config import RunConfig
from workbench.dashboard.auth import new_access
from workbench.dashboard.folders import RunDirectories
from workbench.dashboard.replay import feed
from workbench.dashboard.replay.page import ReplayView
from workbench.dashboard.replay.recording import Recording
from workbench.dashboard.session import Session
from workbench.dashboard.site import Site
from workbench.dashboard.urls import address_in
from workbench.tape.outages import SIMULATED
from workbench.views.reach_text import COSTS, reach_html
from workbench.views.timeline import tracks


@pytest.fixture(scope="module")
def recording():
    return Recording(DEMO)


def run_at_once(function, *arguments):
    future = Future()
    try:
        future.set_result(function(*arguments))
    except OSError as error:
        future.set_exception(error)
    return future


def open_view(recording, search):
    """Return the page at an address, whose callbacks wait for `settle`."""
    site = Site(RunDirectories([DEMO]), new_access(), RunConfig())
    site.ledger_pool = site.figure_pool = Mock(submit=run_at_once)
    session = Session(site, "control", "t", address_in(f"?page=replay&run=demo-tape&{search}"), host=MagicMock())
    view = ReplayView(session, recording, is_running=False, theme="light")
    view.curves.show = Mock()
    view.session.host.soon(view._follow)
    settle(view)
    return view


def settle(view):
    """Run the callbacks that wait, and those that they add."""
    soon = view.session.host.soon
    while soon.call_args_list:
        if asyncio.iscoroutine(result := soon.call_args_list.pop(0).args[0]()):
            run_coroutine(result)


def type_loss(view, text):
    view.efficiency.fields.on_message({"values": {"loss": text}})
    settle(view)
    return view.efficiency.answer.object


def test_the_tokens_to_a_chosen_loss_are_those_of_the_tape_and_stay_in_the_link(recording):
    tape = recording.tape
    view = open_view(recording, "tab=curves")
    best_loss = tape.wb.efficiency()["loss"].min().item()
    default_loss = report(tape)["reached"][-1]["loss"]
    assert (
        best_loss < default_loss and f"<b>{tape.wb.tokens_to(default_loss):,.0f}</b>" in view.efficiency.answer.object
    )

    answer = type_loss(view, "4.25")
    for cost, (_, number_format) in COSTS.items():
        reach = tape.wb.tokens_to(4.25, of=cost)
        assert all(f">{value:{number_format}}<" in answer for value in (float(reach), reach.after, reach.by))
    reopened = open_view(recording, f"loss={address_in(view.browser.place['address']).loss}")
    assert (reopened.efficiency.answer.object, reopened.efficiency.fields.values) == (answer, {"loss": "4.25"})

    for wrong in ("low", "nan", "4,2", "9" * 5000):
        assert type_loss(view, wrong) == answer
        assert (list(view.efficiency.fields.problems), view.at.loss) == (["loss"], "4.25")
    never = type_loss(view, "0.5")
    assert f"{best_loss:.4f}" in never and "<table" not in never and not view.efficiency.fields.problems
    assert "<table" not in type_loss(view, "100")
    assert open_view(recording, "loss=inf").at.loss == ""


def test_a_run_without_evaluations_has_no_tokens_to_a_loss(tmp_path):
    config = CONFIG.set(eval_every=0, rounds=6)
    assert "<b>" not in reach_html(taped(tmp_path / "run", simulated((), config), config))


def test_a_link_opens_the_row_of_its_question_and_computes_nothing(recording):
    view = open_view(recording, "ask=without%3D2")
    stored = [fault["incident"] for fault in view.timeline.data["faults"]]
    assert (view.at.tab, view.timeline.position["subject"]) == ("what-if", stored[1])
    assert not view.session.site.effects.open_questions()
    view._on_message({"search": "?page=replay&run=demo-tape&tab=what-if"})
    settle(view)
    assert view.fork.texts["without"] == "nothing"


def test_a_second_click_during_an_export_saves_no_second_file(recording):
    view = open_view(recording, "tab=export")
    view.browser.offer_file = Mock()
    for files in (1, 2):
        view._on_message({"do": "grid"})
        view._on_message({"do": "grid"})
        settle(view)
        assert view.browser.offer_file.call_count == files


def test_an_unreadable_disk_and_endless_numbers_leave_the_page_working(recording):
    view = open_view(recording, "event=700")
    view.result._read_contents = Mock(side_effect=OSError("the disk has gone"))
    view.result.start()
    digits = "9" * 5000
    view._on_message({"do": "go", "event": digits})
    view._on_message({"do": "learner", "learner": digits})
    view._on_message({"do": "lanes", "how": "hidden", "learner": digits})
    settle(view)
    assert "the disk has gone" in view.result.heading.object
    assert (view.at.event, view.at.learner, view.at.lanes) == (700, -1, "")


def test_the_tab_of_events_does_not_wait_for_the_next_part_of_the_timeline(recording):
    view = open_view(recording, "tab=events&event=700&wide=2000")
    window = view.timeline.data["window"]
    event = recording.series("merge")[60]
    cursor_s = recording.seconds(event)
    view._on_timeline({"cursor_s": cursor_s, "event": event, "view": [cursor_s - 1, cursor_s + 1]})
    run_coroutine(view._follow())
    assert (view.events._details.why.merge, view.timeline.data["window"]) == (60, window)
    settle(view)
    assert view.timeline.data["window"] == pytest.approx((cursor_s - 3, cursor_s + 3))


def test_a_long_run_has_its_timeline_before_all_steps_and_details_are_read(recording, monkeypatch):
    monkeypatch.setattr(feed, "LONG_EVENTS", 100)
    for reader in ("_build_overview", "logged_series"):
        monkeypatch.setattr(tracks, reader, Mock(wraps=getattr(tracks, reader)))
    view = open_view(recording, "event=700")
    assert view.timeline.data["merges"]["number"] and not (tracks._build_overview.called or tracks.logged_series.called)
    view.result.start = Mock()
    view._start_whole_run()
    settle(view)
    assert view.timeline.data["overview"]["t"] and tracks.logged_series.called


@pytest.mark.parametrize("is_simulated", [False, True])
def test_questions_are_offered_only_for_a_tape_with_weights(recording, monkeypatch, is_simulated):
    monkeypatch.setitem(recording.tape.attrs, SIMULATED, is_simulated)
    view = open_view(recording, "")
    assert view.timeline.can_ask != is_simulated
