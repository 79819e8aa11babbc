"""A first day on stand-in hosts with eight devices, from ``doctor`` to an effect."""

import json
import subprocess
import sys
from contextlib import contextmanager

import numpy as np
import pytest

import workbench as wb
from tests import fake_accelerators
from tests.engine.real_runs import PATIENT, TINY, of_kind, records_of, until
from workbench.datasets import corpus_of
from workbench.engine.launch import attach
from workbench.engine.run_files import CONTROL_FILE, read_config
from workbench.protocol.records import EVALUATOR, Kind, process_of
from workbench.training.program import TrainingProgram
from workbench.training.validation import scores

pytestmark = [pytest.mark.usefixtures("real_processes"), pytest.mark.timeout(900)]

LIMIT_S = 300
SETTINGS = {
    **TINY,
    **PATIENT,
    "rounds": 10**6,
    "sync_interval": 4,
    "fragments": 2,
    "quorum": 2,
    "eval_every": 4,
    "eval_batch": 2,
    "checkpoint_every": 0,
    "machine.threads": 1,
}
PRESET = "--preset lab-4 " + " ".join(f"--set {key}={value}" for key, value in SETTINGS.items())
ALL = "01234567"
DAYS = {
    "exclusive GPUs": (
        {"kind": "cuda", "compute_mode": "Exclusive_Process"},
        "--mesh data=3 --set inner.batch_size=3",
        {"wb-prepare": "012", "wb-L0": "012", "wb-L1": "345", "wb-evaluator": "7"},
    ),
    "shared GPUs": (
        {"kind": "cuda"},
        "--set learners=2",
        {"wb-prepare": "0", "wb-L0": "0", "wb-L1": "1", "wb-evaluator": "7"},
    ),
    "v5e-8": (
        {"kind": "tpu"},
        "--mesh data=4 --set inner.batch_size=4",
        {"wb-prepare": "0123", "wb-L0": "0123", "wb-L1": "4567"},
    ),
}
"""A host, what its user first asks for, and the devices of the run's processes after the advice."""


class Host:
    def __init__(self, folder, count=8, **options):
        self.folder = folder
        self.run_folder = folder / "run"
        fake_accelerators.make_host(folder, count=count, **options)

    @contextmanager
    def start(self, line):
        words = [sys.executable, "-m", "workbench", *line.split(), "--json"]
        environment = fake_accelerators.environment_of(self.folder)
        environment["XLA_FLAGS"] = "--xla_backend_optimization_level=0"
        with subprocess.Popen(words, cwd=self.folder, env=environment, stdout=subprocess.PIPE) as process:
            try:
                yield process
            finally:
                process.terminate()

    def call(self, line):
        with self.start(line) as process:
            output, _ = process.communicate(timeout=LIMIT_S)
        assert process.returncode == 0
        return json.loads(output)

    @contextmanager
    def train(self, line, code):
        """Yield the process of a command and its run, which the caller ends, and check the exit code."""
        with self.start(line) as process:
            until(lambda: (self.run_folder / CONTROL_FILE).exists() or process.poll() is not None, "it listens")
            run = attach(self.run_folder)
            until(lambda: run.status()["phase"] == "running", "rounds begin", LIMIT_S)
            yield process, run
            process.communicate(timeout=LIMIT_S)
        assert process.returncode == code

    def records(self, kind):
        return of_kind(records_of(self.run_folder), kind)

    def take_devices(self):
        """Return name and devices of the processes that took accelerators since the last call."""
        taken = set()
        for entry in fake_accelerators.backends_of(self.folder):
            name = entry["process"] if entry["process"].startswith("wb-") else "python"
            selection = entry.get("TPU_VISIBLE_CHIPS") or entry.get("CUDA_VISIBLE_DEVICES") or ALL
            if entry["platform"] != "cpu":
                taken.add((name, "".join(filter(str.isdigit, selection))))
            else:
                assert not name.startswith(("wb-L", "wb-evaluator"))
        return taken


def await_evaluation(run):
    """Wait for the validation loss of a merge that is yet to come."""
    merges = run.status()["merges"]
    until(lambda: (run.status()["val_merges"] or 0) > merges, "a further evaluation", LIMIT_S)


@pytest.mark.slow
@pytest.mark.parametrize("day", DAYS)
def test_a_first_day(day, tmp_path):
    options, wish, devices = DAYS[day]
    host = Host(tmp_path, **options)
    expected = set(devices.items())

    checks = {check["name"]: check for check in host.call(f"doctor {PRESET} {wish}")["checks"]}
    advice = checks["placement"]["type_this"]
    assert advice == ("" if day == "shared GPUs" else "--set learners=2")
    assert host.take_devices() == {("python", ALL)}

    with host.train(f"train {PRESET} {wish} {advice} --out run", code=130) as (process, run):
        await_evaluation(run)
        run.kill(1)
        until(lambda: sum(r.peer == process_of(1) for r in host.records(Kind.LEARNER_JOINED)) >= 2, "L1 is back")
        await_evaluation(run)
        process.terminate()
    assert run.outcome() == (0, "")
    assert host.take_devices() == expected

    with host.train("resume run", code=0) as (_, run):
        await_evaluation(run)
        # Over a few merges of the warmup, the loss may rise.
        run.wait(rounds=host.records(Kind.EVALUATED)[0].steps + 20, timeout_s=LIMIT_S)
        run.stop()
    # Without a vacant device, the first learner's serves the last evaluation, unless a learner has made that too.
    last_evaluator = set() if "wb-evaluator" in devices else {("wb-evaluator", "0")}
    assert host.take_devices() - last_evaluator == expected
    last = host.records(Kind.EVALUATED)[-1]
    assert last.steps == len(host.records(Kind.MERGED))
    assert last.value < host.records(Kind.EVALUATED)[0].value

    assert host.call("replay run")["bit_exact"]
    assert host.take_devices() == {("python", ALL)}

    (effect,) = host.call("what-if run --without kill --pairs 2 --horizon 4")["effects"]
    assert np.isfinite(effect["final_loss_difference"]).tolist() == [True, True]
    workers = host.take_devices()  # as many as the cores and the memory allow
    width = len(devices["wb-L0"])
    groups = [ALL[first : first + width] for first in range(0, len(ALL) - width + 1, width)]
    assert workers in [{("python", group) for group in groups[: last + 1]} for last in range(len(groups))]


@pytest.mark.slow
def test_the_evaluator_gives_its_chip_to_other_work_and_a_learner_computes_the_same_losses(tmp_path):
    host = Host(tmp_path, count=4, kind="tpu")
    with host.train(f"train {PRESET} --set learners=2 --out run", code=0) as (_, run):
        await_evaluation(run)
        host.call(f"train {PRESET} --set learners=1 --set quorum=1 --set rounds=2 --devices 3 --set eval_every=0")
        await_evaluation(run)
        run.add()
        run.add()
        until(lambda: len({record.peer for record in host.records(Kind.LEARNER_JOINED)}) == 4, "all have joined")
        await_evaluation(run)
        in_learner = run.status()
        run.stop()
    starts = host.records(Kind.PROCESS_STARTED)
    assert next(start.detail["device"] for start in starts if start.peer == EVALUATOR) == "TPU chip 3"
    assert [learner["number"] for learner in in_learner["learners"]] == [1] * 4
    config = read_config(host.run_folder)
    params = wb.replay(host.run_folder).weights(in_learner["val_merges"] - 1)
    recomputed = scores(config.model, params, TrainingProgram(config, corpus_of(config)).heldout)
    assert in_learner["val_loss"] == pytest.approx(recomputed.loss, abs=1e-5)
