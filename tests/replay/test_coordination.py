"""Topologies, triggers and work policies as users meet them: faults, replay, reports, what-if, own functions."""

import shutil

import numpy as np
import pytest

import workbench as wb
from tests.replay.runs import FAULTS, SECOND, config_of, live, replayed
from workbench.analysis.compare.cautions import list_cautions
from workbench.analysis.compare.final_figures import read_final_figures
from workbench.analysis.compare.held_equal import check_held_equal
from workbench.analysis.compare.setting_history import SettingHistory
from workbench.analysis.compare.settings import read_run_settings
from workbench.analysis.reports import overview
from workbench.analysis.run_sets.figures import numbers_of
from workbench.analysis.tables import config_of as config_of_tape
from workbench.config import ConfigError
from workbench.dashboard.start.run_list import FINISHED, summary
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind
from workbench.replay.machines import Rerun
from workbench.tape.checkpoints.resume_point import cut_for, resumable, slots_are_whole
from workbench.tape.run_folder import RunFolder

KILL = [{"kind": "kill", "learner": 1, "at_s": 1.0, "down_s": 0.5}]


@pytest.mark.parametrize(
    "settings",
    [
        {"method": "factored_gossip", "fragments": 2, "overlap": 1, "outer": "optax(name='adam', rate=0.01)"},
        {"method": "fda", "trigger.estimator": "sketch", "trigger.width": 8},
        {"method": "decoupled", "trigger": "variance(threshold=0.001)"},
    ],
    ids=lambda settings: settings["method"],
)
def test_a_run_under_every_kind_of_fault_replays_and_its_machines_agree(settings, corpus_path):
    run = live(config_of(corpus_path, rounds=48).set(settings), FAULTS, release_every_ns=10**9)
    report = replayed(run)
    assert report.bit_exact, report.first_difference
    assert Rerun(run.config, run.records).run(run.inputs).first_difference is None
    assert not any(record.kind == Kind.ROUND_SKIPPED and "line" in record.detail for record in run.records)


def lazy_ring(ctx, *, own=0.5):
    identity = np.eye(len(ctx.learners))
    return own * identity + (1 - own) * np.roll(identity, 1, axis=1)


def largest_change(*, limit=0.05):
    return (lambda drift, ctx: np.abs(drift).max()), (lambda summaries: np.max(summaries) > limit)


def more_for_the_first(ctx):
    return [
        work._replace(accumulation=2 if m == 0 else 1) for m, work in zip(ctx.learners, ctx.assignments, strict=True)
    ]


def test_custom_functions_in_all_three_slots(corpus_path, tmp_path):
    config = config_of(corpus_path, rounds=48, eval_every=4).set(method="factored_gossip")
    parts = {"topology": lazy_ring, "trigger": largest_change, "work": more_for_the_first}
    run = wb.train_virtual(config, tmp_path / "run", KILL, **parts)
    tape = run.tape
    report = overview(run.tape)["exchanges"]
    merges = tape["merges"].dataset
    model_bytes = 4 * sum(run_sizes(tape))
    assert run.merges + report["declined_rounds"] == config.rounds > run.merges > 1
    assert report["sequences"] == [2, 4]
    records = tape.wb.records()
    exchanged = int(merges["included"].sum()) * model_bytes
    assert report["bytes_sent"] == exchanged + 4 * summaries_in(records) == wb.open_runs([tape])["bytes"].item()
    assert tape.wb.efficiency()["bytes_sent"][-1] == exchanged + 4 * summaries_in(records[: int(merges["event"][-1])])
    assert report["consensus_distance"] == tape.wb.consensus()["distance"][-1] > 0
    assert len(report["emulated"]) == 1
    assert wb.replay(run.path, trust=True).bit_exact


def run_sizes(tape):
    return [np.prod(entry["shape"]) for entry in tape.attrs["manifest"].values()]


def summaries_in(records):
    return sum("drift_summary" in record.detail.get("measures", {}) for record in records)


def fails_later(ctx):
    if ctx.merges > 2:
        raise RuntimeError("no plan")
    return list(ctx.assignments)


def test_a_work_policy_that_fails_is_named_once_and_the_run_goes_on(corpus_path, tmp_path):
    with pytest.warns(wb.PartFailedWarning, match="in fails_later"):
        run = wb.train_virtual(config_of(corpus_path), tmp_path / "run", work=fails_later)
    (failure,) = overview(run.tape)["incidents"]["functions_failed"]
    assert (failure["times"], failure["error"], run.merges) == (1, "RuntimeError: no plan", 24)


def fails_on_a_model():
    def summarize(drift, ctx):
        if drift.size > 64:  # the trial before training passes
            raise RuntimeError("too long")
        return 0.0

    return summarize, lambda summaries: True


def test_a_summary_that_fails_is_named_and_crashes_no_learner(corpus_path, tmp_path):
    config = config_of(corpus_path).set(method="fda").set({"trigger": fails_on_a_model, "until.seconds": 0.5})
    with pytest.warns(wb.PartFailedWarning, match="in summarize"):
        run = wb.train_virtual(config, tmp_path / "run")
    (failure,) = overview(run.tape)["incidents"]["functions_failed"]
    assert (failure["error"], run.merges) == ("RuntimeError: too long", 1)  # the last round asks no trigger
    assert wb.replay(run.path, trust=True).bit_exact


def test_declined_rounds_count_for_evaluations_checkpoints_and_the_end(corpus_path, tmp_path):
    counts = {"rounds": 40, "eval_every": 5, "checkpoint_every": 15, "trigger.threshold": 5e-4}
    run = wb.train_virtual(config_of(corpus_path).set(method="fda").set(counts), tmp_path / "run")
    records = run.tape.wb.records()
    rounds = [record.round for record in records if record.kind == Kind.MERGED]
    assert min(np.diff(rounds[:-1])) >= 5 and 2 < run.merges < 15
    assert {record.steps for record in records if record.kind == Kind.EVALUATED} == set(range(run.merges + 1))
    assert sum(record.kind == Kind.CHECKPOINT_COMPLETED for record in records) == 2
    assert summary(run.path).state == FINISHED
    with pytest.raises(ConfigError):
        cut_for(resumable(run.path), None, intact=True)


def test_a_joiner_gets_a_peer_s_state_while_all_rounds_are_declined(corpus_path):
    config = config_of(corpus_path).set(method="fda").set({"rounds": 40, "trigger.threshold": 1e3})
    run = live(config, [Fault("kill", SECOND, learner=1, for_ns=SECOND // 2)])
    assert [record.reason for record in run.records if record.kind == Kind.STATE_ADOPTED][-1] == "peer"


@pytest.fixture(scope="module")
def gossip(corpus_path, tmp_path_factory):
    config = config_of(corpus_path, learners=4).set(method="noloco")
    return wb.train_virtual(config, tmp_path_factory.mktemp("gossip") / "run")


def test_a_sweep_and_the_figure_count_the_bytes_on_logical_links(gossip):
    sent = 2 * 4 * gossip.merges * 4 * sum(run_sizes(gossip.tape))  # params and outer gradient of four learners
    assert (numbers_of(gossip.tape)["bytes"], numbers_of(gossip.tape)["bytes_down"]) == (sent, 0)
    assert f" {sent / 1e6:,.3g} MB" in wb.views.traffic(gossip.tape).opts.get().kwargs["title"]


def test_a_resume_does_not_go_on_without_the_rows(gossip, tmp_path):
    path = shutil.copytree(gossip.path, tmp_path / "copy")
    assert slots_are_whole(resumable(path))
    (RunFolder(path).memory / f"0-{gossip.merges}").write_bytes(b"")
    assert not slots_are_whole(resumable(path))


def test_a_comparison_knows_of_emulation_and_of_assigned_batches(gossip, tmp_path):
    resized = wb.train_virtual(config_of_tape(gossip.tape), tmp_path / "run", work=more_for_the_first)
    tapes = [gossip.tape, resized.tape]
    settings = [read_run_settings(tape) for tape in tapes]
    equal = check_held_equal(tapes, settings, read_final_figures(tapes))
    assert equal["joint_batch"] == {"equal": None, "values": [4 * 2 * 16, None]}
    assert len(list_cautions(settings, equal)) == 1
    assert len(list_cautions([settings[0] | {"merge": SettingHistory("mean", [("rda", 8)])}], equal)) == 1
