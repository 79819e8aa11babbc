"""A comparison says first what its sides received unequally by accident, and is quiet about what was asked for."""

import json
import math
import shutil

import pytest
import xarray as xr

import workbench as wb
from tests.analysis.compare.test_null_experiments import PARTS
from tests.dashboard.test_comparison_html import linked
from workbench.analysis.compare.finding_table import Wording
from workbench.analysis.compare.findings import report_ranking
from workbench.analysis.compare.judge import Criterion, Judge
from workbench.analysis.compare.sides import Side, SideRun
from workbench.analysis.run_sets.reading import read_record, to_keep
from workbench.analysis.run_sets.received import ReceivedTraining
from workbench.analysis.run_sets.records import RunRecord
from workbench.analysis.run_sets.sweep_files import RECORD, write_versioned
from workbench.cli.main import main
from workbench.config import load
from workbench.dashboard.study.results import answers_html
from workbench.protocol.rules import MEASURED_BUDGETS
from workbench.protocol.syncer import budget, machine
from workbench.reporting.finding import without_repeats

FITTED = ReceivedTraining(
    step_share=0.001, unmerged_share=0.0, end_rate=0.1, late_rate=0.1, final_rate_share=0.0, has_chosen_decay=0.0
)


def side(name, settings=None, tokens=1000, outcome="finished", received=FITTED, seconds=None, **facts):
    """Return two seeds that follow one curve."""
    places = [tokens * tenth / 10 for tenth in range(11)]
    times = [(seconds or tokens) * tenth / 10 for tenth in range(11)]
    figures = {"tokens": tokens, **received._replace(**facts).to_figures()}
    runs = []
    for seed in range(2):
        loss = [seed + 0.1 * len(name) + 300 / (100 + place) for place in places]
        curve = {"tokens_processed": places, "time_s": times, "loss": loss}
        record = RunRecord(outcome, settings={"merge": name} | (settings or {}), figures=figures, curve=curve)
        runs.append(SideRun(seed, loss[-1], record))
    table = xr.Dataset({"val_loss": ("seed", [run.value for run in runs]), "tokens": ("seed", [tokens] * 2)})
    return Side(name, name, table, runs)


def finding_of(*sides):
    return report_ranking(Judge(sides, Criterion()), Wording())


SAME = {"merge": "a"}
SCHEDULE = ("schedule_stages",)
CONSTANT = {"end_rate": 1.0, "late_rate": 1.0}
ONE_BUDGET = {"settings": {"until.tokens": 1000}}
TWO_BUDGETS = {"settings": {"until.tokens": 2000}, "tokens": 2000}
CASES = {
    "ended early": ({}, {"final_rate_share": 0.5}, SCHEDULE),
    "ended in the last tenth": ({}, {"final_rate_share": 0.09}, ()),
    "both ended early": ({"final_rate_share": 0.5}, {"final_rate_share": 0.45}, ()),
    "cut off": ({}, {"end_rate": 0.5, "late_rate": 0.5}, SCHEDULE),
    "two steps from the end of a steep decay": ({"late_rate": 0.5}, {"end_rate": 0.5, "late_rate": 0.9}, ()),
    "chosen length of the decay": ({}, {"final_rate_share": 0.5, "has_chosen_decay": 1.0}, ()),
    "the other's chosen length": ({"has_chosen_decay": 1.0}, {"final_rate_share": 0.5}, SCHEDULE),
    "swept schedule": ({}, {"settings": {"inner.lr_schedule": "constant"}, **CONSTANT}, ()),
    "live change of the rate": (
        {},
        {"settings": {"inner.learning_rate": "1, 0.1 from round 9"}, "final_rate_share": 0.5},
        (),
    ),
    "unknown facts": ({"received": ReceivedTraining()}, {"final_rate_share": 0.5, "unmerged_share": 0.25}, ()),
    "stopped": ({}, {"outcome": "stopped", "end_rate": 0.5, "unmerged_share": 0.25}, ()),
    "unmerged": ({}, {"unmerged_share": 0.25}, ("unmerged_work",)),
    "two steps unmerged": ({}, {"unmerged_share": 0.2, "step_share": 0.1}, ()),
    "unmerged by a fault": ({}, {"settings": SAME | {"faults.scenario": "cut"}, "unmerged_share": 0.25}, ()),
    "more tokens": ({}, {"tokens": 2000}, ("unequal_tokens", "schedule_stages")),
    "more tokens at a constant rate": (CONSTANT, {"tokens": 2000, **CONSTANT}, ("unequal_tokens",)),
    "two steps more": ({"step_share": 0.05}, {"tokens": 1100}, ()),
    "swept length": ({}, {"settings": SAME | {"rounds": 9}, "tokens": 200, "unmerged_share": 0.25}, ()),
    "two budgets": (ONE_BUDGET, TWO_BUDGETS, SCHEDULE),
    "two budgets at a constant rate": (ONE_BUDGET | CONSTANT, TWO_BUDGETS | CONSTANT, ()),
    "equal steps": (ONE_BUDGET, TWO_BUDGETS | {"seconds": 1000}, ()),
    "equal time": ({"settings": {"until.seconds": 9}}, {"settings": {"until.seconds": 9}, "tokens": 2000}, ()),
    "tokens lost to a fault": ({}, {"settings": SAME | {"faults.scenario": "kill"}, "tokens": 800}, ()),
}


@pytest.mark.parametrize("case", CASES)
def test_only_accidents_are_unfair(case):
    first, second, codes = CASES[case]
    finding = finding_of(side("a", **first), side("bb", **second))
    assert finding.unfair == codes and set(dict(finding.first_caveats)) == set(codes)
    assert (
        str(finding).startswith(finding.claim) == finding.qualified_claim.startswith(finding.claim[:9]) == (not codes)
    )
    if codes:
        assert (finding.leading, finding.behind, finding.table.rows, finding.tokens_saved) == ((), (), (), ())
    elif case != "swept length":  # only the schedule would decide that
        assert finding.behind


@pytest.mark.parametrize("variable", ["time", "bytes_total", "tokens_to_loss", "loss_by_tokens", "goodput"])
def test_unequal_tokens_decide_no_variable_that_they_bias(variable):
    sides = [side("a"), side("bb", tokens=2000)]
    sides = [each._replace(table=each.table.assign({variable: each.table["val_loss"]})) for each in sides]
    assert bool(Judge(sides, Criterion(variable)).fairness.accidents) == (variable != "goodput")


def test_one_unequal_side_leaves_no_winner_among_the_others():
    judge = Judge([side("a"), side("bb"), side("ccc", tokens=2000)], Criterion())
    assert judge.rule("a", "bb").refusal.code == "unequal_tokens"
    assert finding_of(side("a"), side("bb")).behind == ("bb",)


def test_imports_are_checked_for_their_tokens_and_get_no_setting_as_advice():
    sides = [side(name, tokens=tokens, received=ReceivedTraining()) for name, tokens in (("a", 1000), ("bb", 2000))]
    for run in (*sides[0].runs, *sides[1].runs):
        run.record = run.record._replace(settings=None)
    (caveat,) = finding_of(*sides).first_caveats
    assert caveat.code == "unequal_tokens" and "until.tokens" not in caveat.text


def test_a_set_of_arms_names_those_that_differ():
    sides = [side("a"), side("bb", unmerged_share=0.03), side("ccc", unmerged_share=0.07)]
    finding = finding_of(*sides)
    (caveat,) = finding.first_caveats
    assert [f"for {each.name}" in caveat.text for each in sides] == [True, False, True]
    assert without_repeats([finding, finding])[0].first_caveats == (caveat,)


STEPS = 48
TOKENS = STEPS * 4 * 64
ARMS = {
    "straggling": {"method": "decoupled", "sync_interval": 4, "slow": [1, 3, 3, 3]},
    "lock step": {"method": "diloco", "sync_interval": 2, "slow": [1, 3, 3, 3]},
    "rare merges": {"method": "diloco", "sync_interval": 12, "slow": [1, 3, 3, 3]},
}


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    """Folders by rule and arm. The earlier rule comes with the horizon that its releases derived from the budget."""
    root = tmp_path_factory.mktemp("fairness")
    parts = root / "parts.py"
    parts.write_text(PARTS, encoding="utf-8")
    common = {"model.custom": f"{parts}:linear", "data": f"{parts}:batches", "learners": 4, "fragments": 1}
    common |= {
        "inner.batch_size": 1,
        "inner.warmup_steps": 2,
        "eval_batches": 1,
        "eval_every": 1,
        "until.tokens": TOKENS,
    }

    def train(rule, **values):
        return {
            arm: wb.train_virtual(load(**common | own | values), root / rule / arm).path for arm, own in ARMS.items()
        }

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(machine, "NEWEST", MEASURED_BUDGETS - 1)
        # Those runs told the learners nothing of a budget, and ended as soon as it was spent.
        patch.setattr(machine.SyncerState, "budget", None)
        patch.setattr(budget, "reached", budget._find_spent_budget)
        earlier = train("earlier", **{"inner.decay_steps": STEPS})
    return {"earlier": earlier, "today": train("today")}


def test_the_facts_are_those_of_the_tape(runs):
    early = ReceivedTraining.from_figures(read_record(runs["earlier"]["straggling"]).figures)
    unmerged = ReceivedTraining.from_figures(read_record(runs["earlier"]["rare merges"]).figures)
    assert (early.final_rate_share, early.end_rate, early.has_chosen_decay) == pytest.approx((0.5, 0.1, 0), abs=0.03)
    assert (unmerged.unmerged_share, unmerged.step_share) == pytest.approx((0.25, 1 / STEPS))


@pytest.mark.parametrize(("arm", "code"), [("straggling", "schedule_stages"), ("rare merges", "unmerged_work")])
def test_only_runs_of_the_earlier_rule_are_unfair(runs, arm, code):
    assert wb.verdict([runs["earlier"][arm], runs["earlier"]["lock step"]]).finding.unfair == (code,)
    today = wb.verdict([runs["today"][arm], runs["today"]["lock step"]])
    assert not today.finding.unfair and code not in dict(today.caveats)


def test_every_surface_says_it_before_the_claim(runs, capsys):
    paths = [runs["earlier"][arm] for arm in ("straggling", "lock step")]
    assert main(["compare", *map(str, paths), "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["finding"]["unfair"] == ["schedule_stages"]
    assert linked(*paths).finding.unfair == ("schedule_stages",)

    assert main(["compare", *map(str, paths)]) == 0
    comparison = wb.compare(*paths)
    answer = wb.verdict(paths)
    printed = " ".join(capsys.readouterr().out.split())
    for surface in (printed, str(comparison), comparison._repr_html_(), str(answer), answers_html([answer.finding])):
        assert surface.index(answer.finding.first_caveats[0].text[:30]) < surface.index(answer.headline[:20])


def without_received(figures):
    return {name: value for name, value in figures.items() if name not in ReceivedTraining._fields}


def test_stored_results_without_the_facts_fall_back_on_their_tapes(runs, tmp_path):
    paths = [shutil.copytree(runs["earlier"][arm], tmp_path / arm) for arm in ("straggling", "lock step")]
    study = wb.open_runs(paths)
    stored = study.copy(deep=True)
    for index, text in enumerate(stored["run_record"].values.flat):
        entry = json.loads(text)
        entry["record"]["figures"] = without_received(entry["record"]["figures"])
        stored["run_record"].values.flat[index] = json.dumps(entry)
    for path in paths:
        record = read_record(path)
        write_versioned(path / RECORD, to_keep(record._replace(figures=without_received(record.figures)), path))
    assert wb.verdict(paths).finding.unfair == wb.verdict(stored).finding.unfair == ("schedule_stages",)

    for path in paths:
        shutil.rmtree(path / "tape")
    assert wb.verdict(study).finding.unfair == ("schedule_stages",)
    assert wb.verdict(stored).finding.unfair == ()
    assert math.isnan(wb.verdict(study).difference) and math.isfinite(wb.verdict(stored).difference)
