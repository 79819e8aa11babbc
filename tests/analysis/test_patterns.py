"""Patterns of interaction on a random run: what is found is what reading the records one by one finds."""

from collections import defaultdict
from itertools import pairwise

import pytest

from tests.tape.virtual_runs import Taped, taped
from workbench.analysis.patterns import find, parts_of
from workbench.config import ConfigError
from workbench.protocol.records import FIRST_LEARNER, Kind

SENT = "sent"
EXCLUDED = "excluded"


@pytest.fixture(scope="module", params=(2, 5, 8))
def run(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Taped:
    return taped(request.param, tmp_path_factory.mktemp("patterns") / "run", every=10**9)


def events_by_fragment(run: Taped) -> dict[tuple[int, int], list[tuple[int, str]]]:
    """By learner and fragment: what was sent and what was excluded, from the records."""
    events: dict[tuple[int, int], list[tuple[int, str]]] = defaultdict(list)
    for event, r in enumerate(run.records):
        if r.kind == Kind.FRAGMENT_CAPTURED:
            events[r.process - FIRST_LEARNER, r.fragment].append((event, SENT))
        elif (r.kind == Kind.FRAGMENT_DROPPED and r.reason != "duplicate") or r.kind == Kind.REFUSAL_ARRIVED:
            events[r.peer - FIRST_LEARNER, r.fragment].append((event, EXCLUDED))
        elif r.kind == Kind.GRACE_ENDED:
            for learner in r.detail.get("left_out", {}):
                events[int(learner), r.fragment].append((event, EXCLUDED))
    return events


@pytest.mark.parametrize("pattern", [(SENT, EXCLUDED), (EXCLUDED, SENT), (SENT, EXCLUDED, SENT)])
def test_pattern_matches_equal_a_search_of_the_records(run: Taped, pattern: tuple[str, ...]) -> None:
    expected = set()
    for (learner, fragment), events in events_by_fragment(run).items():
        for at in range(len(events) - len(pattern) + 1):
            part = events[at : at + len(pattern)]
            numbers = tuple(event for event, _ in part)
            causal = all(run.tape.wb.before(a, b) for a, b in pairwise(numbers))
            if tuple(word for _, word in part) == pattern and causal:
                expected.add((numbers, learner, fragment))
    matches = run.tape.wb.find(" -> ".join(pattern))
    rows = zip(matches["event"].values.tolist(), matches["learner"].values, matches["fragment"].values, strict=True)
    assert {(tuple(events), int(m), int(p)) for events, m, p in rows} == expected
    assert matches["event"].values[:, 0].tolist() == sorted(matches["event"].values[:, 0].tolist())
    assert matches["start_s"].attrs["units"] == "s" and bool((matches["end_s"] >= matches["start_s"]).all())


def test_pattern_matches_can_be_filtered_by_learner(run: Taped) -> None:
    every = find(run.tape, "sent, merged, folded")
    assert every.sizes["match"] > 0
    learner = int(every["learner"][0])
    mine = find(run.tape, "sent, merged, folded", learner=learner)
    assert mine.sizes["match"] == int((every["learner"] == learner).sum())
    assert find(run.tape, "died, died, died, died, died, died").sizes["match"] == 0


def test_an_unknown_pattern_word_is_refused_with_the_known_ones() -> None:
    with pytest.raises(ConfigError, match=r"'eaten'.*1 to 8.*stepped, asked, sent"):
        parts_of("sent, eaten")
    with pytest.raises(ConfigError, match="a pattern of 0 words"):
        parts_of(" , ")
