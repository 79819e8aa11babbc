"""The recorder: nothing lost, nothing doubled, whatever the journal holds and whenever it dies."""

import os
import tempfile
from collections.abc import Sequence
from copy import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.tape.examples import checkpoint_records, run_records
from tests.tape.strategies import inputs, journals
from workbench.protocol.records import Kind, Record
from workbench.tape import (
    Input,
    JournalWriter,
    Recorder,
    StorageFull,
    TapeError,
    commit_builder,
    open_tape,
    reader,
    rebuild_tape,
)
from workbench.tape import recorder as recorder_module
from workbench.tape.schema import DROPPED, FATES, GROUPS, MERGED
from workbench.tape.store import columns, repository, seq_index


def written(folder: Path, *batches: Sequence[Record | Input]) -> Path:
    """A run folder with a journal of these batches and a drained tape."""
    folder.mkdir(exist_ok=True)
    with JournalWriter(folder / "journal", {"run_id": "r"}) as journal:
        recorder = Recorder(folder)
        for batch in batches:
            journal.append(batch)
            recorder.drain()
        recorder.close()
    return folder


@settings(max_examples=12, suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large])
@given(st.lists(journals(12), min_size=1, max_size=2), st.lists(inputs, max_size=4))
def test_any_journal_comes_back_from_the_tape(batches: list[list[Record]], taken: list[Input]) -> None:
    with tempfile.TemporaryDirectory() as name:
        tree = open_tape(written(Path(name) / "run", *batches, taken))
        assert tree.wb.records() == [record for batch in batches for record in batch]
        assert tree.wb.inputs() == taken


@pytest.mark.parametrize("is_of_a_release", [False, True])
def test_recorders_that_keep_few_rows_write_the_same_tape(
    is_of_a_release: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    records = run_records(rounds=12)
    last = records[-1]
    for number, cause in enumerate(
        [(records[0].process, records[0].seq), (last.process, -5), (last.process, 10**6)], 1
    ):
        records.append(Record(Kind.SELF_STOPPED, last.process, 1, last.seq + number, last.time_ns, cause=cause))
    whole = open_tape(written(tmp_path / "whole", records))
    monkeypatch.setattr(seq_index, "WINDOW_EVENTS", 40)
    for name in ("contributions", "merges"):
        monkeypatch.setitem(GROUPS, name, replace(GROUPS[name], chunk=2))
    (tmp_path / "run").mkdir()
    with JournalWriter(tmp_path / "run" / "journal", {"run_id": "r"}) as journal:
        for start in range(0, len(records), 47):
            recorder = Recorder(tmp_path / "run")
            kept = [recorder._builder.tables.tables[name].columns["event"].base for name in ("contributions", "merges")]
            for batch in (records[start : start + 20], records[start + 20 : start + 47]):
                journal.append(batch)
                with monkeypatch.context() as patch:
                    if is_of_a_release:
                        patch.setattr(commit_builder, "PLACE", "unknown")
                    recorder.drain()
            recorder.release()
    assert all(kept) != is_of_a_release
    tape = open_tape(tmp_path / "run")
    assert tape["events"]["cause"].values[-3:].tolist() == [0, -1, -1]
    for name in ("events", "contributions", "merges", "details"):
        assert tape[name].to_dataset().equals(whole[name].to_dataset()), name


@pytest.mark.parametrize("is_large", [False, True])
def test_the_tape_of_a_running_run_has_the_records_after_its_last_commit(is_large, tmp_path, monkeypatch):
    records = run_records(rounds=12)
    committed, uncommitted, later = records[:50], records[50:141], records[141:]
    for name in ("events", "contributions", "merges"):
        monkeypatch.setitem(GROUPS, name, replace(GROUPS[name], chunk=4))
    expected = open_tape(written(tmp_path / "expected", committed + uncommitted))
    if is_large:  # such a tape is read lazily, here after a compaction has removed its commit
        monkeypatch.setattr(reader, "EAGER_BYTES", 0)
        monkeypatch.setattr(columns, "UNCHECKED_BYTES", 0)

    run = tmp_path / "run"
    run.mkdir()
    with JournalWriter(run / "journal", {"run_id": "r"}) as journal, Recorder(run) as recorder:
        journal.append(committed)
        recorder.drain()
        journal.append(uncommitted)
        files = sorted(run.rglob("*"))
        tape = open_tape(run)
        assert reader.read_summary(run).merges == expected["merges"].sizes["merge"]
        assert sorted(run.rglob("*")) == files
        journal.append(later)

    assert later and tape.wb.records() == committed + uncommitted
    for name, table in expected.children.items():
        assert tape[name].to_dataset().equals(table.to_dataset()), name


def test_rows_of_a_small_run(tmp_path: Path) -> None:
    records = run_records(rounds=3)
    tree = open_tape(written(tmp_path / "run", list(records[:17]), list(records[17:])))
    assert tree.wb.records() == records
    assert tree["details"].sizes["detail"] < len(records) / 4, "what tables hold is not stored twice"
    contributions = tree["contributions"].dataset
    assert contributions["fate"].values.tolist() == [MERGED, MERGED, MERGED, DROPPED, MERGED, MERGED]
    assert tree.wb.reasons(contributions)[3] == "late"
    assert tree["merges"].dataset["included"].values.tolist() == [[1, 1], [1, 0], [1, 1]]
    assert (tree["merges"].dataset["commit_ns"].values > 0).all()
    assert (tree["merges"].dataset["send_ns"].values > 0).all()
    incarnations = tree["incarnations"].dataset
    assert incarnations["process"].values.tolist()[:3] == [0, 3, 1]
    assert incarnations["pid"].values[1] == 100 and incarnations["why_ended"].values[1] == "exit"
    assert tree["settings"].dataset["key"].values.tolist() == ["grace_s", "merge"]
    assert tree["settings"].dataset["first_round"].values.tolist() == [0, 0]


def test_cause_is_the_event_of_the_send(tmp_path: Path) -> None:
    records = run_records()
    events = open_tape(written(tmp_path / "run", list(records[:20]), list(records[20:])))["events"].dataset
    for row, record in enumerate(records):
        cause = int(events["cause"][row])
        assert (cause < 0) == (record.cause is None)
        if cause >= 0:
            assert cause < row and (records[cause].process, records[cause].seq) == record.cause


def test_every_column_is_filled_by_some_kind(tmp_path: Path) -> None:
    records = [*run_records(epoch=1), *checkpoint_records(epoch=1)]
    step = next(record for record in records if record.kind == Kind.STEP_ENDED)
    step.detail["measures"] = {"learning_rate": 0.25, "grad_norm": 2.0}
    step.detail.update(data_wait_ns=2, straggler_wait_ns=0)
    merge = next(record for record in records if record.kind == Kind.MERGED)
    merge.detail["rule_weights"] = [0.5] * len(merge.detail["learners"])
    tree = open_tape(written(tmp_path / "run", [*records, Input(0, 0, 4, b"x")]))
    assert step in tree.wb.records() and merge in tree.wb.records()
    unfilled = []
    for group in GROUPS.values():
        for variable in group.variables:
            values = tree[group.where].dataset[variable.name].values
            fill = variable.fill
            filled = ~np.isnan(values) if values.dtype.kind == "f" and fill != fill else values != fill
            if not filled.any():
                unfilled.append(f"{group.where}/{variable.name}")
    assert unfilled == []


def test_checkpoints_have_a_row_for_each_process_and_their_fate(tmp_path: Path) -> None:
    rows = open_tape(written(tmp_path / "run", checkpoint_records()))["snapshots"].dataset
    columns = ("snapshot", "learner", "step", "seq", "digest", "bytes", "fate")
    actual = list(zip(*(rows[name].values.tolist() for name in columns), strict=True))
    assert actual == [(1, -1, -1, 1, 8, -1, 1), (2, -1, -1, 2, 0, -1, 2), (1, 0, 7, 1, 9, 64, 1)]
    assert rows["versions"].values[:, :2].tolist() == [[3, 2]] * 3


def test_equal_time_stamps_keep_the_journal_order(tmp_path: Path) -> None:
    """For a replay see `tests.replay.test_exact`."""
    records = [Record(Kind.SELF_STOPPED, process=p, incarnation=0, seq=s, time_ns=7) for s in (1, 2) for p in (3, 0, 5)]
    tree = open_tape(written(tmp_path / "run", records))
    assert [(r.process, r.seq) for r in tree.wb.records()] == [(r.process, r.seq) for r in records]
    assert set(tree["events"].dataset["time_ns"].values.tolist()) == {7}


def test_process_axis_grows_and_labels_keep_their_meaning(tmp_path: Path) -> None:
    def step(process: int, seq: int, width: int) -> Record:
        clock = tuple(seq if i == process else 0 for i in range(width))
        return Record(Kind.STEP_ENDED, process=process, incarnation=0, seq=seq, time_ns=1, clock=clock)

    first = [step(p, 1, 6) for p in (3, 4, 5)]
    second = [step(p, 2, 30) for p in (5, 3, 29)]
    tree = open_tape(written(tmp_path / "run", first, second))
    clock = tree["events"].dataset["clock"].values
    assert clock.shape == (6, 30) and (clock[:3, 6:] == -1).all()
    for row, process in enumerate((3, 4, 5, 5, 3, 29)):
        assert clock[row, process] == (1 if row < 3 else 2)
    assert tree.wb.labels[:4] == ["syncer", "supervisor", "evaluator", "L0"] and tree.wb.labels[29] == "L26"
    assert tree.wb.records() == first + second


def test_learner_order_does_not_matter_for_included(tmp_path: Path) -> None:
    """values stay with their label."""

    def merged(seq: int, learners: list[int]) -> Record:
        detail = {"learners": learners, "weights": [float(m) for m in learners]}
        return Record(Kind.MERGED, 0, 0, seq, seq, round=seq, fragment=0, version=seq, detail=detail)

    records = [merged(1, [0, 1, 2]), merged(2, [2, 0, 1]), merged(3, [2])]
    tree = open_tape(written(tmp_path / "run", records))
    dense = tree.wb.merge_learner()
    assert dense["included"].values.tolist() == [[True] * 3, [True] * 3, [False, False, True]]
    assert dense["weight"].values[:2].tolist() == [[0.0, 1.0, 2.0]] * 2
    assert tree.wb.records() == records


def test_kinds_without_a_column_leave_it_missing_and_all_columns_as_long(tmp_path: Path) -> None:
    """events of a kind that fills nothing beside the common columns, in commits of their own."""
    full = run_records(rounds=2)
    bare = [Record(Kind.SELF_STOPPED, 0, 0, seq, 10**9 + seq) for seq in range(1000, 1004)]
    tree = open_tape(written(tmp_path / "run", bare[:2], full, bare[2:]))
    events = tree["events"].dataset
    assert {name: variable.sizes["event"] for name, variable in events.items()} == dict.fromkeys(
        events.data_vars, len(full) + 4
    )
    for name in ("peer", "fragment", "round", "version", "step", "setting", "cause"):
        assert events[name].values[[0, 1, -2, -1]].tolist() == [-1] * 4, name
    assert tree.wb.records() == [*bare[:2], *full, *bare[2:]]


def test_a_recorder_that_died_is_continued_by_the_next(tmp_path: Path) -> None:
    records = run_records(rounds=3)
    with JournalWriter(tmp_path / "journal", {"run_id": "r"}) as journal:
        for start in range(0, len(records), 7):
            journal.append(records[start : start + 7])
            recorder = Recorder(tmp_path)
            recorder.drain()
            recorder.release()  # as a SIGKILL would: no close
    whole = open_tape(tmp_path)
    once = open_tape(written(tmp_path / "once", records))
    assert whole.wb.records() == records
    for group in GROUPS.values():
        for variable in group.variables:
            if group.where not in ("details", "inputs"):
                np.testing.assert_array_equal(whole[group.where][variable.name], once[group.where][variable.name])


def test_a_failed_commit_changes_nothing_and_draining_again_goes_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    records = run_records()
    with JournalWriter(tmp_path / "journal", {"run_id": "r"}) as journal, Recorder(tmp_path) as recorder:
        journal.append(records[:9])
        recorder.drain()
        journal.append(records[9:])
        with monkeypatch.context() as patch:

            async def full(store: object, items: object) -> None:
                raise OSError(28, "No space left on device")

            patch.setattr(repository, "_write_items", full)
            with pytest.raises(StorageFull, match="free space"):
                recorder.drain()
        assert recorder.events == 9
        assert recorder.drain() == len(records) - 9
    assert open_tape(tmp_path).wb.records() == records


def test_a_drain_ends_although_the_journal_grows_meanwhile(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Else a recorder beside a writer that is faster than a commit never rests, and takes a whole core."""
    records = run_records()
    commit = repository.commit
    with JournalWriter(tmp_path / "journal", {"run_id": "r"}) as journal, Recorder(tmp_path) as recorder:
        journal.append(records[:5])
        later = iter(records[5:9])

        def growing(*arguments: Any) -> None:
            commit(*arguments)
            journal.append([record for record in [next(later, None)] if record is not None])

        monkeypatch.setattr(repository, "commit", growing)
        assert recorder.drain() == 5
        assert recorder.drain() == 1


def test_second_recorder_is_refused_with_the_holders_pid(tmp_path: Path) -> None:
    JournalWriter(tmp_path / "journal", {"run_id": "r"}).close()
    first = Recorder(tmp_path)
    with pytest.raises(TapeError, match=f"process {os.getpid()};"):
        Recorder(tmp_path)
    first.release()
    Recorder(tmp_path).release()


def test_a_clock_that_is_set_forward_takes_no_commit_from_readers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recorder_module, "COMPACT_COMMITS", 1)
    records = run_records()
    today = repository.now
    with JournalWriter(tmp_path / "journal", {"run_id": "r"}) as journal, Recorder(tmp_path) as recorder:

        def commits(more: list[Record]) -> int:
            journal.append(more)
            recorder.drain()
            return len(list(recorder.repository.ancestry(branch=repository.BRANCH)))

        before = commits(records[:10])
        monkeypatch.setattr(repository, "now", lambda: today() + timedelta(days=1))
        assert commits(records[10:20]) == before + 1
        assert commits(records[20:30]) == before + 2
        monkeypatch.setattr(recorder_module, "KEEP_S", 0.0)
        assert commits(records[30:40]) < before + 2, "what is old by the recorder's own clock goes"


def test_rebuilding_from_the_journal(tmp_path: Path) -> None:
    records = run_records()
    folder = written(tmp_path / "run", records)
    for path in (folder / "tape").rglob("*"):
        if path.is_file():
            path.write_bytes(b"")
    with pytest.raises(TapeError):
        open_tape(folder)
    assert rebuild_tape(folder) == len(records)
    assert open_tape(folder).wb.records() == records
    assert (folder / "tape.damaged-1").exists()


def test_fates_without_a_merge(tmp_path: Path) -> None:
    def arrived(seq: int, round_: int) -> Record:
        return Record(Kind.FRAGMENT_ARRIVED, 0, 0, seq, seq, peer=3, round=round_, fragment=0, step=1)

    records = [arrived(i + 1, i) for i in range(4)]
    for seq, (kind, round_) in enumerate(
        ((Kind.ROUND_SKIPPED, 0), (Kind.ROUND_ABORTED, 1), (Kind.ROUND_RESTARTED, 2)), start=5
    ):
        records.append(Record(kind, 0, 0, seq, seq, round=round_, fragment=0, reason="nonfinite"))
    tree = open_tape(written(tmp_path / "run", records))
    assert [FATES[f] for f in tree["contributions"].dataset["fate"].values] == [
        "skipped",
        "aborted",
        "forgotten",
        "open",
    ]
    assert tree.wb.reasons(tree["contributions"].dataset)[0] == "nonfinite"


def test_drains_come_every_ten_seconds_and_cost_a_hundredth_of_the_machine() -> None:
    cores = os.cpu_count() or 1
    assert recorder_module.drain_interval_s() == 10.0
    assert recorder_module.drain_interval_s(cost_s=0.5 * cores) == pytest.approx(50.0)


def test_a_closed_tape_is_described_alike_however_often_it_was_drained(tmp_path: Path) -> None:
    """Words that come late are named in every table, also where no row followed them."""
    records = run_records(rounds=3)
    once = open_tape(written(tmp_path / "once", records))
    often = open_tape(written(tmp_path / "often", *([record] for record in records)))
    for group in once.subtree:
        for name, variable in group.dataset.variables.items():
            assert often[group.path].dataset[name].attrs == variable.attrs, f"{group.path}/{name}"
