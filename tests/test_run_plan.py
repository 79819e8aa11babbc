"""Faults and sync interval of a new run."""

import pytest

from workbench.config import from_toml, load
from workbench.run_plan import plan_run, requested_config

KILL = [{"kind": "kill", "learner": 0, "at_s": 4.0, "down_s": 2.0}]


@pytest.mark.parametrize(
    ("clock", "faults", "given_keys", "period"),
    [
        ("real", [], (), 10),
        ("real", [], None, 1),
        ("real", [], ("period",), 1),
        ("real", KILL, (), 1),
        ("virtual", [], (), 1),
    ],
)
def test_only_real_data_parallel_without_faults_syncs_rarely(clock, faults, given_keys, period):
    plan = plan_run(load(method="data_parallel"), clock, faults, given_keys=given_keys)
    assert plan.config.period == period
    assert len(plan.notes) == (period > 1)
    assert [fault.kind for fault in plan.faults.faults] == [table["kind"] for table in faults]


def test_the_folder_holds_the_requested_config(tmp_path):
    (tmp_path / "corpus.txt").write_text("abc")
    base = load(learners=3, **{"data.source": "path", "data.path": str(tmp_path / "corpus.txt")})
    folder = plan_run(requested_config(base, {"seed": 5}, "virtual"), "virtual").create_folder(tmp_path / "run")
    stored = from_toml(folder.config.read_text())
    assert (stored.learners, stored.seed) == (3, 5)
