"""Scripts in real runs, through the command line: against other implementations, and through a kill and a replay."""

import json
import os
import subprocess

import numpy as np
import pytest
from safetensors.numpy import load_file

from tests.engine.real_runs import of_kind, records_of
from tests.loop_client.fake_run import LOOPS, ROOT
from tests.reference_libraries import needs_reference
from workbench.cli.main import main
from workbench.protocol.records import Kind, process_of

pytestmark = [pytest.mark.usefixtures("real_processes"), pytest.mark.timeout(1200)]

GPT_LOOP = str(ROOT / "tests/benchmarks/loop_script.py")
DILOCO = "--method diloco --set learners=2 --set sync_interval=5 --set rounds=6"
OUTER = "--set outer_learning_rate=0.7 --set outer_momentum=0.9"
KILL = '[[fault]]\nkind = "kill"\nlearner = 1\nat_merge = 6\ndown_s = 0.2\n'


@pytest.fixture
def workbench(capsys, monkeypatch, tmp_path):
    """A function that runs a command, which must succeed, and returns the JSON that it prints."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("OMP_NUM_THREADS", "1")  # PyTorch's threads spin while they wait for a core

    def run(line, *script):
        capsys.readouterr()
        code = main([*line.split(), "--json", *(("--", *map(str, script)) if script else ())])
        output = capsys.readouterr()
        assert code == 0, output
        return json.loads(output.out)

    return run


def exported(workbench, run):
    workbench(f"export {run} --format safetensors --out {run}.safetensors")
    return load_file(f"{run}.safetensors")


def weights_of(*command):
    subprocess.run([*command, "--save", "reference.npz"], check=True)
    with np.load("reference.npz") as file:
        return dict(file)


def distance(left, right):
    assert left.keys() == right.keys()
    return max(np.abs(left[name] - right[name]).max() for name in left)


@needs_reference
def test_a_killed_learner_takes_its_peers_state_and_the_run_replays(workbench, forked_python, tmp_path):
    script = (forked_python, LOOPS / "train_torch.py")
    (tmp_path / "kill.toml").write_text(KILL)
    settings = "--set learners=2 --set quorum=1 --set fragments=3 --set sync_interval=3 --set rounds=30"
    summary = workbench(f"train --clock virtual {settings} --faults kill.toml --out run", *script)
    assert summary["val_loss_last"] < summary["val_loss_first"] - 0.1

    records = records_of(tmp_path / "run")
    (kill,) = of_kind(records, Kind.FAULT_INJECTED)
    later = records[records.index(kill) :]
    (sent,) = of_kind(later, Kind.STATE_SENT)
    (adopted,) = (record for record in of_kind(later, Kind.STATE_ADOPTED) if record.reason == "peer")
    assert (adopted.process, adopted.digest) == (process_of(1), sent.digest)
    assert any(1 in merge.detail["learners"] for merge in of_kind(later[later.index(adopted) :], Kind.MERGED))

    report = workbench("replay run --trust")
    assert (report["bit_exact"], report["merges_compared"]) == (True, 30), report["first_difference"]


@needs_reference
def test_diloco_is_that_of_a_plain_implementation_and_of_torchft_in_both_clocks(workbench, forked_python):
    script = (forked_python, GPT_LOOP, "workbench", "--save")
    virtual = workbench(f"train {DILOCO} {OUTER} --clock virtual --out virtual", *script, "virtual.npz")
    real = workbench(f"train {DILOCO} {OUTER} --out real", *script, "real.npz")
    assert real["digest"] == virtual["digest"]
    weights = exported(workbench, "real")
    for saved_by_script in ("virtual.npz", "real.npz"):
        with np.load(saved_by_script) as file:
            assert distance(weights, dict(file)) == 0
    off = distance(weights, weights_of(forked_python, GPT_LOOP, "diloco"))
    control = distance(weights, weights_of(forked_python, GPT_LOOP, "diloco", "--same-data"))
    print(f"differs by {off:.1e}; with equal data by {control:.1e}")
    assert off < 1e-6 and control > 1e-2

    if python := os.environ.get("TORCHFT_PYTHON"):  # torchft has no build for the project's Python
        assert distance(weights, weights_of(ROOT / ".ci/on-loopback", python, GPT_LOOP, "torchft")) < 1e-6
