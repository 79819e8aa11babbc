"""Private memory of the syncer's side with eight standalone learners, over that with two (Linux).

Each run trains a decoder of 10M parameters over loopback TCP, with an evaluation, a checkpoint, and another at its
stop. The figure is the peak of ``workbench syncer`` with all its processes, by `tests.benchmarks.footprint_meter`.
"""

import subprocess
import sys
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path

import workbench as wb
from tests.benchmarks.bench_life import FRAGMENTS, SETTINGS, WAIT_LIMIT_S, model_settings
from tests.benchmarks.footprint_meter import FootprintMeter
from tests.benchmarks.rows import Row
from tests.engine.real_runs import until
from workbench.training.checkpoints.checkpoint_files import read_manifest

RATIO_MAX = 1.3
PATIENT = {"start_limit_s": 600, "heartbeat_limit_s": 30, "pull_limit_min_s": 20}
"""Limits for eight learners that share a few cores."""


def address_of(run: Path) -> str:
    with suppress(wb.ConfigError):
        return wb.attach(run).status().get("address", "")
    return ""


def peak_bytes(learners: int) -> int:
    settings = model_settings("448") | SETTINGS | PATIENT | {"learners": learners, "quorum": learners}
    flags = [f"--set={key}={value}" for key, value in settings.items()]
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        meter = stack.enter_context(FootprintMeter(folder))
        out = folder / "run"
        syncer = meter.start("syncer", "--listen", "tcp://127.0.0.1:0", "--out", out, *flags)
        until(lambda: address_of(out), "the syncer listens")
        for learner in range(learners):
            words = ["learner", "--connect", address_of(out), "--learner", str(learner), *flags]
            process = subprocess.Popen([sys.executable, "-m", "workbench", *words], cwd=folder)
            stack.enter_context(process)
            stack.callback(process.kill)
        training = wb.attach(out)
        training.wait(rounds=FRAGMENTS, timeout_s=WAIT_LIMIT_S)
        assert len(read_manifest(out / "snapshots", training.checkpoint())["learners"]) == learners
        training.stop()
        syncer.wait()
        usage = meter.end_stage()
    print(f"{learners} learners, MB:", {name: nbytes // 10**6 for name, nbytes in usage.process_bytes.items()})
    return usage.memory_bytes


def run() -> list[Row]:
    with_two = peak_bytes(2)
    ratio = peak_bytes(8) / with_two
    return [
        Row("syncer's side with two learners", with_two / 1e6, "MB", None, True),
        Row("with eight over two", ratio, "ratio", RATIO_MAX, ratio <= RATIO_MAX),
    ]
