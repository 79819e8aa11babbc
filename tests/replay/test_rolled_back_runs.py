"""A run that returned to a checkpoint is described by the branch that it kept."""

import numpy as np
import pytest

import workbench as wb
from tests.analysis.runs import began, evaluated, merged, rec
from tests.replay.runs import config_of, live, tape_of
from workbench.analysis.compare.settings import read_run_settings
from workbench.analysis.metrics.evaluations import list_skipped_evaluations
from workbench.analysis.metrics.incidents import settings_changed
from workbench.analysis.run_summary import facts
from workbench.analysis.tables import tables_of, tables_of_records
from workbench.protocol.records import Kind
from workbench.tape.checkpoints.history import empty_history
from workbench.views.timeline.tracks import _build_validation_loss


@pytest.fixture(scope="module")
def run(corpus_path, tmp_path_factory):
    """One change before the checkpoint, and one after it, which the resume undoes."""
    changes = [(0.7, {"merge": "mean"}), (1.8, {"outer_learning_rate": 0.1})]
    config = config_of(corpus_path, eval_every=4)
    folder = tmp_path_factory.mktemp("checkpoints")
    return live(config, changes=changes, checkpoints=folder, wanted=[1.0], losses=[(2.4, 0.2, True)])


@pytest.fixture(scope="module")
def tape(run, tmp_path_factory):
    return tape_of(run, tmp_path_factory.mktemp("rolled") / "run")


def test_a_change_that_was_undone_is_not_in_force(run, tape):
    rate = [record for record in run.records if record.kind == Kind.MERGED][-1].detail["outer_rate"]
    last = facts(tape)["config_last"]
    settings = read_run_settings(tape)
    assert last["outer_learning_rate"] == settings["outer_learning_rate"] == rate == run.config.outer_learning_rate
    assert last["merge"] == "mean" and settings["merge"].startswith("rda, mean")
    assert [row.get("rolled_back", False) for row in settings_changed(tables_of(tape))] == [False, True]
    (rollback,) = tables_of(tape).rollbacks
    assert [tape.wb.at(rollback.event + offset).settings["outer_learning_rate"] for offset in (-1, 0)] == [0.1, rate]


def test_the_curve_has_only_kept_weights_each_at_the_time_of_its_merge(run, tape):
    curve = tape.wb.validation_curve()
    evals = tape["evals"]
    assert (np.diff(evals["merges"]) < 0).any() and (np.diff(curve["merges"]) >= 0).all()
    (rollback,) = tables_of(tape).rollbacks
    is_kept = (evals["merges"].values <= rollback.merges) | (evals["event"].values > rollback.event)
    np.testing.assert_allclose(evals["time_s"][is_kept], curve["time_s"])
    assert curve["time_s"][-1] == tape["merges"]["time_s"][-1]
    np.testing.assert_allclose(_build_validation_loss(tape, (0.0, 99.0))["t"], np.sort(evals["time_s"]), atol=1e-3)
    assert list_skipped_evaluations(tape) == []


def test_the_last_loss_is_not_that_of_a_longer_discarded_branch(run, tmp_path):
    resumed = next(at for at, (_, records) in enumerate(run.log) if any(r.detail.get("cut") for r in records))
    kinds = [{record.kind for record in records} for _, records in run.log]
    stop = next(at for at in range(resumed, len(kinds)) if Kind.EVALUATED in kinds[at])
    tape = tape_of(run._replace(log=run.log[: stop + 1]), tmp_path / "run")
    assert tape["evals"]["merges"][-1] < tape["evals"]["merges"].max()
    assert tape.wb.summary()["val_loss_last"] == tape["evals"]["loss"].values[-1]


def test_a_syncer_that_went_back_evaluates_at_once(run, tape):
    (rollback,) = tables_of(tape).rollbacks
    history = empty_history(run.config, run.program.fragmentation.sizes)
    history.advance(run.records[: rollback.event])
    assert history.last_evaluation(history.recovered().state.merges) > rollback.merges
    assert history.last_evaluation(rollback.merges) == -1


def test_no_sync_interval_spans_the_return_to_a_checkpoint(tape):
    intervals = tape.wb.effective_period()
    (rollback,) = tables_of(tape).rollbacks
    assert intervals["event"].min() < rollback.event < intervals["event"].max()
    assert intervals["steps"].min() > 0


def test_versions_behind_have_the_times_of_their_merges(tape):
    assert tables_of(tape).events.began_ns > 0
    np.testing.assert_allclose(tape.wb.behind()["time_s"], tape["merges"]["time_s"])


def test_a_resumed_run_is_no_longer_stopped():
    stopped = [began(), rec(Kind.RUN_ENDED, 1.0, reason="stopped")]
    resumed = [*stopped, rec(Kind.SYNCER_STARTED, 2.0, reason="resume")]
    states = [facts(tables_of_records(records), written=True)["state"] for records in (stopped, resumed)]
    assert states == ["stopped", "running"]


def test_an_evaluation_is_skipped_if_none_came_before_the_next_was_due():
    merges = [merged(count, count, count) for count in range(1, 24)]
    evaluations = [evaluated(30 + count, count, 1.0) for count in (0, 7, 16)]
    tables = tables_of_records([began(), *merges, *evaluations], wb.RunConfig(eval_every=5))
    assert list_skipped_evaluations(tables) == [10]
