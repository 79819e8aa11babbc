from typing import Any

import pytest

from tests.analysis.runs import FAULTS, simulated
from tests.analysis.tapes import taped
from tests.messages import numbers_in
from workbench.config import RunConfig
from workbench.dashboard.auth import new_access
from workbench.dashboard.folders import RunDirectories
from workbench.dashboard.jobs import page_words
from workbench.dashboard.live.commands import ControlCommand
from workbench.dashboard.live.controls import clicks_html
from workbench.dashboard.replay.recording import Recording
from workbench.dashboard.replay.what_if_form import ForkForm
from workbench.dashboard.session import Session
from workbench.dashboard.site import Site
from workbench.dashboard.urls import PageAddress


@pytest.fixture(scope="module")
def recording(tmp_path_factory: pytest.TempPathFactory) -> Recording:
    folder = tmp_path_factory.mktemp("runs") / "faulty"
    taped(folder, simulated(FAULTS))
    return Recording(folder)


@pytest.fixture
def form(recording: Recording) -> Any:
    site = Site(RunDirectories([recording.path]), new_access(), RunConfig())
    return ForkForm(Session(site, "control", "t", PageAddress("replay", "faulty")), recording)


def typed(form: ForkForm, **texts: str) -> dict[str, str]:
    """Type into the form; return what is marked as wrong."""
    form.on_message({"values": {**form.texts, **texts}})
    return dict(form.fields.problems)


def test_where_no_round_follows_there_is_nothing_to_change(form: ForkForm, recording: Recording) -> None:
    opened = recording.places("round")
    last = int(opened[-1])
    typed(form, change="quorum")
    form.move(recording.count - 1)
    last_round = int(recording.column("round")[last])
    assert numbers_in(typed(form, to="2")["to"]) == [recording.count - 1, last, last_round]
    form.move(last)
    assert not form.fields.problems, "what was refused there holds here no longer"
    assert form.questions()[0].from_round == last_round
    form.move(0)
    assert form.questions()[0].from_round == -1 and "start of the run" in form._where.object
    form.move(recording.count - 1)
    typed(form, change="nothing", without="kill:1")
    assert form.questions()[0].without == ("kill:1",), (
        "a fault is left out of the whole run, wherever the cursor stands"
    )


def test_several_values_are_several_questions(form: ForkForm, recording: Recording) -> None:
    form.move(int(recording.places("round")[3]))
    typed(form, change="grace")
    hint = next(field["hint"] for field in form.fields.fields if field["key"] == "to")
    assert hint.startswith("now ") and {"none", "fixed"} <= set(hint.replace(",", "").split())
    assert not typed(form, to="none, fixed")
    assert [question.changes for question in form.questions()] == [(("grace", "none"),), (("grace", "fixed"),)]
    typed(form, change="quorum")
    assert "quorum = 'many'" in typed(form, to="1, many")["to"]


@pytest.mark.parametrize("separator", [",", ";"])
def test_the_options_of_a_value_stay_together(form: ForkForm, separator: str) -> None:
    codecs = ["int4(block=64, feedback=False)", "bf16"]
    form.fill("codec", separator.join(codecs))
    assert [dict(question.changes)["codec"] for question in form.questions()] == codecs


def test_saving_an_empty_form_says_what_is_missing(form: ForkForm) -> None:
    assert "banner" not in form._where.object
    form.save()
    assert "banner" in form._where.object and form.asked == []


def test_a_question_about_the_whole_run_is_put_into_the_fields(form: ForkForm, recording: Recording) -> None:
    form.move(recording.count - 1)
    form.fill("eligibility", "paced")
    assert form.questions()[0][:3] == ((("eligibility", "paced"),), -1, ())
    form.fill(without="kill:1")
    assert form.questions()[0][:3] == ((), -1, ("kill:1",))


def test_pages_do_not_speak_of_the_command_line() -> None:
    message = "quorum = 9, but there are 4 learners; no merge can wait for more (try --set quorum=4)"
    assert page_words(message).endswith("(try quorum = 4)")
    assert page_words("--set a.b=1; or --set c=2, d") == "a.b = 1; or c = 2, d"
    command = ControlCommand.__new__(ControlCommand)
    command.what = "set quorum"
    command.requested = "now"
    command.refused = message
    assert "--set" not in clicks_html([command])


def test_a_question_may_change_two_settings(form: ForkForm) -> None:
    typed(form, change="merge")
    assert not typed(form, to="median", **{"with": "quorum=3"})
    assert form.questions()[0].changes == (("merge", "median"), ("quorum", "3"))
    for wrong in ("quorum", "quorum=many", "merge=mean"):
        assert list(typed(form, **{"with": wrong})) == ["with"]


def test_each_value_asks_for_an_effect_from_the_cursor(form: ForkForm, recording: Recording) -> None:
    proposed: list[Any] = []
    form = ForkForm(form._session, recording, proposed.append)
    form.on_message({"go": True})
    event = int(recording.places("round")[3])
    form.move(event)
    typed(form, change="quorum")
    form.on_message({"values": {"to": "2, 3"}, "go": True})
    place = recording.round_of(event), (), recording.seconds(event)
    assert [change[1:] for change in proposed] == [({"quorum": 2}, *place), ({"quorum": 3}, *place)]
    assert form.asked == []
