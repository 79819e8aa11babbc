"""``workbench doctor --selftest``."""

import json

import pytest

from tests.engine.real_runs import tiny
from tests.training.devices.test_process_setup import host  # noqa: F401
from workbench.cli import selftest
from workbench.cli.main import main
from workbench.config.sizes import parameters_of

pytestmark = pytest.mark.usefixtures("real_processes")


@pytest.fixture
def report(monkeypatch, tmp_path, capsys):
    def run(config):
        monkeypatch.setattr(selftest, "build_selftest_config", lambda preset, sets: config)
        monkeypatch.setattr(selftest, "MEASURE_S", 1.0)
        code = main(["doctor", "--selftest", "--out", str(tmp_path), "--json"])
        return code, {entry["name"]: entry for entry in json.loads(capsys.readouterr().out)["checks"]}

    return run


def test_selftest_trains_kills_replays_and_measures(report, tmp_path):
    code, checks = report(tiny(2, eval_every=10))
    assert code == 0 and checks["replay"]["value"] == "bit for bit"
    assert {"step alone", "step overhead", "kill", "training", "attention", "jaxlib"} <= checks.keys()
    assert 0 <= float(checks["MFU"]["value"].partition("%")[0]) < 100
    assert list(tmp_path.iterdir()) == []


def test_a_single_tpu_chip_gets_one_learner_of_the_larger_model(host):  # noqa: F811
    host("tpu", 1)
    config = selftest.build_selftest_config(None)
    assert (config.learners, config.model.dtype, round(parameters_of(config.model) / 1e6)) == (1, "bf16", 48)
