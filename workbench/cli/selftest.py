"""``workbench doctor --selftest``: a short real run on this host's own devices, with a kill, a replay and speeds."""

import shutil
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from statistics import median

from workbench.analysis.run_summary import summary
from workbench.analysis.utilisation import datasheet_peak, flops_per_token, matmul_rate
from workbench.cli.doctor_report import Diagnostic
from workbench.cli.shell import print_to_stderr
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
from workbench.tape.ledger.book import is_balanced
from workbench.training.devices.environment import fingerprint
from workbench.training.devices.placement import group_of, groups_of, placement_line
from workbench.training.inner_step.attention import kernel_here, kernel_note

MEASURE_S = 8.0
"""Duration of each measurement of steps [s]."""
WAIT_LIMIT_S = 600.0
POLL_EVERY_S = 0.25
ON_ACCELERATOR = {
    "model": {"layers": 4, "width": 1024, "heads": 8, "kv_heads": 4, "mlp": 2816, "seq_len": 1024, "dtype": "bf16"},
    "inner.learning_rate": 3e-4,
    "sync_interval": 96,
}
"""Changes to tiny-4 for a step that keeps an accelerator busy, and compiles quickly: 48M parameters."""


def build_selftest_config(preset: str | None, sets: Sequence[str] = ()) -> RunConfig:
    """Return the config of the test run, which goes on until it is stopped.

    It has two learners, or one if the host's devices serve only one process each and suffice for only one learner.
    Without a ``preset`` it is tiny-4, with a larger model on an accelerator, and ``sets`` are not applied.
    """
    devices = usable()
    changes = ON_ACCELERATOR if devices else {}
    config = load(preset, sets=sets) if preset else load("tiny-4").set(changes)
    refuse_listed_layouts(config, "--selftest")
    learners = 1 if are_exclusive(devices) and len(groups_of(config)) == 1 else 2
    return config.set(learners=learners, quorum=1, rounds=10**6, checkpoint_every=0)


def run_selftest(config: RunConfig, parent: Path) -> list[Diagnostic]:
    """Run all stages in a new folder under ``parent``, which is kept only if one of them fails."""
    folder = Path(tempfile.mkdtemp(prefix="selftest-", dir=parent))
    diagnostics: list[Diagnostic] = []
    began_s = time.monotonic()
    try:
        for diagnostic in _run_stages(config, folder / "run"):
            diagnostics.append(diagnostic)
    except Exception as error:  # the report is what a broken host needs most
        note = f"{type(error).__name__}: {first_line(error)}"
        diagnostics.append(Diagnostic("selftest", "did not finish", note=note, broken=True))

    if any(diagnostic.broken for diagnostic in diagnostics) and any(folder.iterdir()):
        diagnostics.append(Diagnostic("logs", str(folder / "run/logs")))
    else:
        shutil.rmtree(folder)
    return [*diagnostics, Diagnostic("selftest took", f"{time.monotonic() - began_s:.0f} s")]


def _run_stages(config: RunConfig, out: Path) -> Iterator[Diagnostic]:
    """Time the step alone, train with a kill, and replay the run in ``out``; yield the diagnostics of each stage.

    This process uses a device only after all others have ended, as a TPU demands.
    """
    model = config.model
    shape = f"{model.layers} x {model.width}, context {model.seq_len}, batch {config.inner.batch_size}, {model.dtype}"
    yield Diagnostic("test run", f"learners = {config.learners}; {shape}")
    yield Diagnostic("placement", placement_line(config) or "CPU")

    print_to_stderr("selftest: the step alone")
    with ReferenceWorkers(config) as reference:
        reference.measure(MEASURE_S / 8)  # warm-up
        alone = rates_of(reference.measure(MEASURE_S))
    yield Diagnostic("step alone", f"{alone.step_s * 1e3:.1f} ms, {alone.tokens_per_s:,.0f} tokens/s a learner")

    print_to_stderr("selftest: training, and a kill")
    with launch(config, out) as run:
        yield from _train_and_kill(run, config, alone)
    yield _diagnose_training(run)

    print_to_stderr("selftest: replay")
    report = replay(out).report
    if report.bit_exact:
        yield Diagnostic("replay", "bit for bit")
    else:
        yield Diagnostic("replay", "differs", note=report.verdict, broken=True)
    yield Diagnostic("attention", kernel_here(model), note=kernel_note(model))
    yield _diagnose_mfu(config, alone)


def _train_and_kill(run: Run, config: RunConfig, alone: StepThroughput) -> Iterator[Diagnostic]:
    """Compare the steps of a run with the step ``alone``; then kill its last learner, and time the recovery."""
    learners = config.learners
    _wait_until(
        run, lambda: all(_is_merged(_read_records(run), learner) for learner in range(learners)), "first merges"
    )
    warm_up_records = len(_read_records(run))
    time.sleep(max(MEASURE_S, 4 * alone.step_s))
    before_kill = _read_records(run)
    step_s = mean_step_s(before_kill[warm_up_records:], learners)
    step_tokens = config.inner.batch_size * config.inner.gradient_accumulation_steps * config.model.seq_len
    overhead = step_s * alone.tokens_per_s / step_tokens - 1
    yield Diagnostic("step overhead", f"{overhead:+.1%} over the step alone: {step_s * 1e3:.1f} ms a step in the run")

    victim = learners - 1
    killed_s = time.monotonic()
    run.kill(victim)
    _wait_until(
        run,
        lambda: _is_merged_after_joining(_read_records(run)[len(before_kill) :], victim),
        f"L{victim} to be merged after its kill",
    )
    yield Diagnostic("kill", f"L{victim} was merged again after {time.monotonic() - killed_s:.1f} s")


def mean_step_s(records: list[Record], learners: int) -> float:
    """Return the time from one step's end to the next [s]: the median over the learners of each one's mean."""
    steps = [record for record in records if record.kind == Kind.STEP_ENDED]
    means_s = []
    for learner in range(learners):
        ends_ns = [step.time_ns for step in steps if step.process == process_of(learner)]
        if len(ends_ns) > 1:
            means_s.append((ends_ns[-1] - ends_ns[0]) / (len(ends_ns) - 1) / 1e9)
    return median(means_s)


def _read_records(run: Run) -> list[Record]:
    if not run.folder.journal.exists():
        return []
    return read_journal(run.folder.journal).records


def _is_merged(records: list[Record], learner: int) -> bool:
    """Return whether some merge among the records includes a contribution of the learner."""
    return any(record.kind == Kind.MERGED and learner in record.detail["learners"] for record in records)


def _is_merged_after_joining(records: list[Record], learner: int) -> bool:
    """Return whether the records show the learner joining, and then a merge that includes it."""
    for index, record in enumerate(records):
        if record.kind == Kind.LEARNER_JOINED and record.peer == process_of(learner):
            return _is_merged(records[index:], learner)
    return False


def _wait_until(run: Run, condition: Callable[[], bool], awaited: str) -> None:
    """Wait for a condition, which ``awaited`` names in the error of a timeout.

    Raises if the run ends, a learner fails, or `WAIT_LIMIT_S` pass.
    """
    deadline_s = time.monotonic() + WAIT_LIMIT_S
    while not condition():
        if not run.running:
            _, line = run.outcome()
            raise RuntimeError(line or "the run ended early")
        with suppress(ConfigError):  # while the supervisor starts or ends
            for learner in run.status()["learners"]:
                if learner["line"]:  # the error message of a failed process
                    raise RuntimeError(f"{learner['label']}: {learner['line']}")
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"waited {WAIT_LIMIT_S:g} s for {awaited}")
        time.sleep(POLL_EVERY_S)


def _diagnose_training(run: Run) -> Diagnostic:
    """Return whether a run has ended cleanly, with a lower loss and a balanced ledger."""
    results = summary(open_tape(run.path))
    code, line = run.outcome()
    first_loss = results["val_loss_first"]
    last_loss = results["val_loss_last"]
    value = f"{results['merges']:,} merges"
    if first_loss is None or last_loss is None:
        return Diagnostic("training", value, note=line or "the evaluator gave no validation loss", broken=True)

    problem = ""
    if code:
        problem = line
    elif not last_loss < first_loss:  # also if one is NaN
        problem = "the validation loss did not fall"
    if not problem and not is_balanced(results):
        problem = "the token ledger does not balance"
    value += f", validation loss {first_loss:.3f} to {last_loss:.3f}"
    return Diagnostic("training", value, note=problem, broken=bool(problem))


def _diagnose_mfu(config: RunConfig, alone: StepThroughput) -> Diagnostic:
    """Return the MFU of the step alone. Without a data sheet, the peak is the measured rate of a matrix product."""
    # Learners may share a group of accelerators. One on the CPU has the empty group, and counts by itself.
    device_groups = {group_of(config, learner) for learner in range(config.learners)} - {()}
    tokens_per_s = alone.tokens_per_s_all / (len(device_groups) or config.learners)
    achieved = tokens_per_s * flops_per_token(config.model)

    dtype = config.model.dtype
    peak = None
    source = "the data sheet"
    if all(group[0].kind != "MIG instance" for group in device_groups):  # a data sheet is for a whole card
        peak = datasheet_peak(fingerprint()["device_kind"], dtype)
    if not peak:
        peak = matmul_rate(dtype)
        source = f"a large {dtype} product here"
    return Diagnostic("MFU", f"{achieved / peak:.1%}: {achieved / 1e12:.3g} of {peak / 1e12:.3g} TFLOP/s ({source})")
