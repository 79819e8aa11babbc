"""Comparisons and what-ifs name older rules or numerics where these can matter, and only there."""

import pytest

import workbench as wb
from tests.analysis.compare.test_null_experiments import PARTS, SMALL
from workbench.analysis.compare.revisions import check_revisions
from workbench.analysis.compare.sides import Side, SideRun
from workbench.analysis.run_sets.records import RunRecord
from workbench.config import flatten, load
from workbench.protocol import rules
from workbench.protocol.syncer import machine

CODE = "other_revision"


def side(revision, settings=None, exclusions=""):
    all_settings = flatten(load()) | {"clock": "virtual"} | (settings or {})
    run = SideRun(seed=0, value=1.0, record=RunRecord("finished", settings=all_settings, exclusions=exclusions))
    run.rule_revision = revision
    return Side(label=revision, name=str(revision), table=None, runs=[run])


@pytest.mark.parametrize(
    ("revision", "settings", "matters"),
    [
        (rules.LARGE_CHECKPOINTS - 2, {}, True),
        (rules.LARGE_CHECKPOINTS - 1, {}, False),
        (None, {"until.tokens": 1000}, False),
        (rules.EQUAL_PARTS, {"until.tokens": 1000}, True),
        (rules.MEASURED_BUDGETS, {"until.tokens": 1000}, False),
        (rules.MEASURED_BUDGETS, {"chaos": "mtbf=40s"}, True),
        (rules.MEASURED_BUDGETS, {"clock": "real"}, True),
        (rules.EVAL_PARAMS, {"fold": "mine@3f2a90bc12345678"}, True),
        (rules.OWN_RATES, {"merge": "trimmed_mean(trim=0.25)"}, True),
        (rules.ONE_GATE, {"lead": 0}, False),
        (rules.ONE_GATE, {"heartbeat_s": 5.0}, False),
        (rules.ONE_GATE, {"lead": 0, "heartbeat_s": 5.0}, True),
        (rules.ONE_GATE, {"fold_at": "due"}, True),
        (rules.ONE_GATE, {"model.numerics": 1}, True),
        (rules.ONE_GATE, {"model.numerics": 2}, False),
        (rules.ONE_GATE, {"model.numerics": 3, "model.custom": "mine@3f2a90bc12345678"}, True),
        (rules.ONE_GATE, {"model.numerics": 2, "inner.optimizer": "lion"}, True),
    ],
)
def test_a_revision_is_named_if_the_older_run_has_what_it_changed(revision, settings, matters):
    older = side(revision, settings)
    newer = side(rules.NO_WASTE, settings | {"model.numerics": 6})
    for pair in ((older, newer), (newer, older)):
        assert [caveat.code for caveat in check_revisions(*pair)] == [CODE] * matters


def test_a_guard_that_acts_only_under_the_newer_rules_counts():
    assert list(check_revisions(side(rules.OWN_RATES), side(rules.ONE_GATE, exclusions="the norm guard excluded L1")))


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    folder = tmp_path_factory.mktemp("revisions")
    parts = folder / "parts.py"
    parts.write_text(PARTS, encoding="utf-8")
    shared = SMALL | {"model.custom": f"{parts}:linear", "data.custom": f"{parts}:batches"}
    lengths = {"rounds": {}, "budget": {"rounds": 1000, "until.seconds": 3.0, "virtual.step_s": 0.2}}
    paths = {}
    for age, revision in (("old", rules.MEASURED_BUDGETS - 1), ("newer", rules.NO_WASTE), ("new", rules.NEWEST)):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(machine, "NEWEST", revision)  # only the number on the tape
            for length, settings in lengths.items():
                paths[age, length] = folder / f"{age}-{length}"
                config = load(sets=[f"{key}={value}" for key, value in (shared | settings).items()])
                wb.train_virtual(config, out=paths[age, length])
    return paths


@pytest.mark.parametrize(("length", "matters"), [("budget", True), ("rounds", False)])
def test_a_comparison_names_the_rules_where_they_can_matter(runs, length, matters):
    comparison = wb.compare(runs["old", length], runs["newer", length])
    assert not comparison.settings
    assert (CODE in dict(comparison.caveats)) == matters


def test_the_revision_of_a_folder_is_that_of_its_tape(runs):
    for source in (runs["old", "rounds"], wb.open_tape(runs["old", "rounds"])):
        assert SideRun(seed=0, value=1.0, source=source).rule_revision == rules.MEASURED_BUDGETS - 1


@pytest.mark.parametrize("age", ["old", "new"])
def test_a_what_if_names_the_older_rules_of_its_run(runs, age, tmp_path):
    answer = wb.what_if(runs[age, "budget"], {"merge": "mean"}, out=tmp_path / "if", trust=True)
    assert (CODE in dict(answer.finding.caveats)) == (age == "old")
