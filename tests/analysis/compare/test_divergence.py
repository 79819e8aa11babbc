from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
import xarray as xr

from tests.analysis.runs import simulated
from tests.analysis.tapes import taped
from tests.messages import assert_mentions
from workbench.analysis.compare.divergence import ACTIONS, ENDED, RUNS, Divergence, find_first_divergence
from workbench.config import ConfigError
from workbench.protocol.records import FIRST_LEARNER, SYNCER, Kind, Record, label_of
from workbench.replay.program import COLUMNS_READ

RECORDS = simulated()[:900]


def altered(record: Record, **values: Any) -> Record:
    fields = {name: getattr(record, name) for name in Record.__struct_fields__}
    return Record(**{**fields, **values})


@pytest.fixture(scope="module")
def tape(tmp_path_factory: pytest.TempPathFactory) -> xr.DataTree:
    return taped(tmp_path_factory.mktemp("tapes") / "a", RECORDS)


def against(tape: xr.DataTree, folder: Path, records: Sequence[Record], **header: Any) -> Divergence | None:
    return find_first_divergence(tape, taped(folder, records, **header))


def test_a_run_is_not_divergent_from_itself(tape: xr.DataTree, tmp_path: Path) -> None:
    assert find_first_divergence(tape, tape) is None
    assert against(tape, tmp_path / "b", RECORDS) is None
    assert against(tape, tmp_path / "c", RECORDS, run_id="other") is None


def test_the_first_event_that_programs_read_otherwise_is_named(tape: xr.DataTree, tmp_path: Path) -> None:
    steps = [i for i, r in enumerate(RECORDS) if r.kind == Kind.STEP_ENDED]
    late = steps[-1]
    early = steps[len(steps) // 2]
    changed = list(RECORDS)
    for at in (late, early):
        changed[at] = altered(RECORDS[at], value=7.5)
    changed[early - 1] = altered(RECORDS[early - 1], time_ns=RECORDS[early - 1].time_ns + 1)  # read by no program
    divergence = against(tape, tmp_path / "b", changed)
    assert divergence is not None and (divergence.event, divergence.other_event) == (early, early)
    assert (divergence.basis, divergence.kind, divergence.column, divergence.other_value) == (
        "programs",
        "step_ended",
        "value",
        7.5,
    )
    assert divergence.merge == sum(r.kind == Kind.MERGED for r in RECORDS[:early])
    assert f"(event {early})" in divergence.text() and "0.0 vs 7.5" in divergence.text()


@pytest.mark.parametrize("run_id", ["r", "other"])
def test_divergence_time_counts_from_the_start_of_rounds(tape: xr.DataTree, tmp_path: Path, run_id: str) -> None:
    began = next(r.time_ns for r in RECORDS if r.kind == Kind.ROUNDS_BEGAN)
    at = [i for i, r in enumerate(RECORDS) if r.kind == Kind.MERGED][2]
    changed = [*RECORDS[:at], altered(RECORDS[at], digest=RECORDS[at].digest + 1), *RECORDS[at + 1 :]]
    divergence = against(tape, tmp_path / "b", changed, run_id=run_id)
    assert divergence is not None and began > 0
    seconds = (RECORDS[at].time_ns - began) / 1e9
    assert divergence.event == at and divergence.time_s == pytest.approx(seconds)
    assert f"at {seconds:.3f} s, after " in divergence.text() and divergence.text().endswith(f"(event {at})")


def test_the_order_between_processes_is_no_divergence(tape: xr.DataTree, tmp_path: Path) -> None:
    changed = list(RECORDS)
    at = next(
        i for i, (a, b) in enumerate(pairwise(RECORDS)) if {a.process, b.process} == {SYNCER, FIRST_LEARNER} and i > 50
    )
    changed[at], changed[at + 1] = changed[at + 1], changed[at]
    assert against(tape, tmp_path / "b", changed) is None


def test_a_run_that_ends_before_diverges_at_its_end(tape: xr.DataTree, tmp_path: Path) -> None:
    divergence = against(tape, tmp_path / "b", RECORDS[:700])
    assert divergence is not None and divergence.other_event is None and divergence.column == "program ended"
    assert divergence.event is not None
    assert divergence.event >= 700
    assert_mentions(divergence.text(), "second run", "no such event")
    read = [i for i, r in enumerate(RECORDS) if i >= 700 and r.kind in COLUMNS_READ]
    assert divergence.event == read[0]


def test_where_the_next_event_is_another_both_are_reported(tape: xr.DataTree, tmp_path: Path) -> None:
    at = next(i for i, r in enumerate(RECORDS) if i > 200 and r.kind == Kind.UPDATE_FOLDED)
    learner = label_of(RECORDS[at].process)
    other = altered(RECORDS[at], kind=Kind.SETTING_APPLIED)
    divergence = against(tape, tmp_path / "b", [*RECORDS[:at], other, *RECORDS[at:]])
    assert divergence is not None and divergence.column == "kind"
    assert (divergence.kind, divergence.other_value) == ("update_folded", "setting_applied")
    assert (divergence.process, divergence.event, divergence.round) == (learner, at, RECORDS[at].round)
    in_first = (learner, ACTIONS["update_folded"], f"round {divergence.round}")
    assert_mentions(divergence.text(("A", "B")), "in A", *in_first, "in B", ACTIONS["setting_applied"], f"event {at}")
    assert_mentions(divergence.text(), RUNS[0], *in_first, RUNS[1])
    short = against(tape, tmp_path / "c", RECORDS[:700])
    assert short is not None and (short.column, short.other_event) == (ENDED, None)
    assert "; B has no" in short.text(("A", "B"))


def test_a_child_is_compared_with_its_parent_event_by_event(tape: xr.DataTree, tmp_path: Path) -> None:
    merges = [i for i, r in enumerate(RECORDS) if r.kind == Kind.MERGED]
    at = merges[3]
    detail = {**RECORDS[at].detail, "weights": [2.0 for _ in RECORDS[at].detail["learners"]]}
    changed = [*RECORDS[:at], altered(RECORDS[at], detail=detail), *RECORDS[at + 1 :]]
    divergence = against(tape, tmp_path / "b", changed, run_id="child", parent={"run_id": "r", "event": at, "seed": 0})
    assert divergence is not None
    assert divergence.event == at
    assert divergence.column == "detail.weights"
    assert divergence.merge == 3
    assert against(tape, tmp_path / "c", changed, run_id="stranger") is None  # its digests are the same


def test_runs_of_their_own_are_compared_merge_by_merge(tape: xr.DataTree, tmp_path: Path) -> None:
    merges = [i for i, r in enumerate(RECORDS) if r.kind == Kind.MERGED]
    at = merges[4]
    changed = [*RECORDS[:at], altered(RECORDS[at], digest=2**63 + 5), *RECORDS[at + 1 :]]
    divergence = against(tape, tmp_path / "b", [r for r in changed if r.kind != Kind.GRACE_ENDED], run_id="other")
    assert divergence is not None and divergence.basis == "merges" and divergence.merge == 4 and divergence.event == at
    assert divergence.column == "digest" and divergence.to_json()["other_value"] == f"{2**63 + 5:016x}"
    short = against(tape, tmp_path / "c", RECORDS[: merges[2]], run_id="other")
    assert short is not None and (short.merge, short.event, short.other_event) == (2, merges[2], None)


def test_too_few_and_too_many_runs(tape: xr.DataTree) -> None:
    from workbench.analysis.compare.comparison import compare

    for runs in ([tape], [tape] * 27):
        with pytest.raises(ConfigError, match=f"{len(runs)} runs to compare; allowed: 2 to 26"):
            compare(*runs)
    with pytest.raises(ConfigError, match=r"'steps'.*axis"):
        compare(tape, tape, axis="steps")
