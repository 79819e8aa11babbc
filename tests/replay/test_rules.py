"""Small runs of every rule, under faults, replay bit for bit."""

from pathlib import Path
from typing import Any

import pytest

from tests.replay.runs import FAULTS, Changes, config_of, live, replayed
from workbench.protocol.records import Kind
from workbench.replay.machines import Rerun

RULES: dict[str, dict[str, Any]] = {
    "rda_sgd_bf16": {"outer": "sgd", "codec": "bf16", "eligibility": "paced"},
    # everybody is needed, so nobody may be quarantined
    "blend_lock_step": {
        "fold": "blend",
        "lead": 0,
        "quorum": 3,
        "eligibility": "step",
        "grace": "all",
        "quarantine_after": 0,
    },
    "delay_corrected": {"fold": "delay_corrected", "grace": "fixed", "grace_s": 0.05},
}


@pytest.mark.parametrize("name", RULES)
def test_replay_is_bit_exact_under_faults(name: str, corpus_path: Path) -> None:
    run = live(config_of(corpus_path, seed=len(name), **RULES[name]), FAULTS)
    kinds = {Kind(r.kind) for r in run.records}
    assert kinds >= {Kind.FAULT_APPLIED, Kind.PROCESS_ENDED, Kind.MERGED}
    assert [r.reason for r in run.records if r.kind == Kind.SYNCER_STARTED] == ["new", "restart"]
    for order in ("journal", 1):
        report = replayed(run, order)
        assert report.bit_exact, report.first_difference
        assert report.final_digest == run.digest
        assert report.steps == sum(r.kind == Kind.STEP_ENDED for r in run.records)
        assert report.captures == sum(r.kind == Kind.FRAGMENT_CAPTURED for r in run.records)
    again = Rerun(run.config, run.records).run(run.inputs)
    assert again.equal, again.first_difference
    assert again.lives == 2


def test_live_settings_replay_also_for_a_process_that_starts_after_the_change(corpus_path: Path) -> None:
    changes: Changes = [
        (0.7, {"inner.learning_rate": 5e-3, "fold": "delay_corrected"}),
        (0.9, {"outer": "sgd"}),
        (1.2, {"outer": "nesterov", "merge": "mean", "weights": "tokens"}),
    ]
    run = live(config_of(corpus_path, rounds=30), FAULTS, changes)
    applied = [r for r in run.records if r.kind == Kind.SETTING_APPLIED and r.process == 4]
    incarnations = [r.incarnation for r in run.records if r.kind == Kind.STATE_ADOPTED and r.process == 4]
    assert any(r.incarnation == incarnations[-1] for r in applied), (
        "the restarted learner began with the old learning rate"
    )
    merges = [r for r in run.records if r.kind == Kind.MERGED]
    assert any(r.detail["fresh_outer"] and r.detail["outer"] == "nesterov" for r in merges)
    for order in ("journal", 3):
        assert replayed(run, order).verify().final_digest == run.digest
