"""A tape that is read in tiny slices gives what it gives when it is read whole."""

import shutil
import tarfile
from pathlib import Path

import numpy as np
import pytest
import xarray as xr

from tests.analysis.runs import CONFIG, FAULTS, simulated
from tests.analysis.tapes import taped
from tests.importers.dialects import EVENTS_MAP, events, write
from tests.tape.slice_results import results
from workbench.analysis.tables import tables_of
from workbench.importers.api import import_logs
from workbench.importers.field_map import map_of
from workbench.protocol.records import SYNCER, Kind, Record
from workbench.protocol.syncer.state import RoundState
from workbench.tape import JournalWriter, Recorder, open_tape
from workbench.tape.slices import columns, stored_extents
from workbench.tape.slices import events as sliced_events
from workbench.tape.slices.extents import EXTENTS, Extent
from workbench.tape.slices.tape import sliced
from workbench.virtual.fuzz import fuzzer
from workbench.virtual.fuzz.random_schedules import draw_schedule
from workbench.virtual.world import World

ROOT = Path(__file__).parents[2]
SLICE_ROWS = 97
SAMPLES = 9
ROLLED_BACK_SEED = 15
"""Random schedule in which a resume returns to a checkpoint."""


def use_tiny_slices(monkeypatch: pytest.MonkeyPatch, rows: int = SLICE_ROWS) -> None:
    monkeypatch.setattr(columns, "rows_per_slice", lambda chunk_rows: rows)
    monkeypatch.setattr(sliced_events, "RARE_SHARE", 32)


def rolled_back_run(folder: Path) -> xr.DataTree:
    schedule = draw_schedule(ROLLED_BACK_SEED)
    world, _ = fuzzer.build_world(schedule)
    world.run(until_ns=120 * 10**9, until=lambda world: len(world.records) > 5000)
    tape = taped(folder, world.records, schedule.run_config(), manifest={})
    assert tape["merges"]["epoch"].values.any()
    return tape


def run_named(name: str, folder: Path) -> Path:
    if name == "demo":
        return Path(shutil.copytree(ROOT / "data" / "demo-tape", folder / "run"))
    if name == "imported":
        return import_logs([write(folder / "log.jsonl", events())], map_of(EVENTS_MAP), folder / "run").path
    if name == "rolled back":
        rolled_back_run(folder / "run")
        return folder / "run"
    with tarfile.open(ROOT / "tests" / "released" / "b06c32c" / "runs.tar.xz") as archive:
        archive.extractall(folder, [member for member in archive if member.name.startswith(f"{name}/")], filter="data")
    return folder / name


@pytest.mark.parametrize("name", ["demo", "imported"])
def test_slices_give_the_results_of_the_whole(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = run_named(name, tmp_path)
    whole = results(path, SAMPLES)
    use_tiny_slices(monkeypatch, 7 if name == "imported" else SLICE_ROWS)
    assert sliced(open_tape(path)).events.slices > 1
    np.testing.assert_equal(results(path, SAMPLES), whole)


def test_a_column_is_indexed_like_an_array() -> None:
    values = np.arange(100).reshape(50, 2)
    column = columns.SlicedColumn(xr.Variable(("row", "axis"), values), 7, rare_rows=lambda number: np.array([0]))
    for rows in (0, 7, -1, slice(5, 30), slice(0), np.array([49, 0, 7, -2, 7]), np.array([[1, 20], [14, 3]])):
        np.testing.assert_array_equal(column[rows], values[rows])
    for rows in (50, np.array([-51]), np.ones(50, bool)):
        with pytest.raises(IndexError):
            column[rows]


def test_a_column_that_was_read_whole_has_no_second_copy_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    use_tiny_slices(monkeypatch, 7)
    tables = tables_of(open_tape(ROOT / "data" / "demo-tape"))
    column = tables.sliced["contributions"]["merge"]
    stored_slice = column.part(1)
    whole = tables["contributions"]["merge"]
    assert np.shares_memory(column.part(1), whole)
    np.testing.assert_array_equal(column.part(1), stored_slice)
    np.testing.assert_array_equal(column[np.array([20, 3, -1])], whole[[20, 3, -1]])


class MachineVersions:
    """Observer that notes the versions of the syncer, and the bases of learners whose records are all journaled."""

    def __init__(self) -> None:
        self.by_event: dict[int, tuple[tuple[int, ...], dict[int, tuple[int, ...]]]] = {}

    def on_input(self, *_) -> None: ...

    def on_action(self, *_) -> None: ...

    def after_event(self, world: World) -> None:
        syncer = world.syncer.machine.state
        if not (world.syncer.alive and world.syncer.started):
            return
        if any(round_.state == RoundState.COMMITTING for round_ in syncer.rounds.values()):
            return
        states = {m: process.machine.state for m, process in world.learners.items() if process.alive}
        bases = {
            m: tuple(state.base)
            for m, state in states.items()
            if state.has_state and state.adopting is None and m in syncer.members
            if syncer.members[m].known_seq == state.seq
        }
        self.by_event[len(world.records) - 1] = tuple(syncer.versions), bases


def assert_versions_are_those_of_the_machines(seed: int, folder: Path) -> int:
    """Return the number of learners that were compared shortly after a return to a checkpoint."""
    schedule = draw_schedule(seed)
    machines = MachineVersions()
    world, _ = fuzzer.build_world(schedule)
    world.observer = machines
    world.run(until_ns=120 * 10**9, until=lambda world: len(world.records) > 5000)
    tape = taped(folder, world.records, schedule.run_config(), manifest={})
    compared = 0
    returns = [event for event, record in enumerate(world.records) if record.detail.get("cut")]
    events = [event for event in machines.by_event if any(0 <= event - start < 300 for start in returns)]
    for event, behind in zip(events, tape.wb.behind(np.array(events, int))["behind"].values, strict=True):
        versions, bases = machines.by_event[event]
        moment = tape.wb.at(event)
        assert moment.versions == versions
        assert tape.wb.behind(np.array([event]))["behind"].values[0].tolist() == behind.tolist()
        for m, base in bases.items():
            assert moment.learners[m].base == base
            assert behind[m] == pytest.approx(np.mean(versions) - np.mean(base))
        compared += len(bases)
    assert tape.wb.behind()["behind"].values.min(initial=0) >= 0
    return compared


def test_versions_behind_are_those_of_the_machines_after_a_return_to_a_checkpoint(tmp_path: Path) -> None:
    assert assert_versions_are_those_of_the_machines(ROLLED_BACK_SEED, tmp_path / "run") > 20


@pytest.fixture
def closed_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    use_tiny_slices(monkeypatch)
    taped(tmp_path / "run", simulated(FAULTS), CONFIG)
    Recorder(tmp_path / "run").close()
    return tmp_path / "run"


def test_a_closed_tape_stores_the_extents_that_a_reader_would_compute(closed_run: Path) -> None:
    tape = open_tape(closed_run)
    assert stored_extents.ATTRIBUTE not in tape.attrs
    attribute = tape.encoding[stored_extents.ATTRIBUTE]
    for name, spec in EXTENTS.items():
        table = sliced(tape)[spec.table]
        stored = stored_extents.decode_extent(attribute, name, table)
        np.testing.assert_array_equal(stored, Extent(table, spec).measured())


def test_extents_that_are_damaged_or_foreign_are_not_used(closed_run: Path) -> None:
    tape = open_tape(closed_run)
    attribute = tape.encoding[stored_extents.ATTRIBUTE]
    table = sliced(tape).events
    entry = attribute["kinds"]
    flipped = entry["values"][:40] + ("A" if entry["values"][40] != "A" else "B") + entry["values"][41:]
    for change in ({"format": 2}, {"kinds": entry | {"rows": 1}}, {"kinds": entry | {"values": flipped}}, {"kinds": 1}):
        assert stored_extents.decode_extent(attribute | change, "kinds", table) is None


def test_extents_that_were_stored_before_a_kind_was_added_serve_it(closed_run: Path) -> None:
    events = sliced(open_tape(closed_run)).events
    measured = events.extents["kinds"].measured()
    known = np.flatnonzero(measured[0].any(0)).max() + 1
    assert known < measured.shape[2]
    np.testing.assert_array_equal(Extent(events, EXTENTS["kinds"], measured[:, :, :known]).measured(), measured)


def test_a_tape_that_grows_after_it_was_closed_drops_its_extents(closed_run: Path) -> None:
    before = open_tape(closed_run)
    last = next(record for record in reversed(before.wb.records()) if record.process == SYNCER)
    with JournalWriter(closed_run / "journal") as journal:
        journal.append([Record(Kind.SELF_STOPPED, SYNCER, last.incarnation, last.seq + 1, last.time_ns, value=1.0)])
    tape = open_tape(closed_run)
    assert stored_extents.ATTRIBUTE not in tape.encoding
    assert sliced(tape).events.of_kind(Kind.SELF_STOPPED)[-1] == before["events"].sizes["event"]


def test_why_reads_few_slices_of_a_closed_tape(closed_run: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tape = open_tape(closed_run)
    numbers = set()
    read = columns.SlicedColumn._read
    monkeypatch.setattr(columns.SlicedColumn, "_read", lambda column, n: (numbers.add(n), read(column, n))[1])
    assert tape.wb.why(-3).taken
    assert len(numbers) < sliced(tape).events.slices / 2


def test_the_first_event_of_a_range_is_that_of_a_plain_search(closed_run):
    tape = open_tape(closed_run)
    kinds = tape["events"]["kind"].values
    for start in range(0, 3 * SLICE_ROWS, 7):
        for stop in range(start, start + 2 * SLICE_ROWS):
            expected = next((event for event in range(start, stop) if kinds[event] == Kind.MERGED), -1)
            assert sliced(tape).events.first(Kind.MERGED, start, stop) == expected
