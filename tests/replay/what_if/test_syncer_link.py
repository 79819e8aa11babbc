"""The what-ifs of a run behind a limited link of the syncer are the runs trained afresh."""

import pytest

import workbench as wb
from tests.replay.runs import config_of
from tests.replay.what_if.oracle.virtual import FIGURES
from workbench.config.validate import SYNCER_BANDWIDTH

SETTINGS = {"rounds": 24, "eval_every": 0, "virtual.bandwidth": 2e5, "virtual.step_model": "fixed"}
SETTINGS |= {"virtual.slow": (1.0, 1.07, 1.18), "virtual.far_s": (0.0, 0.0, 0.013), SYNCER_BANDWIDTH: 1e5}


@pytest.fixture(scope="module")
def config(corpus_path):
    return config_of(corpus_path).set(SETTINGS)


@pytest.fixture(scope="module")
def limited(config, tmp_path_factory):
    return wb.train_virtual(config, tmp_path_factory.mktemp("limited") / "run")


def assert_same_figures(answer, fresh):
    summary = fresh.tape.wb.summary()
    expected = pytest.approx([summary[name] for name in FIGURES], rel=0.01)
    assert [answer.children[0][name] for name in FIGURES] == expected
    assert [answer.parent[name] for name in FIGURES] != expected


def test_the_limit_can_be_lifted_and_imposed(config, limited, tmp_path):
    unlimited = wb.train_virtual(config.set({SYNCER_BANDWIDTH: 0}), tmp_path / "unlimited")
    assert_same_figures(wb.what_if(limited.tape, {SYNCER_BANDWIDTH: 0}, out=tmp_path / "lifted"), unlimited)
    assert_same_figures(wb.what_if(unlimited.tape, {SYNCER_BANDWIDTH: 1e5}, out=tmp_path / "imposed"), limited)
