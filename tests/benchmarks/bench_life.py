"""Memory, disk and time of each stage in the life of a run with two learners, beside the estimate (Linux, CPU).

    python -m tests.benchmarks life                          # decoders of 3M, 10M and 30M parameters
    python -m tests.benchmarks.bench_life smollm2            # the published SmolLM2-135M, from the Hugging Face hub
    python -m tests.benchmarks.bench_life 448 768 --stages real virtual
    python -m tests.benchmarks.bench_life 448 --folder runs/life --stages real resume
    python -m tests.benchmarks.bench_life 448 --folder runs/life --stages effect --verbose

A model is ``smollm2``, ``hf:OWNER/NAME``, or the width of a decoder with four layers, a multiple of 64. The stage
``real`` trains in real processes through two checkpoints, a kill with recovery, and SIGTERM. ``resume``, ``replay``,
``what-if``, ``effect`` and ``export`` need its run, which ``--folder`` keeps for a later call. ``virtual`` trains a
run of its own, with a checkpoint. Time limits are the defaults, and a step has 16 tokens.

A line of the table is printed when its stage ends. Memory is that of `tests.benchmarks.footprint_meter`. Bytes a
parameter are the slope between the smallest and the largest model, or for one model its whole peak over its size.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import workbench as wb
from tests.benchmarks.footprint_meter import FootprintMeter, Usage
from tests.benchmarks.rows import Row, at_most, print_rows
from workbench.config.footprint import Work, estimate_footprint, least_footprint
from workbench.config.sizes import sizes_of
from workbench.config.typed_settings import parse_sets

SMOLLM2 = "hf:HuggingFaceTB/SmolLM2-135M"
WIDTHS = ("256", "448", "768")
STAGES = ("real", "resume", "replay", "what-if", "effect", "export", "virtual")
FRAGMENTS = 12
SETTINGS = {
    "learners": 2,
    "model.seq_len": 16,
    "inner.batch_size": 1,
    "inner.learning_rate": 1e-4,
    "machine.threads": 1,
    "data.source": "workbench_manual",
    "eval_every": FRAGMENTS - 2,
    "eval_batches": 1,
    "eval_batch": 1,
    "checkpoint_every": 0,
}
BYTES_PER_PARAMETER_MAX = {Work.REAL: 130, Work.VIRTUAL: 100}
ESTIMATE_OVER_PEAK_MIN = 0.85
ESTIMATE_OVER_PEAK_MAX = 1.5
WAIT_LIMIT_S = 1800.0
COLUMNS = ("stage", "memory, GB", "estimate, GB", "/dev/shm, GB", "disk, GB", "wall time, s", "CPU time, s")


class Stage(NamedTuple):
    """A measured stage, and the work that it belongs to."""

    work: Work
    usage: Usage


def model_settings(model: str) -> dict[str, Any]:
    if not model.isdecimal():
        return {"model.pretrained": SMOLLM2 if model == "smollm2" else model}
    width = int(model)
    sizes = {"layers": 4, "width": width, "heads": width // 64, "kv_heads": width // 64, "mlp": width * 20 // 7}
    return {f"model.{name}": size for name, size in sizes.items()}


class Life:
    """The stages of one model, each made by a command as a user types it."""

    def __init__(self, settings: dict[str, Any], folder: Path, meter: FootprintMeter, verbose: bool) -> None:
        self.config = wb.preset("tiny-4").set(settings)
        self.params = sizes_of(self.config).params
        self.stages: list[Stage] = []
        self._settings = settings
        self._folder = folder
        self._run = folder / "real"
        self._meter = meter
        self._verbose = verbose

    def train(self) -> subprocess.Popen[bytes]:
        """Start the real run, and return its command once every fragment is merged and the weights are evaluated."""
        command = self._meter.start("train", "--out", self._run, *self._flags(rounds=10_000))
        self._await(command, lambda status: status["merges"] >= FRAGMENTS and status["val_loss"] is not None)
        self._report("train", Work.REAL)
        return command

    def real(self) -> None:
        command = self.train()
        run = wb.attach(self._run)
        run.checkpoint()
        self._report("first checkpoint", Work.REAL)

        killed = run.status()["learners"][1]["number"]
        run.kill(1)
        status = self._await(command, lambda status: status["learners"][1].get("stepped", 0) > killed)
        assert status["learners"][1]["fresh_opt_state_at_s"] is None, "the learner did not get its peer's state"
        self._report("kill and recovery", Work.REAL)

        run.checkpoint()
        self._report("second checkpoint", Work.REAL)

        self.terminate(command)

    def resume(self) -> None:
        merges = len(self._merged_rounds())
        command = self._meter.start("resume", self._run, continues=self._run)
        self._await(command, lambda status: status["merges"] >= merges + 4)
        wb.attach(self._run).stop()
        self._finish(command)
        self._report("resume and stop", Work.REAL)

    def replay(self) -> None:
        self._finish(self._meter.start("replay", self._run))
        self._report("replay", Work.REPLAY)

    def what_if(self) -> None:
        out = self._folder / "what-if"
        self._finish(self._meter.start(*self._question(), "--out", out))
        self._report("what-if", Work.WHAT_IF)
        shutil.rmtree(out)

    def effect(self) -> None:
        self._finish(self._meter.start(*self._question(), "--pairs", 2, "--horizon", 2))
        self._report("effect of two pairs", Work.EFFECT)

    def export(self) -> None:
        out = self._folder / "export"
        self._finish(self._meter.start("export", self._run, "--format", "hf", "--out", out))
        self._report("export", None)
        shutil.rmtree(out)

    def virtual(self) -> None:
        out = self._folder / "virtual"
        flags = self._flags(rounds=FRAGMENTS + 4, checkpoint_every=FRAGMENTS)
        self._finish(self._meter.start("train", "--clock", "virtual", "--out", out, *flags))
        assert _newest_checkpoint(out), "the virtual run saved no checkpoint"
        self._report("virtual run", Work.VIRTUAL)
        shutil.rmtree(out)

    def peak_bytes(self, work: Work) -> int:
        """Return the most memory that some work took; of an effect, that of one worker."""
        usages = [stage.usage for stage in self.stages if stage.work == work]
        return max(max(usage.process_bytes.values()) if work == Work.EFFECT else usage.memory_bytes for usage in usages)

    def _flags(self, **changes: Any) -> list[str]:
        return [f"--set={key}={value}" for key, value in (self._settings | changes).items()]

    def _question(self) -> list[object]:
        return ["what-if", self._run, "--set", "merge=mean", "--from-round", self._merged_rounds()[-2]]

    def _merged_rounds(self) -> list[int]:
        return wb.open_tape(self._run)["merges"]["round"].values.tolist()

    def _await(self, command: subprocess.Popen[bytes], is_reached: Callable[[Any], bool]) -> Any:
        """Return the first status of the run that meets a condition."""
        until = time.monotonic() + WAIT_LIMIT_S
        while command.poll() is None and time.monotonic() < until:
            with suppress(wb.ConfigError):  # it does not listen yet
                if is_reached(status := wb.attach(self._run).status()):
                    return status
            time.sleep(0.2)
        raise RuntimeError(f"the run did not get there:\n{self._meter.log.read_text()[-2000:]}")

    def terminate(self, command: subprocess.Popen[bytes]) -> None:
        merges = wb.attach(self._run).status()["merges"]
        self._await(command, lambda status: status["merges"] > merges)  # so that there is something to save
        before = _newest_checkpoint(self._run)
        command.terminate()
        command.wait(WAIT_LIMIT_S)
        newest = _newest_checkpoint(self._run)
        assert newest > before, "SIGTERM saved no checkpoint"
        parts = list((self._run / "snapshots" / str(newest)).glob("L*"))
        assert len(parts) == self.config.learners, "the checkpoint of SIGTERM lacks a learner"
        self._report("SIGTERM", Work.REAL)

    def _finish(self, command: subprocess.Popen[bytes]) -> None:
        if code := command.wait():
            raise RuntimeError(f"{command.args} ended with code {code}:\n{self._meter.log.read_text()[-2000:]}")

    def _report(self, name: str, work: Work | None) -> None:
        usage = self._meter.end_stage()
        estimated = ""
        if work is not None:
            estimate = estimate_footprint(self.config, work)
            self.stages.append(Stage(work, usage))
            estimated = f"{estimate.host_bytes / 1e9:.2f}" + (" a worker" if work == Work.EFFECT else "")
        memory, shared, disk = (f"{n / 1e9:.2f}" for n in (usage.memory_bytes, usage.shared_bytes, usage.disk_bytes))
        if work == Work.EFFECT:  # it starts as many workers as fit, so the sum says nothing about the estimate
            memory += f", {self.peak_bytes(work) / 1e9:.2f} a worker"
        _print_line([name, memory, estimated, shared, disk, f"{usage.wall_s:.0f}", f"{usage.cpu_s:.0f}"])
        if self._verbose:
            print("  MB:", {name: nbytes // 10**6 for name, nbytes in usage.process_bytes.items()}, flush=True)


def _newest_checkpoint(run: Path) -> int:
    return max((int(path.name) for path in (run / "snapshots").iterdir() if path.name.isdecimal()), default=0)


def _print_line(cells: Sequence[str]) -> None:
    print(f"| {cells[0]:<19} | " + " | ".join(f"{cell:>14}" for cell in cells[1:]) + " |", flush=True)


def measure(model: str, folder: Path, stages: Sequence[str], changes: dict[str, Any], verbose: bool = False) -> Life:
    """Take a model through some of `STAGES`, and print their table."""
    folder.mkdir(parents=True, exist_ok=True)
    with FootprintMeter(folder) as meter:
        life = Life(model_settings(model) | SETTINGS | changes, folder, meter, verbose)
        print(f"\n{model}: {life.params:,} parameters\n")
        _print_line(COLUMNS)
        _print_line(["---"] * len(COLUMNS))
        for stage in sorted(stages, key=STAGES.index):
            getattr(life, stage.replace("-", "_"))()
    return life


def rows_of(lives: Sequence[Life]) -> list[Row]:
    """Return the bytes a parameter of each work, and its estimate over its peak for each model."""
    lives = sorted(lives, key=lambda life: life.params)
    rows = []
    for work in dict.fromkeys(stage.work for stage in lives[0].stages):
        slope = lives[-1].peak_bytes(work) / lives[-1].params
        if len(lives) > 1:
            slope = (lives[-1].peak_bytes(work) - lives[0].peak_bytes(work)) / (lives[-1].params - lives[0].params)
        budget = BYTES_PER_PARAMETER_MAX.get(work)
        rows.append(Row(f"{work}, memory", slope, "B/parameter", budget, budget is None or slope <= budget))
        for life in lives:
            ratio = estimate_footprint(life.config, work).host_bytes / life.peak_bytes(work)
            bound = ESTIMATE_OVER_PEAK_MIN if ratio < 1 else ESTIMATE_OVER_PEAK_MAX
            is_met = ESTIMATE_OVER_PEAK_MIN <= ratio <= ESTIMATE_OVER_PEAK_MAX
            rows.append(Row(f"  estimate over peak at {life.params / 1e6:.1f}M", ratio, "ratio", bound, is_met))
            least_bytes = least_footprint(life.config, work, sizes_of(life.config)).host_bytes
            rows.append(at_most("    lower bound over peak", least_bytes / life.peak_bytes(work), 1, "ratio"))
    return rows


def run(words: Sequence[str] = ()) -> list[Row]:
    """Measure the models and stages of a command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("models", nargs="*", default=WIDTHS, metavar="MODEL")
    parser.add_argument("--stages", nargs="+", choices=STAGES, default=STAGES)
    parser.add_argument("--folder", type=Path, help="keep the real run of each model below this folder")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="change a setting")
    parser.add_argument("--verbose", action="store_true", help="also print the peak of each kind of process")
    arguments = parser.parse_args(words)
    lives = []
    for model in arguments.models:
        with tempfile.TemporaryDirectory() as temporary:
            folder = (arguments.folder or Path(temporary)).absolute() / Path(model).name
            lives.append(measure(model, folder, arguments.stages, parse_sets(arguments.set), arguments.verbose))
    print()
    return rows_of(lives)


if __name__ == "__main__":
    results = run(sys.argv[1:])
    print_rows(results)
    sys.exit(0 if all(row.met for row in results) else 1)
