"""A what-if from stored machine states is the what-if from the whole tape, and stands alone."""

import gc
import shutil
from unittest import mock

import msgspec
import pytest
import xarray as xr

import workbench as wb
from tests.replay.runs import SECOND, config_of, live, tape_of
from workbench.config import from_toml
from workbench.faults.kinds import Fault
from workbench.replay.machines import rerun_machines
from workbench.replay.what_if import routes
from workbench.replay.what_if.parent import read_parent
from workbench.replay.what_if.timing.measuring import measure_run
from workbench.tape.checkpoints import machine_states
from workbench.tape.recorder import Recorder, rebuild_tape
from workbench.tape.run_folder import RunFolder
from workbench.virtual.resume import resume_virtual

FAULTS = [
    Fault("kill", SECOND // 2, learner=1, for_ns=SECOND // 2),
    Fault("kill_syncer", 4 * SECOND, for_ns=SECOND // 4),
    Fault("slow", 3 * SECOND, learner=2, for_ns=7 * SECOND, factor=2.0),
    Fault("kill", 9 * SECOND, learner=0, for_ns=SECOND // 2),
    Fault("flip", 19 * SECOND // 2, learner=1),
    Fault("kill_syncer", 10 * SECOND, for_ns=SECOND // 4),
]
LIVE_CHANGES = [(0.7, {"inner.learning_rate": 0.003}), (9.2, {"grace": "none"})]


@pytest.fixture(scope="module", autouse=True)
def short_lead():
    with mock.patch.multiple(machine_states, LEAD_MERGES=12, LEAD_SYNC_INTERVALS=3):
        yield


@pytest.fixture(scope="module")
def eventful(corpus_path, tmp_path_factory):
    """Faults, live changes and a rollback before the stored states, and more of them after the last checkpoint."""
    folder = tmp_path_factory.mktemp("eventful")
    config = config_of(corpus_path, rounds=80, eval_every=6, max_staleness=2, codec="topk", checkpoints_kept=0)
    config = config.set(checkpoint_every=10)
    checkpoints = folder / "files" / "snapshots"
    tape_of(live(config, FAULTS, LIVE_CHANGES, checkpoints, losses=[(2.8, 0.2, True)]), folder / "run")
    checkpoints.rename(folder / "run" / "snapshots")
    return folder / "run"


def test_the_answer_is_that_from_the_whole_tape(eventful, tmp_path, monkeypatch):
    question = {"quorum": 2, "from_round": 72, "seeds": 2}
    whole = measure_run(read_parent(eventful))
    monkeypatch.setattr(routes, "measure_run", lambda parent: whole)  # else they draw from other durations
    branch = wb.what_if(eventful, out=tmp_path / "branch", **question)
    monkeypatch.setattr(machine_states, "LEAD_MERGES", 1000)
    reference = wb.what_if(eventful, out=tmp_path / "whole", **question)
    assert branch.start == reference.start and branch.start.merges >= 40
    assert (branch.children, branch.branch, branch.differing) == (reference.children, reference.branch, 0)
    assert branch.tape.attrs["parent"] == reference.tape.attrs["parent"]
    assert branch.tape.wb.records() == reference.tape.wb.records()
    assert rerun_machines(branch.tape).equal


def test_a_branch_links_its_past_and_outlives_its_parent(eventful, tmp_path):
    parent = shutil.copytree(eventful, tmp_path / "parent")
    files = {path: path.read_bytes() for path in (parent / "tape").rglob("*") if path.is_file()}
    with mock.patch.object(Recorder, "_create_tape_folder", side_effect=AssertionError("the tape is built anew")):
        branch = wb.what_if(parent, without="kill:0", out=tmp_path / "branch")
    assert files == {path: path.read_bytes() for path in (parent / "tape").rglob("*") if path.is_file()}
    shutil.rmtree(parent)

    rebuilt = shutil.copytree(branch.path, tmp_path / "rebuilt")
    rebuild_tape(rebuilt)
    linked = wb.open_tape(branch.path)
    expected = wb.open_tape(rebuilt)
    assert linked.attrs["journal_head"] == expected.attrs["journal_head"]
    assert linked.wb.records() == expected.wb.records()
    for name in expected.children:  # the codes of words differ, since a branch keeps its parent's vocabulary
        tables = (
            tape[name].to_dataset().drop_vars(["reason", "codec"], errors="ignore") for tape in (linked, expected)
        )
        xr.testing.assert_equal(*tables)
    with pytest.raises(wb.ConfigError):  # its checkpoint is from before the change
        resume_virtual(branch.path)
    assert wb.replay(linked).verify().bit_exact
    assert wb.what_if(branch.path, without="grace", out=tmp_path / "twig").start == branch.start


def test_the_tail_yields_the_durations_that_the_whole_tape_has_for_it(eventful):
    tail = read_parent(eventful, after_merges=36)
    assert tail.omitted_events > len(tail.records) / 2
    part = measure_run(tail).by_epoch[-1]
    whole = measure_run(read_parent(eventful)).by_epoch[-1]
    for kind in ("step", "up", "down", "update", "merge", "start"):
        assert part.tables[kind] and part.tables[kind].items() <= whole.tables[kind].items(), kind


def test_computing_machine_states_leaves_none_to_the_garbage_collector(eventful, tmp_path):
    def count_states():
        return sum(type(value) is machine_states.MachineStates for value in gc.get_objects())

    folder = RunFolder(shutil.copytree(eventful, tmp_path / "run", ignore=shutil.ignore_patterns("machines")))
    config = from_toml(folder.config.read_text())
    gc.disable()
    try:
        count_before = count_states()
        merges = machine_states.states_after(folder, config, 48).place.merges
        count_after = count_states()
    finally:
        gc.enable()
    assert merges == 48
    assert count_after == count_before


def test_states_are_the_same_however_they_were_reached_and_bad_files_are_replaced(eventful, tmp_path):
    folder = RunFolder(shutil.copytree(eventful, tmp_path / "run", ignore=shutil.ignore_patterns("machines")))
    config = from_toml(folder.config.read_text())
    direct = msgspec.msgpack.encode(machine_states.states_after(folder, config, 48))
    path = folder.machines / "48"
    for merges in range(3, 48, 3):
        assert machine_states.states_after(folder, config, merges).place.merges == merges
    for content in (b"", path.read_bytes()[:-1], (folder.machines / "45").read_bytes()):
        path.write_bytes(content)
        assert machine_states.read_states(folder, 48) is None
        machine_states.states_after(folder, config, 48)
        assert msgspec.msgpack.encode(machine_states.read_states(folder, 48)) == direct


def test_a_run_stores_the_states_of_the_checkpoints_that_it_keeps(corpus_path, tmp_path):
    config = config_of(corpus_path, rounds=52).set({"machine.checkpoint_budget_gb": 0.0})
    run = wb.train_virtual(config, tmp_path / "run", checkpoint_every=24, checkpoints_kept=1)
    assert [path.name for path in RunFolder(run.path).machines.iterdir()] == ["36"]


def test_a_return_to_a_checkpoint_before_the_states_reads_the_whole_tape(eventful):
    assert read_parent(eventful, after_merges=12).origin is None
