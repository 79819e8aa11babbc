import math

import pytest

from workbench.protocol.records import Kind, Record, process_of
from workbench.replay.differences import DifferenceLog, relative_difference
from workbench.replay.program import ProgramStep

EARLY = ProgramStep(4, Record(Kind.STEP_ENDED, process_of(0), 1, 3, 0))
LATE = ProgramStep(9, Record(Kind.UPDATE_FOLDED, process_of(2), 1, 2, 0, fragment=3, version=7))


def test_the_first_difference_is_the_journals_first_whatever_the_order() -> None:
    findings = DifferenceLog()
    findings.compare_digests(LATE, "learner", "digest", 255, 256)
    findings.compare_values(EARLY, "tape", "tokens", 32, 64)
    findings.compare_values(LATE, "tape", "version", 7, 8)
    assert findings.count == 3
    assert findings.first is not None
    assert findings.first.text() == "event 4: step_ended of L0: tokens is 32 on the tape, 64 here (place: tape)"


def test_equal_values_are_no_difference() -> None:
    findings = DifferenceLog()
    assert findings.compare_digests(EARLY, "merge", "digest", 5, 5)
    assert findings.compare_values(EARLY, "merge", "word", "a", "a")
    assert findings.compare_numbers(EARLY, "merge", "loss", math.nan, math.nan)
    assert (findings.match, findings.first, findings.count) == ("bit", None, 0)


@pytest.mark.parametrize(("computed", "match"), [(5.0 + 4e-6, "1e-6"), (5.00001, "diverged"), (math.nan, "diverged")])
def test_numbers_fall_into_classes(computed: float, match: str) -> None:
    findings = DifferenceLog()
    assert not findings.compare_numbers(EARLY, "learner", "loss", 5.0, computed)
    assert findings.match == match


def test_zero_has_a_sign() -> None:
    findings = DifferenceLog()
    assert not findings.compare_numbers(EARLY, "learner", "loss", 0.0, -0.0)
    assert (findings.match, findings.largest) == ("1e-6", 0.0)


def test_a_step_that_cannot_be_executed_is_a_divergence_with_its_error() -> None:
    findings = DifferenceLog()
    error = findings.add_unreplayable(
        ProgramStep(3, Record(Kind.SETTING_APPLIED, process_of(1), 1, 1, 0)), "learner", KeyError("nothing")
    )
    assert "KeyError" in str(error)
    assert findings.first is not None
    assert findings.first.text().startswith("event 3: setting_applied of L1: cannot be executed: KeyError: 'nothing'")
    assert findings.match == "diverged"


@pytest.mark.parametrize(
    ("a", "b", "expected"), [(0.0, 0.0, 0.0), (2.0, 1.0, 0.5), (-1.0, 1.0, 2.0), (math.inf, 1, math.inf)]
)
def test_relative_difference(a: float, b: float, expected: float) -> None:
    assert relative_difference(a, b) == expected
