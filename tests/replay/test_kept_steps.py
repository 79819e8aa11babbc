"""A custom fold counts the steps that it keeps, as the built-in one does."""

import numpy as np
import pytest

import workbench as wb
from tests.replay.runs import config_of
from workbench.algorithms.kept_steps import find_kept_steps
from workbench.algorithms.part_loading import load_parts
from workbench.analysis.metrics.lost_work import lost_work
from workbench.analysis.tables import tables_of
from workbench.config import RunConfig
from workbench.datasets import open_text
from workbench.protocol.learner.folding import choose_fold_rule, count_kept_work
from workbench.protocol.records import KEPT_ALPHA, Kind
from workbench.protocol.settings import learner_settings_of
from workbench.training.learner_arithmetic import LearnerArithmetic
from workbench.training.program import TrainingProgram


def by_hand(local, update, ctx, *, share=1.0):
    return update + share * (local - ctx.reference)


def only_after_merges(local, update, ctx):
    return update if ctx.sent is None else update + local - ctx.sent


def by_name(local, update, ctx):
    return update + ctx.unflatten(local)["embedding"].mean()


def declared(local, update, ctx, *, keeps_steps=True):
    return by_name(local, update, ctx)


def blend(local, update):
    return 0.9 * local + 0.1 * update


@pytest.mark.parametrize(
    ("settings", "kept", "warnings"),
    [
        ({"fold": by_hand}, (True, True), 0),
        ({"fold": by_hand, "fold.share": 0.5}, (False, False), 0),
        ({"fold": only_after_merges}, (True, False), 1),
        ({"fold": declared}, (True, True), 0),
        ({"fold": blend}, (False, False), 0),
    ],
)
def test_what_a_fold_keeps_is_declared_or_found(settings, kept, warnings, caplog):
    value = RunConfig().set(settings).fold
    load_parts({"fold": value})
    assert find_kept_steps(value)[:2] == kept
    assert len(caplog.records) == warnings


def test_a_fold_that_no_trial_can_judge_is_refused():
    value = RunConfig().set(fold=by_name).fold
    with pytest.raises(wb.ConfigError, match="keeps_steps") as refusal:
        load_parts({"fold": value})
    assert refusal.value.key == "fold"
    assert find_kept_steps(value)[:2] == (False, False), "as in a stored run"


def test_no_outer_step_is_applied_twice(corpus_path):
    config = config_of(corpus_path, fragments=2).set(fold=by_hand)
    program = TrainingProgram(config, open_text(config.data))
    learner = LearnerArithmetic(config, 0, program, program.fragmentation)
    learner.state.load([np.zeros(size, np.float32) for size in program.fragmentation.sizes])
    rule, alpha = choose_fold_rule(learner_settings_of(config), 1, 0, {"reference": 3, "rebased": 1})
    learner.folds.fold(0, np.ones_like(learner.params.read_fragments()[0]), 2, rule, alpha, 3)
    assert (learner.params.read_fragments()[0] == 1).all()
    assert count_kept_work(rule, 4, 40, (2, 20), alpha) == (0, 0)


def merges_of(tape):
    return [(r.digest, r.steps, r.tokens) for r in tape.wb.records() if r.kind == Kind.MERGED]


def test_delay_correction_by_hand_is_the_built_in_one_with_a_far_learner(corpus_path, tmp_path):
    config = config_of(corpus_path, rounds=24, fragments=2).set({"quorum": 1, "virtual.far_s": "0,0,0.15"})
    built_in = wb.train_virtual(config, tmp_path / "built-in", fold="delay_corrected")
    custom = wb.train_virtual(config, tmp_path / "custom", fold=by_hand)
    folds = [r for r in custom.tape.wb.records() if r.kind == Kind.UPDATE_FOLDED]
    assert {r.detail["reference"] >= 0 for r in folds if r.value == KEPT_ALPHA} == {True, False}
    assert merges_of(custom.tape) == merges_of(built_in.tape)
    assert custom.tape.wb.ledger() == built_in.tape.wb.ledger()
    assert lost_work(tables_of(custom.tape)) == lost_work(tables_of(built_in.tape))
    assert wb.replay(custom.path).report.bit_exact
    caveats = dict(wb.verdict(wb.open_runs([custom, built_in]), "merged_share").caveats)
    assert not caveats.keys() & {"fold_counts", "custom_fold"}
