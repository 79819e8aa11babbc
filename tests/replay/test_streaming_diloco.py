"""Streaming DiLoCo sends the copy of a round's step: in a run, a resume, a replay and a what-if."""

from pathlib import Path

import pytest

from tests.replay.runs import FAULTS, config_of, live, replayed
from workbench.config import RunConfig
from workbench.protocol.records import Kind
from workbench.replay.machines import Rerun
from workbench.training.checkpoints.checkpoint_files import read_manifest

UNEVEN = {"virtual.jitter": 0.3, "virtual.slow": (1.0, 1.0, 1.7)}


@pytest.fixture(scope="module")
def streaming(corpus_path: Path) -> RunConfig:
    """Its codec has a state, and its weights count tokens, so that both must be those of the copy too."""
    return config_of(corpus_path, rounds=32).set(method="streaming_diloco", codec="topk", weights="tokens")


@pytest.fixture(scope="module")
def digest_in_lock_step(streaming: RunConfig) -> int:
    return live(streaming.set({"virtual.step_model": "fixed"})).digest


def has_older_copy(checkpoints: Path, number: int) -> bool:
    """Return whether a learner's part holds a copy from an earlier step that no PULL has asked for yet."""
    return any(
        copy["step"] < facts["n"] and not facts["captures"].get(p)
        for facts in (part["facts"] for part in read_manifest(checkpoints, number)["learners"].values())
        for p, copy in facts.get("due", {}).items()
    )


def test_the_weights_do_not_depend_on_timing(streaming, digest_in_lock_step):
    run = live(streaming.set(UNEVEN))
    merges = [record for record in run.records if record.kind == Kind.MERGED]
    assert all(merge.detail["steps_captured"] == [merge.round] * 3 for merge in merges)
    assert run.digest == digest_in_lock_step
    report = replayed(run)
    assert report.bit_exact, report.first_difference


def test_with_the_newest_copy_they_do(streaming, digest_in_lock_step):
    assert live(streaming.set(UNEVEN, capture_at="pull")).digest != digest_in_lock_step


def test_a_checkpoint_keeps_the_copies_that_wait_for_their_pull(streaming, digest_in_lock_step, tmp_path):
    run = live(streaming.set(UNEVEN), checkpoints=tmp_path, wanted=[1.5], losses=[(2.6, 0.2, True)])
    assert has_older_copy(tmp_path, 1)
    assert run.digest == digest_in_lock_step
    assert replayed(run).bit_exact
    assert Rerun(run.config, run.records).run(run.inputs).equal


def test_a_run_with_every_kind_of_fault_replays(streaming):
    faults = [fault for fault in FAULTS if not fault.persistent]  # its quorum needs every learner
    run = live(streaming.set(UNEVEN), faults)
    report = replayed(run)
    assert report.bit_exact, report.first_difference
    assert Rerun(run.config, run.records).run(run.inputs).equal
