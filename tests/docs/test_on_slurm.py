"""The manual's batch script for one node, unchanged, under a real SLURM."""

import os
import shutil
import sys
from pathlib import Path

import pytest

import workbench as wb
from tests.docs.blocks import ROOT
from tests.engine.real_runs import Journal, of_kind, tiny, until
from tests.slurm_cluster import GUARD_S, slurm_cluster
from workbench.config import to_toml
from workbench.protocol.records import Kind

RECIPE = ROOT / "docs" / "recipes" / "train.sbatch"
pytestmark = [pytest.mark.slow, pytest.mark.timeout(3600)]


@pytest.fixture
def cluster(real_processes, tmp_path, monkeypatch):
    if os.geteuid() or not all(map(shutil.which, ("slurmctld", "slurmd", "ip"))):
        pytest.skip("needs root, and Debian's slurm-wlm and iproute2")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    monkeypatch.setenv("STEP_S", "0.5")
    with slurm_cluster() as cluster:
        yield cluster


def await_training(journal, stops):
    """Wait until both learners are merged after that many stops."""

    def is_training():
        starts = [0, *(index for index, record in enumerate(journal.records()) if record.kind == Kind.RUN_ENDED)]
        return len(starts) > stops and all(journal.is_merged(learner, starts[stops]) for learner in (0, 1))

    until(is_training, f"the run trains after {stops} stops", GUARD_S)


def approach_time_limit(cluster, job):
    """Leave a job no more time than its notice, until it has requeued itself."""
    restarts = cluster.describe(job)["Restarts"]
    cluster.run("scontrol", "update", f"JobId={job}", "TimeLimit=15")
    cluster.wait(lambda: cluster.describe(job)["Restarts"] != restarts, "the job is requeued")
    cluster.run("scontrol", "update", f"JobId={job}", "TimeLimit=24:00:00")


def outcome(cluster, job):
    cluster.wait(cluster.is_empty, "the job is over")
    description = cluster.describe(job)
    return description["JobState"], int(description["Restarts"])


def test_a_run_outlasts_time_limits_and_a_preemption_and_replays(cluster, tmp_path):
    run = tmp_path / "run"
    refused = cluster.submit(RECIPE, run, "--set", "learners=0")
    assert outcome(cluster, refused) == ("FAILED", 0)
    assert cluster.describe(refused)["ExitCode"] == "2:0"

    (tmp_path / "tiny.toml").write_text(to_toml(tiny(2)))
    job = cluster.submit(RECIPE, run, "--config", "tiny.toml")
    journal = Journal(run)
    until((run / "tape").exists, "the run has begun", GUARD_S)
    for stops in range(2):  # a requeued job must get its notice too
        await_training(journal, stops)
        approach_time_limit(cluster, job)
    await_training(journal, 2)
    cluster.submit("--partition=urgent", "--exclusive", "--wrap=true")
    await_training(journal, 3)
    cluster.run("scancel", job)
    assert outcome(cluster, job) == ("CANCELLED", 3)

    checkpoints = of_kind(journal.records(), Kind.CHECKPOINT_COMPLETED)
    merges = {sum(record.detail["versions"]) for record in checkpoints if len(record.detail["parts"]) == 2}
    assert [end.value in merges for end in of_kind(journal.records(), Kind.RUN_ENDED)] == [True] * 4
    assert wb.replay(run).report.bit_exact
