import numpy as np
import pytest

from tests.tapes import DEMO
from workbench.config import ConfigError
from workbench.dashboard.replay.feed import TimelineFeed
from workbench.dashboard.replay.inspector import range_html
from workbench.dashboard.replay.page import commands
from workbench.dashboard.replay.recording import Recording
from workbench.dashboard.replay.search import event_of
from workbench.dashboard.urls import PageAddress
from workbench.protocol.records import Kind


@pytest.fixture(scope="module")
def recording() -> Recording:
    return Recording(DEMO)


def test_places_are_found_as_people_type_them(recording: Recording) -> None:
    events = recording.tape["events"].dataset
    kinds = events["kind"].values
    rounds = events["round"].values
    opened = np.flatnonzero(kinds == int(Kind.ROUND_OPENED))
    assert event_of(recording, "120") == event_of(recording, " Event #120 ") == 120
    assert event_of(recording, "12.5 s") == event_of(recording, "12500ms") == recording.at_time(12.5)
    assert event_of(recording, f"round {rounds[opened[7]]}") == opened[7]
    assert event_of(recording, "merge 3") == np.flatnonzero(kinds == int(Kind.MERGED))[3]
    assert event_of(recording, "fault 1") == recording.places("fault")[1]
    for text, message in (
        ("somewhere", r"not a position.*event 120"),
        ("event 99,999,999", "no event 99,999,999: "),
        ("merge 100000", r"no merge 100,000: .*last is 85"),
        ("round 1", "no round 1 "),
    ):
        with pytest.raises(ConfigError, match=message):
            event_of(recording, text)


def test_the_table_of_a_part_says_what_the_tape_holds(recording: Recording) -> None:
    stats = recording.tape.wb.within(5.0, 12.0)
    rows = {
        name: (count, mean, total)
        for name, count, mean, total in zip(
            *(stats[name].values.tolist() for name in ("quantity", "count", "mean", "total")), strict=True
        )
    }
    events = recording.tape["events"].dataset
    steps = recording.tape["steps"].dataset
    inside = (recording.time_s >= 5.0) & (recording.time_s < 12.0)
    kinds = events["kind"].values
    assert rows["merges"][0] == (inside & (kinds == int(Kind.MERGED))).sum()
    stepped = inside & (kinds == int(Kind.STEP_ENDED))
    assert rows["inner steps"][0] == stepped.sum() > 50
    tokens = steps["tokens"].values[np.isin(steps["event"].values, np.flatnonzero(stepped))].sum()
    assert rows["tokens processed"][2] == tokens and rows["tokens processed"][1] == pytest.approx(tokens / 7)
    assert rows["training loss"][1] == pytest.approx(events["value"].values[stepped].mean(), rel=1e-6)
    assert not any(np.isfinite(rows[f"{kind} loss"][2]) for kind in ("training", "validation")), (
        "a sum of losses is none"
    )
    assert 0 < rows["goodput (of so many learners)"][1] < 1 and rows["faults injected"][0] == 1
    html = range_html(recording.tape, 5.0, 12.0)
    assert f"{rows['merges'][0]:,}" in html and "tokens/s" in html and "nan" not in html


def test_every_command_is_reported_once(recording: Recording) -> None:
    names = [name for name, *_ in commands(recording)]
    assert len(set(names)) == len(names)


def test_a_click_in_a_figure_picks_one_of_its_events(recording: Recording) -> None:
    merges = recording.tape["merges"].dataset
    assert recording.picked("contributions", 5.7) == merges["event"].values[5]
    assert recording.picked("contributions", 1e6) == -1
    assert recording.picked("staleness", merges["round"].values[9] + 0.1) == merges["event"].values[9]
    assert recording.picked("goodput", 12.5) == recording.at_time(12.5)


def test_the_feed_loads_anew_only_when_the_view_leaves_its_window(recording: Recording) -> None:
    feed = TimelineFeed(recording)
    at = PageAddress(event=700)
    assert feed.changes(at, 7.0, (6.0, 8.0))["data"]["window"] == (4.0, 10.0)
    assert "data" not in feed.changes(at, 7.0, (7.5, 9.5))
    assert feed.changes(at, 7.0, (9.0, 11.0))["data"]["window"] == (7.0, 13.0)
    arranged = feed.changes(at._replace(lanes="o3.0_h1", axis="tokens"), 7.0, (9.0, 11.0))
    assert [lane["learner"] for lane in arranged["data"]["lanes"]] == [3, 0, 2]
    steps = recording.tape["steps"].dataset
    assert arranged["axis"]["y"][-1] == steps["tokens"].values[steps["event"].values <= recording.at_time(13.0)].sum()
    assert arranged["focus"]["merge"]["missing"] == [1] and arranged["focus"]["merge"]["number"] == 15
