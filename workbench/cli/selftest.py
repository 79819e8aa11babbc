"""``workbench doctor --selftest``: a short real run on this host's own devices, with a kill, a replay and speeds."""

from __future__ import annotations

import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from statistics import median

from workbench.analysis.run_summary import summary
from workbench.analysis.utilisation import datasheet_peak, flops_per_token, matmul_rate
from workbench.cli.doctor_report import Diagnostic
from workbench.cli.train import is_balanced
from workbench.config import RunConfig, load
from workbench.config.layouts import refuse_listed_layouts
from workbench.engine.launch import launch
from workbench.engine.microbenchmarks import ReferenceWorkers, StepThroughput, rates_of
from workbench.engine.run import Run
from workbench.errors import ConfigError
from workbench.host.accelerators import are_exclusive, usable
from workbench.protocol.records import Kind, Record, process_of
from workbench.replay.exact import replay
from workbench.tape import open_tape
from workbench.tape.errors import first_line
from workbench.tape.journal.file import read_journal
from workbench.training.devices.environment import fingerprint
from workbench.training.devices.placement import group_of, groups_of, placement_line
from workbench.training.inner_step.attention import kernel_here, kernel_note

MEASURE_S = 8.0
"""Duration of each measurement of steps [s]."""
WAIT_LIMIT_S = 600.0
POLL_EVERY_S = 0.25
ON_ACCELERATOR = {
    "model": {"layers": 4, "width": 1024, "heads": 8, "kv_heads": 4, "mlp": 2816, "context": 1024, "dtype": "bf16"},
    "inner.rate": 3e-4,
    "period": 96,
}
"""Changes to tiny-4 for a step that keeps an accelerator busy, and compiles quickly: 48M parameters."""


def selftest_config(preset: str | None, sets: Sequence[str] = ()) -> RunConfig:
    """Return a run without an end, of two learners, or of one if that takes all of a host's exclusive devices."""
    devices = usable()
    overrides = ON_ACCELERATOR if devices else {}
    config = load(preset, sets=sets) if preset else load("tiny-4").set(overrides)
    refuse_listed_layouts(config, "--selftest")
    learners = 1 if are_exclusive(devices) and len(groups_of(config)) == 1 else 2
    return config.set(learners=learners, quorum=1, rounds=10**6, checkpoint_every=0)


def selftest(config: RunConfig, parent: Path) -> list[Diagnostic]:
    """Run all stages in a new folder under ``parent``; it stays only if one of them fails."""
    folder = Path(tempfile.mkdtemp(prefix="selftest-", dir=parent))
    findings: list[Diagnostic] = []
    began = time.monotonic()
    try:
        for finding in _stages(config, folder / "run"):
            findings.append(finding)
    except Exception as error:  # the report is what a broken host needs most
        findings.append(
            Diagnostic("selftest", "did not finish", f"{type(error).__name__}: {first_line(error)}", broken=True)
        )
    if any(finding.broken for finding in findings) and any(folder.iterdir()):
        findings.append(Diagnostic("logs", str(folder / "run" / "logs")))
    else:
        shutil.rmtree(folder)
    return [*findings, Diagnostic("selftest took", f"{time.monotonic() - began:.0f} s")]


def _stages(config: RunConfig, out: Path) -> Iterator[Diagnostic]:
    """Yield the results; this process uses a device only after all others have ended, as a TPU demands."""
    model = config.model
    shape = f"{model.layers} x {model.width}, context {model.seq_len}, batch {config.inner.batch_size}, {model.dtype}"
    yield Diagnostic("test run", f"learners = {config.learners}; {shape}")
    yield Diagnostic("placement", placement_line(config) or "CPU")
    _print_stage("the step alone")
    with ReferenceWorkers(config) as reference:
        reference.measure(MEASURE_S / 8)
        alone = rates_of(reference.measure(MEASURE_S))
    yield Diagnostic("step alone", f"{alone.step_s * 1e3:.1f} ms, {alone.tokens_per_s:,.0f} tokens/s a learner")
    _print_stage("training, and a kill")
    with launch(config, out) as run:
        yield from _train_and_kill(run, config, alone)
    yield _outcome(run)
    _print_stage("replay")
    report = replay(out).report
    problem = "" if report.bit_exact else report.verdict
    yield Diagnostic("replay", "bit for bit" if report.bit_exact else "differs", problem, broken=not report.bit_exact)
    yield Diagnostic("attention", kernel_here(config.model), kernel_note(config.model))
    yield _utilisation(config, alone)


def _train_and_kill(run: Run, config: RunConfig, alone: StepThroughput) -> Iterator[Diagnostic]:
    victim = config.learners - 1
    _wait(run, lambda: all(_merged_since(run, learner, 0) for learner in range(config.learners)), "first merges")
    first = len(_records(run))
    time.sleep(max(MEASURE_S, 4 * alone.step_s))
    calm = _records(run)
    step_s = mean_step_s(calm[first:], config.learners)
    tokens = config.inner.batch_size * config.inner.gradient_accumulation_steps * config.model.seq_len
    overhead = step_s * alone.tokens_per_s / tokens - 1
    yield Diagnostic("step overhead", f"{overhead:+.1%} over the step alone: {step_s * 1e3:.1f} ms a step in the run")
    killed = time.monotonic()
    run.kill(victim)
    _wait(run, lambda: _merged_since(run, victim, len(calm), rejoined=True), f"L{victim} to be merged after its kill")
    yield Diagnostic("kill", f"L{victim} was merged again after {time.monotonic() - killed:.1f} s")


def mean_step_s(records: list[Record], learners: int) -> float:
    """Return the time from one step's end to the next [s]: the mean of each learner, and of those the median."""
    steps = [record for record in records if record.kind == Kind.STEP_ENDED]
    ends = [[step.time_ns for step in steps if step.process == process_of(learner)] for learner in range(learners)]
    return median((times[-1] - times[0]) / (len(times) - 1) / 1e9 for times in ends if len(times) > 1)


def _records(run: Run) -> list[Record]:
    return read_journal(run.folder.journal).records if run.folder.journal.exists() else []


def _merged_since(run: Run, learner: int, start: int, rejoined: bool = False) -> bool:
    """Return whether a merge after record ``start`` holds a learner; if ``rejoined``, after it has joined again."""
    for record in _records(run)[start:]:
        if record.kind == Kind.LEARNER_JOINED and record.peer == process_of(learner):
            rejoined = False
        elif record.kind == Kind.MERGED and not rejoined and learner in record.detail["learners"]:
            return True
    return False


def _wait(run: Run, condition: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + WAIT_LIMIT_S
    while not condition():
        if not run.running:
            raise RuntimeError(run.outcome()[1] or "the run ended early")
        try:
            failures = [learner for learner in run.status()["learners"] if learner["line"]]
        except ConfigError:  # the supervisor starts or ends
            failures = []
        if failures:
            raise RuntimeError(f"{failures[0]['label']}: {failures[0]['line']}")
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {WAIT_LIMIT_S:g} s for {what}")
        time.sleep(POLL_EVERY_S)


def _outcome(run: Run) -> Diagnostic:
    facts = summary(open_tape(run.path))
    code, line = run.outcome()
    first = facts["val_loss_first"]
    last = facts["val_loss_last"]
    value = f"{facts['merges']:,} merges"
    if first is None or last is None:
        return Diagnostic("training", value, line or "the evaluator gave no validation loss", broken=True)
    if code:
        problem = line
    elif last < first:
        problem = ""
    else:
        problem = "the validation loss did not fall"
    problem = problem or ("" if is_balanced(facts) else "the token ledger does not balance")
    return Diagnostic("training", f"{value}, validation loss {first:.3f} to {last:.3f}", problem, broken=bool(problem))


def _utilisation(config: RunConfig, alone: StepThroughput) -> Diagnostic:
    """Return the MFU of the step alone; on a CPU against a product with one learner's threads."""
    groups = {group_of(config, device_slot) for device_slot in range(config.learners)} - {()}
    tokens_per_s = alone.tokens_per_s_all / (len(groups) or config.learners)
    achieved = tokens_per_s * flops_per_token(config.model)
    dtype = config.model.dtype
    whole_card = all(group[0].kind != "MIG instance" for group in groups)
    datasheet = datasheet_peak(fingerprint()["device_kind"], dtype) if whole_card else None
    peak, source = (datasheet, "the data sheet") if datasheet else (matmul_rate(dtype), f"a large {dtype} product here")
    return Diagnostic("MFU", f"{achieved / peak:.1%}: {achieved / 1e12:.3g} of {peak / 1e12:.3g} TFLOP/s ({source})")


def _print_stage(stage: str) -> None:
    print(f"selftest: {stage}", file=sys.stderr, flush=True)
