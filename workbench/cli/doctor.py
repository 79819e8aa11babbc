"""Verbs ``doctor`` and ``bench``: problems of this machine, and its speed."""

from __future__ import annotations

import argparse
import importlib.util
import json
import math
import os
import platform
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rich.text import Text

import workbench
from workbench.cli import dependencies, options, output
from workbench.cli.doctor_report import Diagnostic
from workbench.cli.trial_step import NAME as TRAINING_STEP
from workbench.cli.trial_step import training_step
from workbench.config import RunConfig, load
from workbench.config.capabilities import is_built_in_model, steps_in_process
from workbench.config.layouts import has_listed_layouts, refuse_listed_layouts
from workbench.errors import ConfigError
from workbench.host.accelerators import (
    has_plugin,
    numbering_trouble,
    plugin_install_command,
    plugin_versions,
    visible,
    why_unlisted,
    why_unused,
)
from workbench.host.cores import free_memory, size_of, total_memory, usable_cores
from workbench.host.libraries import LIBRARIES
from workbench.tape.errors import first_line
from workbench.utils.files import sync_descriptor
from workbench.utils.formatting import byte_size, plural
from workbench.utils.keys.redactor import KeyRedactor
from workbench.utils.paths import existing

if TYPE_CHECKING:
    from workbench.engine.microbenchmarks import StepThroughput

PACKAGES = (*LIBRARIES, "xarray", "zarr", "icechunk", "msgspec")
GIB = 2**30
MEMORY_MIN = 2 * GIB
DISK_MIN = 2 * GIB
WRITE_MIN_MB_S = 50.0
WRITE_BYTES = 32 * 2**20
TARGET_PRESET = "llama-1b"


def _install() -> str:
    """Return the command that installs the packages: only a checkout has a Makefile."""
    return "make setup" if (Path(__file__).parents[2] / "Makefile").exists() else "pip install WHEEL_OR_GIT_URL"


def python(folder: Path) -> Iterator[Diagnostic]:
    fits = (3, 11) <= sys.version_info[:2] <= (3, 14)
    note = "" if fits else f"Python {platform.python_version()} is not one of 3.11, 3.12, 3.13, 3.14"
    yield Diagnostic("system", f"{platform.platform()}; workbench {workbench.__version__}")
    yield Diagnostic("python", f"{platform.python_version()} ({sys.executable})", note, "" if fits else _install())


def packages(folder: Path) -> Iterator[Diagnostic]:
    """Yield the versions of the packages that a run's bits and its tape depend on, and of any with a problem."""
    problems = dependencies.unmet()
    command = dependencies.mend_command()
    for name in dict.fromkeys([*PACKAGES, *problems]):
        version = dependencies.installed_version(name)
        note = problems.get(name, "")
        yield Diagnostic(name, version or "missing", note, command if note else "", version is None, "packages")


def bytecode(folder: Path) -> Iterator[Diagnostic]:
    """Yield whether jax is compiled to bytecode; without it each start takes seconds longer."""
    spec = importlib.util.find_spec("jax")
    if spec is None or spec.origin is None:
        return
    if Path(importlib.util.cache_from_source(spec.origin)).exists():
        yield Diagnostic("bytecode", "compiled")
    else:
        site = Path(spec.origin).parent.parent
        note = "the packages are not compiled to bytecode, which slows every start"
        yield Diagnostic("bytecode", "missing", note, f"{sys.executable} -m compileall -qq -j 0 {site}")


def hardware(folder: Path) -> Iterator[Diagnostic]:
    """Yield the accelerators of this host and JAX's plugins, without loading them."""
    for device in visible():
        driver = f", driver {device.driver}" if device.driver else ""
        yield Diagnostic(f"{device.kind} {device.number}", device.description + driver)
    if trouble := next((device.trouble for device in visible()), "") or why_unlisted():
        yield Diagnostic("accelerators", "not listed in full", trouble)
    if trouble := numbering_trouble():
        yield Diagnostic("GPU numbers", "ambiguous", trouble)
    if versions := plugin_versions():
        yield Diagnostic("plugin", versions)


def devices(folder: Path) -> Iterator[Diagnostic]:
    """Yield the devices that JAX sees."""
    import jax

    from workbench.training.devices.process_setup import REPLAY, prepare_process

    accelerators = visible()
    prepare_process(RunConfig(), REPLAY)  # a run may be using most of the memory
    kinds = sorted({device.device_kind for device in jax.devices()})
    value = f"{jax.device_count()} x {', '.join(kinds)} (platform {jax.default_backend()})"
    note = f"the {accelerators[0].name} is idle: {why_unused(with_install=False)}" if why_unused() else ""
    lacks_plugin = note and not has_plugin(accelerators[0].platform)
    remedy = plugin_install_command(accelerators[0].platform) if lacks_plugin else ""
    yield Diagnostic("devices", value, note, remedy)


def cores(folder: Path) -> Iterator[Diagnostic]:
    usable = usable_cores()
    note = "one core: learners take turns" if usable == 1 else ""
    yield Diagnostic("cores", f"{usable} usable of {os.cpu_count()} ({platform.machine()})", note)


def memory(folder: Path) -> Iterator[Diagnostic]:
    free = free_memory()
    note = "little memory is free" if free < MEMORY_MIN else ""
    learners = 1 if len(visible()) == 1 and visible()[0].is_exclusive else 2
    remedy = f"workbench train --set learners={learners}" if note else ""
    yield Diagnostic("memory", f"{byte_size(free, 'GiB')} free of {byte_size(total_memory(), 'GiB')}", note, remedy)


def disk(folder: Path) -> Iterator[Diagnostic]:
    free = shutil.disk_usage(existing(folder)).free
    note = "little space is left for tapes" if free < DISK_MIN else ""
    remedy = "workbench train --out FOLDER (on another disk)" if note else ""
    yield Diagnostic("disk", f"{byte_size(free, 'GiB')} free at {existing(folder)}", note, remedy)


def hard_links(folder: Path) -> Iterator[Diagnostic]:
    """Yield a problem if the folder for runs cannot hold a tape."""
    from workbench.tape.run_folder import has_hard_links

    if not has_hard_links(existing(folder)):
        note = "a tape needs them; Google Drive, gcsfuse and exFAT have none"
        remedy = "workbench train --out FOLDER (on a local disk)"
        yield Diagnostic("hard links", f"none at {existing(folder)}", note, remedy, broken=True)


def tmpfs(folder: Path) -> Iterator[Diagnostic]:
    """Yield the memory file system, which holds blocks that processes share."""
    place = Path("/dev/shm")
    if not place.is_dir():
        yield Diagnostic("tmpfs", "none", "no /dev/shm here; files shared by processes will be on disk")
        return
    usage = shutil.disk_usage(place)
    note = "little space is left on it" if usage.free < GIB else ""
    yield Diagnostic("tmpfs", f"{byte_size(usage.free, 'GiB')} free at {place}", note, f"ls -l {place}" if note else "")


def write_speed(folder: Path) -> Iterator[Diagnostic]:
    """Yield the speed of writing 32 MiB and syncing it, where runs are written."""
    block = os.urandom(WRITE_BYTES)
    with tempfile.TemporaryFile(dir=existing(folder)) as file:
        began = time.perf_counter()
        file.write(block)
        file.flush()
        sync_descriptor(file.fileno())
        speed = WRITE_BYTES / 1e6 / (time.perf_counter() - began)
    note = "a slow disk delays journal and tape" if speed < WRITE_MIN_MB_S else ""
    remedy = "workbench train --out FOLDER (on a faster disk)" if note else ""
    yield Diagnostic("write speed", f"{speed:.0f} MB/s at {existing(folder)}", note, remedy)


def fingerprint(folder: Path) -> Iterator[Diagnostic]:
    """Yield the entries of the fingerprint, on which a run's bits depend, without the versions above."""
    from workbench.training.devices.environment import fingerprint as entries

    for name, value in entries(device=False).items():
        if name not in (*PACKAGES, "device_kind", "plugin", "matmul_precision"):
            yield Diagnostic(name, value or "not set", group="bits depend on")


CHECKS: dict[str, Callable[[Path], Iterator[Diagnostic]]] = {
    "python": python,
    "packages": packages,
    "bytecode": bytecode,
    "hardware": hardware,
    "devices": devices,
    "cores": cores,
    "memory": memory,
    "disk": disk,
    "hard links": hard_links,
    "tmpfs": tmpfs,
    "write speed": write_speed,
    "fingerprint": fingerprint,
}
"""All checks by name, in the order of the table; each takes the folder for runs."""


def add_doctor(parser: options.Parser) -> None:
    parser.flag("--out FOLDER", "folder for runs, to check its disk (default: .)", Path, Path())
    parser.flag("--preset NAME", "report the devices, memory and disk that this preset needs; --selftest trains it")
    parser.flag("--selftest", "train, kill a learner, replay, and measure step overhead and MFU; about two minutes")
    about = (
        f"only check whether --preset (default: {TARGET_PRESET}) fits a device, without needing that "
        "device: compile it for the GPU t4, a100 or h100, or estimate memory and MFU on the TPU v4, v5e, v5p or "
        "v6e"
    )
    parser.flag("--target CHIP", about)
    parser.several("--set KEY=VALUE", "with --preset or --target: change one setting of the preset", dest="sets")
    parser.flag("--mesh AXES", "with --preset or --target: devices of each learner, as in data=4 or data=2,model=2")


def run_doctor(arguments: argparse.Namespace) -> int:
    """Check this machine, make one training step, and show how to fix problems.
    With --selftest the output is a report to paste into a bug report.
    The exit code is 1 if something that the workbench needs is broken, or if the
    preset does not fit the --target or compile for it. Warnings alone give 0.
    """
    if arguments.target is not None:
        return _run_target(arguments)
    if _settings(arguments) and arguments.preset is None:
        raise ConfigError("--set and --mesh need --preset or --target", code="conflict")
    config = None if arguments.preset is None else load(arguments.preset, sets=_settings(arguments))
    # The step and the self-test come first: the checks take a TPU for this process.
    step = _guarded(TRAINING_STEP, lambda: [training_step()])
    trains = not step[0].broken
    tested = _selftest(arguments) if arguments.selftest and trains else []
    findings: list[Diagnostic] = []
    for name, check in CHECKS.items():
        if trains or check is not devices:  # what ended the step may abort this process too
            findings += _guarded(name, partial(check, arguments.out))
    findings += step
    if config is not None and trains:
        findings += needs(config, arguments.out)
    findings += tested
    keys = KeyRedactor()
    findings = [Diagnostic(**keys.data(finding._asdict())) for finding in findings]
    broken = any(finding.broken for finding in findings)
    checks = [finding._asdict() for finding in findings]
    output.print_result(arguments.json, {"ok": not broken, "checks": checks}, _drawn(findings))
    return 1 if broken else 0


def _settings(arguments: argparse.Namespace) -> list[str]:
    return [*arguments.sets, f"inner.mesh={arguments.mesh}"] if arguments.mesh else list(arguments.sets)


def _run_target(arguments: argparse.Namespace) -> int:
    from workbench.cli.doctor_target import target_report

    if arguments.selftest:
        raise ConfigError("--selftest tests this machine, and --target estimates another; give one", code="conflict")
    config = load(arguments.preset or TARGET_PRESET, sets=_settings(arguments))
    refuse_listed_layouts(config, "--target")
    findings, estimate = target_report(config, arguments.target)
    fits = not any(finding.broken for finding in findings)
    report = {"ok": fits, "checks": [finding._asdict() for finding in findings], "estimate": estimate}
    output.print_result(arguments.json, report, _drawn(findings))
    return 0 if fits else 1


def _guarded(name: str, check: Callable[[], Iterable[Diagnostic]]) -> list[Diagnostic]:
    """Return the findings of a check, or its error as one: this verb has to work on a broken machine."""
    try:
        return list(check())
    except Exception as error:
        command = dependencies.mend_command() if isinstance(error, ImportError) else ""
        return [Diagnostic(name, "failed", f"{type(error).__name__}: {first_line(error)}", command, broken=True)]


def _selftest(arguments: argparse.Namespace) -> list[Diagnostic]:
    from workbench.cli.selftest import selftest, selftest_config

    return selftest(selftest_config(arguments.preset, _settings(arguments)), existing(arguments.out))


def needs(config: RunConfig, folder: Path) -> Iterator[Diagnostic]:
    """Yield a run's devices, what a step takes, and what a run and a replay take in all; note what is lacking."""
    from workbench.cli.doctor_host import diagnose_placement
    from workbench.config.footprint import Work
    from workbench.training.devices.placement import available
    from workbench.training.devices.room import Demand, check_room, expected_footprint, size_text

    if available(config):
        placement, config = diagnose_placement(config)
        yield placement
    # A step that is meant for a mesh may not compile for one device.
    if not has_listed_layouts(config) and size_of(config.inner.mesh) == 1 and is_built_in_model(config):
        yield from _guarded("a learner needs", lambda: [need(config)])
    for demand in (
        Demand(config, Work.REAL, folder=folder),
        Demand(config, Work.VIRTUAL, folder=folder),
        Demand(config, Work.REPLAY, is_recorded=True),
    ):
        try:
            note = check_room(demand)
        except ConfigError as refusal:
            note = str(refusal)
        footprint = expected_footprint(demand)
        on_disk = f" and {size_text(footprint.disk_bytes)} of disk" if footprint.disk_bytes else ""
        yield Diagnostic(f"a {demand.work} needs", f"about {size_text(footprint.host_bytes)} of memory{on_disk}", note)


def need(config: RunConfig) -> Diagnostic:
    """Return the memory that a learner's step takes on its device, from the compiler."""
    import numpy as np

    from workbench.training.inner_step.step import get_train_step

    batch = np.zeros((config.inner.batch_size, config.model.seq_len + 1), np.uint8)
    taken = get_train_step(config.model, config.set({"inner.mesh": ""}).inner).measure_memory(batch)
    return Diagnostic("a learner needs", f"{byte_size(taken, 'GB', '.3g')} on its device for a step of {config.preset}")


def _drawn(findings: list[Diagnostic]) -> Iterator[Any]:
    """Yield the findings as a table, those of one group in a row, then the remedies."""
    table: dict[str, list[str]] = {}
    for finding in findings:
        text = f"{finding.name} {finding.value}" if finding.group else finding.value
        table.setdefault(finding.group or finding.name, []).append(text)
    yield output.pairs("", [(name, ", ".join(values)) for name, values in table.items()])
    notes = [finding for finding in findings if finding.note]
    last_with_command = {finding.type_this: finding for finding in notes}
    for finding in notes:
        word, style = ("broken", "red") if finding.broken else ("warning", "yellow")
        yield Text(f"{word}: {finding.name}: {finding.note}", style=style)
        if finding.type_this and last_with_command[finding.type_this] is finding:
            yield f"  type: {finding.type_this}"
    if not notes:
        yield Text("no problems found", style="green")


WARM_S = 0.5
SECONDS_MAX = 600.0
LOAD_MAX = 0.5
"""Most running processes at which the figures are trusted."""


def add_bench(parser: options.Parser) -> None:
    options.add_config(parser)
    parser.flag("--seconds S", "duration of each measurement of steps (default: 8)", float, 8.0)
    parser.flag("--out FILE", "write the figures as JSON, too", Path)


def run_bench(arguments: argparse.Namespace) -> int:
    """Measure this machine's speed without a run.
    It measures the training step in one process, then in as many processes at once
    as there are learners; then a merge, and the transfer of a fragment from a
    learner to the syncer. Compare a run with "tokens/s, each": if one of its
    learners reaches the same, communication and merging cost it nothing. Measure
    while nothing else is running.
    """
    from workbench.training.tensors.default_fragments import fit_fragments

    if not (math.isfinite(arguments.seconds) and 0 < arguments.seconds <= SECONDS_MAX):
        raise ConfigError(f"--seconds {arguments.seconds:g} is not possible; allowed: up to {SECONDS_MAX:g}")
    if arguments.out is not None and os.path.lexists(arguments.out):
        raise ConfigError(f"--out {arguments.out} exists; allowed: a new file")
    config = options.config_of(arguments)
    if not steps_in_process(config):
        raise ConfigError("bench measures the built-in trainer, not a script", code="conflict", key="script.command")
    benchmark = measure(fit_fragments(config), arguments.seconds)
    if arguments.out is not None:
        with arguments.out.open("x", encoding="utf-8") as file:
            file.write(json.dumps(benchmark, indent=2) + "\n")
    output.print_result(arguments.json, benchmark, _speeds(benchmark))
    return 0


def measure(config: RunConfig, seconds: float) -> dict[str, Any]:
    """Return all figures of a configuration.

    ``reference`` has for each number of learners at once rates [tokens/s], durations [s] and memory [bytes]; ``merge``
    and ``wire`` have bytes per second, those of a copy, and their ratio.
    """
    from workbench.algorithms.companions import is_companion
    from workbench.engine import microbenchmarks
    from workbench.training.devices.environment import fingerprint
    from workbench.training.tensors.initial_weights import fragmentation_of

    refuse_listed_layouts(config, "workbench bench")
    load = os.getloadavg()[0]
    reference = []
    for learners in sorted({1, config.learners}):
        _print_stage(f"the step alone, {learners} at once, {seconds:g} s")
        reference.append(_rates(config, learners, seconds)._asdict())
    _print_stage("a merge and a fragment transfer")
    merge = microbenchmarks.merging(config)
    wire = microbenchmarks.wire()
    inner = config.inner
    tensors = fragmentation_of(config).tensors
    return {
        "preset": config.preset,
        "parameters": sum(tensor.size for tensor in tensors if not is_companion(tensor.name)),
        "tokens_a_step": inner.batch_size * inner.gradient_accumulation_steps * config.model.seq_len,
        "learners": config.learners,
        "cores": usable_cores(),
        "load_before": load,
        "threads": config.machine.threads,
        "merge_rule": config.merge,
        "outer": config.outer,
        "reference": reference,
        "merge": {**merge._asdict(), "ratio": merge.ratio},
        "wire": {**wire._asdict(), "ratio": wire.ratio},
        "fingerprint": fingerprint(device=False),
    }


def _rates(config: RunConfig, learners: int, seconds: float) -> StepThroughput:
    from workbench.engine.microbenchmarks import ReferenceFailed, ReferenceWorkers, rates_of

    try:
        with ReferenceWorkers(config, learners) as reference:
            reference.measure(min(WARM_S, seconds))
            return rates_of(reference.measure(seconds))
    except ReferenceFailed as error:
        raise ConfigError(str(error)) from error


def _print_stage(what: str) -> None:
    print(f"measuring: {what}", file=sys.stderr, flush=True)


def _speeds(benchmark: dict[str, Any]) -> Iterator[Any]:
    reference = benchmark["reference"]
    merge = benchmark["merge"]
    wire = benchmark["wire"]
    name = benchmark["preset"] or "this configuration"
    threads = "JAX's own number of" if benchmark["threads"] is None else benchmark["threads"]
    yield (
        f"{name}: {benchmark['parameters']:,} parameters, {benchmark['tokens_a_step']:,} tokens per step; "
        f"{plural(benchmark['cores'], 'core')}, {threads} threads per learner"
    )
    rows = [
        ("tokens/s, each", *(f"{row['tokens_per_s']:,.0f}" for row in reference)),
        ("tokens/s, all", *(f"{row['tokens_per_s_all']:,.0f}" for row in reference)),
        ("step, median", *(f"{row['step_s'] * 1e3:.1f} ms" for row in reference)),
        ("step, 95th percentile", *(f"{row['step_p95_s'] * 1e3:.1f} ms" for row in reference)),
        ("peak memory of a learner", *(byte_size(row["peak_bytes"], "MiB", ",.0f") for row in reference)),
    ]
    heads = ["the step alone", *(f">{plural(row['learners'], 'learner')}" for row in reference)]
    yield output.aligned("", heads, rows)
    rule = f"merge, {benchmark['merge_rule']} + {benchmark['outer']}, {plural(benchmark['learners'], 'learner')}"
    speeds = [
        (what, f"{byte_size(speed['bytes_per_s'], 'GB', '.2f')}/s", f"{speed['ratio']:.2f}")
        for what, speed in ((rule, merge), ("fragment, learner to syncer", wire))
    ]
    yield ""
    yield output.aligned("", ["besides the step", ">speed", ">over a copy"], speeds)
    if benchmark["load_before"] > LOAD_MAX:
        load = f"load {benchmark['load_before']:.1f}"
        yield Text(f"\nother programs were running ({load}): measure again when they are not", style="yellow")
    yield "\nthroughput ratio of a run: tokens/s of one of its learners over 'tokens/s, each'"
    yield "of as many learners at once (1: nothing is lost besides the step)"
