"""Compressed updates with real gradients: bytes, faults, resumes, replays and what-ifs."""

import shutil
import tomllib

import numpy as np
import pytest

import workbench as wb
from tests.replay import checkpointed
from tests.replay.runs import FAULTS, SECOND, config_of, live, replayed
from tests.replay.test_from_checkpoint import check_every_checkpoint
from tests.replay.traffic import count_traffic
from tests.replay.what_if.conftest import train_parent
from workbench.algorithms.digest import digest
from workbench.analysis.tables import tables_of
from workbench.config import flatten, from_toml, to_toml
from workbench.config.idle_settings import idle_notes
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind
from workbench.replay.machines import rerun_machines
from workbench.tape.checkpoints.resume_point import resumable, slots_are_whole
from workbench.training.learner.folds import FoldApplier
from workbench.virtual.jax_backend import JaxBackend

INT4 = {"codec": "int4", "update_codec": "int4"}


def of_kind(records, kind):
    return [record for record in records if record.kind == kind]


@pytest.fixture
def folded(monkeypatch):
    """Fragment, version and digest of what learners fold; every difference must really be decoded, and succeed."""
    folds = []
    fold = FoldApplier.fold
    decode_update = JaxBackend.decode_update

    def noted_fold(applier, p, theta, version, *arguments, **keywords):
        fold(applier, p, theta, version, *arguments, **keywords)
        folds.append((p, version, digest(applier._bases.get(p)[0])))

    def checked_decode(backend, learner, message):
        assert backend.payloads[message.handle].dtype == np.uint8
        assert decode_update(backend, learner, message)
        return True

    monkeypatch.setattr(FoldApplier, "fold", noted_fold)
    monkeypatch.setattr(JaxBackend, "decode_update", checked_decode)
    return folds


def test_every_base_has_the_syncers_bits_under_all_faults_and_the_run_replays(corpus_path, tmp_path, folded):
    lossy = Fault("loss", SECOND, learner=2, for_ns=2 * SECOND, share=0.3)
    deaf = Fault("cut_down", 5 * SECOND, learner=2, for_ns=SECOND)
    config = config_of(corpus_path, quorum=2, rounds=64, **INT4)
    run = live(config, [*FAULTS, lossy, deaf], checkpoints=tmp_path, wanted=[0.7], losses=[(7.0, 0.2, True)])
    merged = {(r.fragment, r.version, r.digest) for r in of_kind(run.records, Kind.MERGED)}
    assert len(folded) > 100 and {fold for fold in folded if fold[1]} <= merged
    sent = of_kind(run.records, Kind.UPDATE_SENT)
    assert max(r.version - r.base_version for r in sent if r.detail) > 1
    assert any(r.version and not r.detail for r in sent) and any(r.epoch and r.detail for r in sent)
    report = replayed(run)
    assert report.bit_exact and report.final_digest == run.digest, report.first_difference


def test_a_run_that_returns_to_a_checkpoint_has_the_remainder_and_ends_with_the_same_bits(corpus_path, tmp_path):
    config = config_of(corpus_path, rounds=16, lead=0, quorum=3, overlap=1, update_codec="one_bit")
    assert live(config, checkpoints=tmp_path, wanted=[0.95], losses=[(1.3, 0.2, True)]).digest == live(config).digest


@pytest.fixture(scope="module")
def late_run(corpus_path, tmp_path_factory):
    """Run with checkpoints, a kill and late merges."""
    settings = checkpointed.LATE | {"update_codec": "int4"}
    return checkpointed.train(corpus_path, tmp_path_factory.mktemp("late") / "run", settings)


def test_late_merges_replay_from_every_checkpoint(late_run):
    tape = wb.open_tape(late_run)
    assert any("pulled_for" in r.detail for r in of_kind(tape.wb.records(), Kind.MERGED))
    assert check_every_checkpoint(late_run) == [1, 2, 3]
    assert rerun_machines(tape).equal


def test_the_tape_counts_the_bytes_of_its_records(late_run):
    tape = wb.open_tape(late_run)
    traffic = count_traffic(list(tape.wb.records()), tables_of(tape).sizes)
    assert tape.wb.payload_bytes() == traffic
    assert wb.open_runs([late_run])["bytes_down"].item() == traffic.down


def test_a_restarted_syncer_reads_the_remainders_from_the_runs_folder(corpus_path, tmp_path):
    config = config_of(corpus_path, rounds=16, **INT4)
    run = wb.train_virtual(config, tmp_path / "run", [{"kind": "kill_syncer", "at_merge": 6, "down_s": 0.2}])
    assert run.merges == 16 and wb.replay(run.path).verify().bit_exact


def test_a_damaged_remainder_sends_a_resume_back_to_a_checkpoint(late_run, tmp_path):
    run = shutil.copytree(late_run, tmp_path / "run")
    assert slots_are_whole(resumable(run))
    for path in (run / "memory").glob("0-*"):
        path.write_bytes(path.read_bytes()[:-1])
    assert not slots_are_whole(resumable(run))


def test_another_error_of_a_contributions_codec_keeps_the_schedule(corpus_path, tmp_path):
    parent = train_parent(corpus_path, tmp_path / "parent", rounds=12, **INT4)
    answer = wb.what_if(parent.tape, outer_learning_rate=0.3, out=tmp_path / "child")
    runs = (parent.run.records, answer.tape.wb.records(), live(parent.run.config.set(outer_learning_rate=0.3)).records)
    recorded, answered, trained = ([(r.digest, r.value) for r in of_kind(run, Kind.FRAGMENT_CAPTURED)] for run in runs)
    assert answer.kind == "arithmetic"
    assert answered == trained != recorded
    assert rerun_machines(answer.tape).equal


def test_a_sweep_is_told_that_a_codecs_own_feedback_has_no_effect_on_updates():
    values = flatten(wb.RunConfig(codec="int4", update_codec="int4"))
    assert len(idle_notes(values, ["update_codec.feedback"], "virtual")) == 1
    assert idle_notes(values, ["update_codec", "update_codec.block", "codec.feedback"], "virtual") == []


def test_the_default_is_not_stored_so_that_run_ids_and_cache_keys_stay():
    assert "update_codec" not in tomllib.loads(to_toml(wb.RunConfig()))
    config = wb.RunConfig().set({"update_codec": "int4", "update_codec.block": 32})
    assert from_toml(to_toml(config)) == config
