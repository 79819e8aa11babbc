"""Comparisons of related runs: by the faults that they really had, and never before the fork."""

import shutil
from copy import replace

import numpy as np
import pytest

import workbench as wb
from tests.replay.runs import config_of
from workbench.analysis.compare.injected_faults import ADDED, WITHOUT
from workbench.analysis.compare.loss_curves import align_losses
from workbench.analysis.metrics.loss_curves import AXES
from workbench.analysis.metrics.shared_evaluations import count_common_merges
from workbench.analysis.reports import overview
from workbench.analysis.tables import tables_of
from workbench.effects.findings import CostBand, CostRow, EffectFinding, identify_fault, write_finding
from workbench.faults.scenario import build_fault_plan
from workbench.protocol.records import Kind
from workbench.tape.run_files import folder_of
from workbench.utils.formatting import two_digits
from workbench.views import cards
from workbench.views.cards import name_compared_runs
from workbench.views.measured_effect import report_with_effect

KILL = {"kind": "kill", "learner": 1, "at_s": 1, "down_s": 0.5}
PASTED = '```toml\n[[fault]]\nkind = "kill"\nlearner =\u00a01\nat_merge = 8\ndown_s = 0.5\n```\n'
"""A scenario from a web page, as earlier releases stored it. Its fault is tied to a merge, so a schedule moves it."""


@pytest.fixture(scope="module")
def runs(corpus_path, tmp_path_factory):
    folder = tmp_path_factory.mktemp("family")
    config = config_of(corpus_path, rounds=20, eval_every=4)
    plan = build_fault_plan([{"kind": "kill", "learner": 1, "at_merge": 8, "down_s": 0.5}], config)
    tapes = {
        "calm": wb.train_virtual(config, folder / "calm").tape,
        "killed": wb.train_virtual(config, folder / "killed", faults=replace(plan, scenario=PASTED)).tape,
    }
    for name, parent, question in (
        ("added", "calm", {"added": [KILL]}),
        ("longer", "calm", {"added": [KILL | {"down_s": 0.8}]}),
        ("spared", "killed", {"without": ["kill"]}),
        ("spared_mean", "spared", {"merge": "mean"}),
        ("moved", "killed", {"moved": {1: 0.3}}),
        ("hasty", "killed", {"grace": "none"}),
    ):
        tapes[name] = wb.what_if(folder / parent, out=folder / name, **question).tape
    return tapes


def codes(result):
    return {caveat.code for caveat in result.caveats}


@pytest.mark.parametrize(
    ("first", "second", "keys"),
    [
        ("calm", "added", {ADDED}),
        ("added", "longer", {ADDED}),
        ("killed", "spared", {WITHOUT}),
        ("killed", "spared_mean", {WITHOUT, "merge"}),
        ("spared_mean", "spared", {"merge"}),
        ("calm", "spared_mean", {"merge"}),
        ("killed", "moved", {WITHOUT, ADDED}),
        ("killed", "hasty", {"grace"}),
        ("spared", "hasty", {WITHOUT, "grace"}),
    ],
)
def test_runs_differ_in_the_faults_that_they_had(runs, first, second, keys):
    comparison = wb.compare(runs[first], runs[second])
    assert set(comparison.settings) == keys
    assert [group["runs"] for group in comparison.groups] == [[0], [1]]


def test_a_verdict_is_confounded_only_by_faults_that_differ(runs):
    assert "confounded" in codes(wb.verdict([runs["killed"], runs["spared_mean"]]))
    assert "confounded" not in codes(wb.verdict([runs["spared"], runs["spared_mean"]]))
    assert "confounded" not in codes(wb.verdict([runs["calm"], runs["added"]]))
    assert wb.open_runs([runs["calm"], runs["added"]])["goodput"].dims == (ADDED, "seed")


def test_a_pasted_scenario_is_read_again_from_the_tape(runs):
    report = overview(runs["killed"])
    assert ([fault["kind"] for fault in report["faults"]], report["faults_unstruck"]) == (["kill"], [])


@pytest.mark.parametrize("axis", AXES)
def test_no_difference_is_told_up_to_the_fork(runs, axis):
    pair = [runs["killed"], runs["spared"]]
    evaluations = pair[0].wb.efficiency()
    compared = align_losses(pair, ["a", "b"], axis)
    before = compared[axis].values <= evaluations[axis].values[evaluations["merges"].values == 8]
    assert count_common_merges(*pair) >= 8 and before.sum() > 2
    assert compared["shared"].values[1, before].all() and not compared["told"].values[1, before].any()
    assert not compared["shared"].values[1, -1]


def test_the_verdict_of_a_what_if_is_of_the_ends(runs):
    comparison = wb.compare(runs["killed"], runs["spared"])
    names = cards.name_compared_runs(comparison, ["a", "b"])
    assert names == ["with the kill of L1", "without the kill of L1"]
    assert all(name in wb.verdict([runs["killed"], runs["spared"]]).headline for name in names)
    assert comparison.differences["tokens_processed"][1] > 0.02 * comparison.figures[1]["tokens_processed"]
    assert f" {two_digits(abs(comparison.differences['val_loss_last'][1]))} " in cards.state_finding(comparison, names)


def test_a_run_without_a_loss_after_the_fork_is_not_compared(runs):
    early = runs["killed"].copy()
    evals = early["evals"].to_dataset()
    early["evals"] = evals.isel(eval=np.flatnonzero(evals["merges"].values <= 8))
    assert "before_fork" in codes(wb.compare(early, runs["spared"]))
    assert "before_fork" in dict(early.wb.what_if_caveats([runs["spared"]]))
    assert "before_fork" not in codes(wb.compare(runs["killed"], runs["spared"]))
    answer = wb.verdict([early, runs["spared"]])
    assert "before_fork" in codes(answer) and answer.pairs == 0 and np.isnan(answer.difference)


def test_a_verdict_at_a_place_or_a_loss_is_given_only_after_the_fork(runs):
    pair = [runs["killed"], runs["spared"]]
    curves = [tape.wb.efficiency() for tape in pair]
    shared = int(np.flatnonzero(curves[0]["merges"].values == 8)[0])
    for index, is_shared in ((shared, True), (-2, False)):
        loss, tokens, time_s = (curves[0][name].values[index] for name in ("loss", "tokens_processed", "time_s"))
        there = wb.open_runs(pair, reach=loss).sel(tokens_processed=tokens, time_s=time_s)
        for variable in ("loss_by_tokens", "loss_by_time", "tokens_to_loss", "time_to_loss"):
            answer = wb.verdict(there, variable)
            # The what-if has no evaluation at its parent's time, and the kill changes the loss by less than that hides.
            after_fork = "distant_evaluations" if "time" in variable else ""
            refusal = "before_fork" if is_shared else after_fork
            assert (answer.finding.not_comparable, answer.pairs) == (refusal, int(not refusal)), variable


@pytest.mark.parametrize("from_round", [None, 8])
def test_all_surfaces_agree_on_the_edge_of_a_grid(runs, tmp_path, from_round):
    answer = wb.what_if(runs["calm"], outer_learning_rate=0.25, from_round=from_round, out=tmp_path / "rate")
    results = (answer, wb.compare(runs["calm"], answer), wb.verdict([runs["calm"], answer]))
    assert ["grid_edge" in codes(result) for result in results] == [from_round is None] * 3
    change = answer.children[0]["val_loss_last"] - answer.parent["val_loss_last"]
    assert f"{two_digits(abs(change))} nats per byte {'higher' if change > 0 else 'lower'}" in answer.finding.claim
    assert (
        answer.finding.claim in cards.state_finding(results[1], ["a", "b"])
        and answer.finding.claim in answer._repr_html_()
    )


def test_a_simulated_what_if_without_a_change_has_no_other_records(corpus_path, tmp_path):
    config = config_of(corpus_path).set(method="noloco").set({"rounds": 4, "virtual.step_model": "fixed"})
    run = wb.train_virtual(config, tmp_path / "run", faults=[{"kind": "flip", "learner": 1, "at_s": 0.234}])
    assert wb.what_if(run.path, out=tmp_path / "same").unlike == 0


@pytest.fixture(scope="module")
def replaced_kills(corpus_path, tmp_path_factory):
    """A run with a planned kill, and what-ifs that remove it and add one at the same time."""
    folder = tmp_path_factory.mktemp("replaced")
    config = config_of(corpus_path, rounds=20, eval_every=4)
    tapes = {"planned": wb.train_virtual(config, folder / "planned", faults=[KILL]).tape}
    for name, parent, question in (
        ("spared", "planned", {"without": ["kill"]}),
        ("restored", "spared", {"added": [KILL]}),
        ("longer", "spared", {"added": [KILL | {"down_s": 0.8}]}),
        ("replaced", "planned", {"without": ["kill"], "added": [KILL | {"down_s": 0.2}]}),
    ):
        tapes[name] = wb.what_if(folder / parent, out=folder / name, **question).tape
    return tapes


@pytest.mark.parametrize(
    ("names", "groups"),
    [
        ("planned longer", [[0], [1]]),
        ("planned spared longer", [[0], [1], [2]]),
        ("spared restored longer", [[0], [1], [2]]),
        ("spared replaced longer", [[0], [1], [2]]),
        ("replaced spared", [[0], [1]]),
        ("planned restored spared", [[0], [2]]),  # a repeat of a run counts once
    ],
)
def test_a_fault_that_is_added_again_is_the_planned_one_only_if_it_lasts_as_long(replaced_kills, names, groups):
    comparison = wb.compare(*(replaced_kills[name] for name in names.split()))
    assert [group["runs"] for group in comparison.groups] == groups
    assert {WITHOUT, ADDED} & set(comparison.settings)


def test_a_run_whose_fault_was_replaced_keeps_its_own_name(replaced_kills):
    names = ["replaced", "planned"]
    comparison = wb.compare(*(replaced_kills[name] for name in names))
    assert name_compared_runs(comparison, names) == names


@pytest.fixture(scope="module")
def planned_kill_of_another_seed(corpus_path, tmp_path_factory):
    config = config_of(corpus_path, rounds=20, eval_every=4).set(seed=41)
    return wb.train_virtual(config, tmp_path_factory.mktemp("seed") / "planned", faults=[KILL]).tape


@pytest.mark.parametrize(("name", "groups"), [("restored", [[0, 1]]), ("longer", [[0], [1]]), ("replaced", [[0], [1]])])
def test_a_what_if_is_a_further_seed_only_if_its_fault_lasts_as_long(
    replaced_kills, planned_kill_of_another_seed, name, groups
):
    comparison = wb.compare(planned_kill_of_another_seed, replaced_kills[name])
    assert [group["runs"] for group in comparison.groups] == groups


def test_a_replaced_fault_is_not_put_down_to_the_delays_of_a_real_run(replaced_kills, planned_kill_of_another_seed):
    as_real = planned_kill_of_another_seed.copy()
    as_real.attrs["clock"] = "real"
    assert ADDED in wb.compare(as_real, replaced_kills["replaced"]).settings
    assert ADDED not in wb.compare(as_real, replaced_kills["restored"]).settings


def store_effect(tape, incident, name, **fields):
    """Store beside a run, in place of any other, a finding that its subject cost 0.5 ± 0.1."""
    finding = EffectFinding(
        run_id=tape.attrs["run_id"],
        epoch=0,
        incident=incident,
        name=name,
        sentence="It cost 0.5 ± 0.1.",
        rows=[CostRow(span="by the end", outcome="cost", interval=(0.5, 0.4, 0.6))],
        caveats=["a limit"],
        horizon=12,
        band=CostBand(t=[0.0], mean=[0.0], low=[0.0], high=[0.0]),
        **{"pairs": 5, "is_whole": True} | fields,
    )
    (folder_of(tape) / "effects" / "stored").mkdir(parents=True, exist_ok=True)
    write_finding(folder_of(tape), "stored", finding)


def test_a_stored_effect_joins_the_comparison_with_the_what_if_of_its_question(runs, request):
    killed = runs["killed"]
    request.addfinalizer(lambda: shutil.rmtree(folder_of(killed) / "effects"))
    tables = tables_of(killed)
    (kill_ns,) = tables.events["time_ns"][tables.events_of(Kind.FAULT_INJECTED)].tolist()
    kill, later_kill = (identify_fault("kill", process=4, time_ns=at) for at in (kill_ns, kill_ns + 10**9))

    def report(*names):
        return report_with_effect(wb.compare(*(runs[name] for name in names)), names, against_first=True)

    def find_intervals(*names):
        return [(row.outcome, row.low, row.high) for row in report(*names).table.rows[2:]]

    store_effect(killed, kill, "kill of L1")
    assert report("killed", "spared").claim == "It cost 0.5 ± 0.1." and "a limit" in str(report("killed", "spared"))
    assert find_intervals("killed", "spared") == [("ahead", -0.6, -0.4)]
    assert find_intervals("spared", "killed") == [("behind", 0.4, 0.6)]
    assert str(wb.compare(killed, runs["spared"])).startswith("It cost 0.5 ± 0.1.")
    for other in ("moved", "hasty", "spared_mean", "calm"):
        assert "0.5 ± 0.1" not in str(report("killed", other))

    store_effect(killed, "setting grace = none", "setting grace = none")
    assert find_intervals("killed", "hasty") == [("behind", 0.4, 0.6)]

    store_effect(killed, kill, "kill of L1", is_whole=False)
    assert find_intervals("killed", "spared") == [] and "0.5 ± 0.1" in report("killed", "spared").notes[0]

    for incident, fields in ((later_kill, {}), (kill, {"is_outdated": True}), (kill, {"pairs": 1})):
        store_effect(killed, incident, "kill of L1", **fields)
        assert "0.5 ± 0.1" not in str(report("killed", "spared"))
