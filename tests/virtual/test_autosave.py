"""Autosave by wall time: it changes nothing in a run, and a resume, a replay and a what-if all get the same from it."""

import errno
import itertools
import json
import shutil
from unittest.mock import Mock

import pytest

import workbench as wb
from tests.replay.runs import config_of
from workbench.protocol.records import Kind, adopts_autosave, learner_of
from workbench.replay.machines import rerun_machines
from workbench.tape import read_journal
from workbench.virtual import autosave, autosave_files
from workbench.virtual.resume import resume_virtual
from workbench.virtual.train import train_virtual

EVENTS_BETWEEN = 150
LOST_AT_MERGE = 24
KILL_ALL = [{"kind": "kill", "learner": learner, "at_s": 2.0, "down_s": 0.2} for learner in range(3)]


class Lost(Exception):
    """The process is gone at this point."""


def lose(progress):
    if progress.merges >= LOST_AT_MERGE:
        raise Lost


@pytest.fixture(scope="module")
def config(tmp_path_factory):
    corpus = tmp_path_factory.mktemp("text") / "counting.bin"
    corpus.write_bytes(b"".join(b"%d " % number for number in range(60_000)))
    config = config_of(corpus, rounds=44, recovery="peer", update_codec="bf16")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(autosave, "monotonic", itertools.count().__next__)  # a second for each event
        yield config.set({"machine.autosave_s": EVENTS_BETWEEN})


@pytest.fixture(scope="module")
def lost(config, tmp_path_factory):
    run = tmp_path_factory.mktemp("lost") / "run"
    with pytest.raises(Lost):
        train_virtual(config, run, progress=lose)
    return run


@pytest.fixture(scope="module")
def resumed(lost, tmp_path_factory):
    return resume_virtual(shutil.copytree(lost, tmp_path_factory.mktemp("resumed") / "run"))


def records_of(run):
    return read_journal(run / "journal").records


def adopted(records):
    return {learner_of(r.process): r for r in records if adopts_autosave(r)}


def merges(records):
    return [r for r in records if r.kind == Kind.MERGED]


def test_a_run_has_the_same_records_with_autosaves_even_if_one_fails(config, tmp_path, monkeypatch):
    outcomes = itertools.chain([OSError(errno.ENOSPC, "No space left on device")], itertools.repeat(None))
    write = Mock(side_effect=outcomes)
    monkeypatch.setattr(autosave_files, "write_checkpoint", write)
    config = config.set({"virtual.packet_loss": 0.01, "virtual.delay_jitter": 0.3, "rounds": 24})
    without = train_virtual(config.set({"machine.autosave_s": 0}), tmp_path / "without", KILL_ALL)
    assert write.call_count == 0
    saving = train_virtual(config, tmp_path / "with", KILL_ALL)
    assert write.call_count > 4
    assert records_of(saving.path) == records_of(without.path)
    assert not (saving.path / "autosave").exists()


def test_a_resume_keeps_every_merge_takes_the_opt_states_and_replays(lost, resumed):
    before = records_of(lost)
    after = records_of(resumed.path)
    assert after[: len(before)] == before
    assert sorted(adopted(after)) == [0, 1, 2]
    assert all(LOST_AT_MERGE / 2 < r.version <= r.step for r in adopted(after).values())
    assert wb.replay(resumed.tape).verify().bit_exact
    assert rerun_machines(resumed.tape).equal


def test_a_what_if_recomputes_the_autosave(resumed, tmp_path):
    answer = wb.what_if(resumed.tape, {"inner.learning_rate": 5e-3}, out=tmp_path / "answer").tape
    assert adopted(answer.wb.records())[0].digest != adopted(records_of(resumed.path))[0].digest
    assert wb.replay(answer).verify().bit_exact


def test_a_simulated_what_if_has_the_autosave_too(resumed, tmp_path):
    stall = {"kind": "stall", "learner": 1, "at_s": 1.0, "for_s": 0.05}
    answer = wb.what_if(resumed.tape, added=[stall], out=tmp_path / "answer").tape
    assert sorted(adopted(answer.wb.records())) == [0, 1, 2]
    assert wb.replay(answer).verify().bit_exact


def test_after_a_power_cut_the_run_goes_back_to_what_is_intact_of_the_autosave(lost, tmp_path):
    run = shutil.copytree(lost, tmp_path / "run")
    (run / "slots").write_bytes(b"")
    shutil.rmtree(run / "memory")
    shutil.rmtree(next(run.glob("autosave/L1/*/L1")))
    trained = resume_virtual(run)
    records = records_of(run)
    assert merges(records)[: LOST_AT_MERGE // 2] == merges(records_of(lost))[: LOST_AT_MERGE // 2]
    assert sorted(adopted(records)) == [0, 2]
    assert (run / "journal.ahead-1").read_bytes() == (lost / "journal").read_bytes()
    assert wb.replay(trained.tape).verify().bit_exact


def test_a_part_whose_manifest_names_another_step_is_not_taken(lost, tmp_path):
    run = shutil.copytree(lost, tmp_path / "run")
    path = next(run.glob("autosave/L0/*/manifest.json"))
    manifest = json.loads(path.read_text())
    path.write_text(json.dumps(manifest | {"step": manifest["step"] ^ 1}))
    resume_virtual(run)
    assert sorted(adopted(records_of(run))) == [1, 2]
