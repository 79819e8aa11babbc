"""Verb ``doctor``: the problems of this machine, and the commands that solve them.

It has to work on a broken machine, so each check reports its own error, and JAX is first loaded in another process.
"""

import argparse
import importlib.util
import os
import platform
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from rich.text import Text

import workbench
from workbench.cli import dependencies
from workbench.cli.doctor_report import Diagnostic
from workbench.cli.options import Parser
from workbench.cli.output import draw_pairs, print_result
from workbench.cli.shell import choose_exit_code
from workbench.cli.trial_step import NAME as TRAINING_STEP
from workbench.cli.trial_step import try_training_step
from workbench.config import RunConfig, load
from workbench.config.capabilities import is_built_in_model
from workbench.config.layouts import has_listed_layouts, refuse_listed_layouts
from workbench.errors import ConfigError
from workbench.host.accelerators import (
    numbering_trouble,
    plugin_versions,
    visible,
    why_unlisted,
)
from workbench.host.cores import free_memory, size_of, total_memory, usable_cores
from workbench.host.libraries import LIBRARIES
from workbench.tape.errors import first_line
from workbench.utils.files import sync_descriptor
from workbench.utils.formatting import byte_size
from workbench.utils.keys.redactor import KeyRedactor
from workbench.utils.paths import existing

PACKAGES = (*LIBRARIES, "xarray", "zarr", "icechunk", "msgspec")
GIB = 2**30
MEMORY_MIN = 2 * GIB
DISK_MIN = 2 * GIB
"""Free memory and disk space below which the doctor warns [bytes]."""
WRITE_MIN_MB_S = 50.0
WRITE_BYTES = 32 * 2**20
TARGET_PRESET = "llama-1b"


def _warn_if(is_problem: bool, diagnostic: Diagnostic, note: str, remedy: str = "") -> Diagnostic:
    """Return the diagnostic, with the note and the remedy if there is a problem."""
    if is_problem:
        return diagnostic._replace(note=note, type_this=remedy)
    return diagnostic


def check_python(folder: Path) -> Iterator[Diagnostic]:
    """Yield the system and the version of Python."""
    yield Diagnostic("system", f"{platform.platform()}; workbench {workbench.__version__}")
    yield Diagnostic("python", f"{platform.python_version()} ({sys.executable})")


def check_packages(folder: Path) -> Iterator[Diagnostic]:
    """Yield the versions of the packages that a run's bits and its tape depend on, and of any with a problem."""
    problems = dependencies.find_unmet_dependencies()
    command = dependencies.build_repair_command()
    for name in dict.fromkeys([*PACKAGES, *problems]):
        version = dependencies.installed_version(name)
        diagnostic = Diagnostic(name, version or "missing", broken=version is None, group="packages")
        yield _warn_if(name in problems, diagnostic, note=problems.get(name, ""), remedy=command)


def check_bytecode(folder: Path) -> Iterator[Diagnostic]:
    """Yield whether jax is compiled to bytecode; without it each start takes seconds longer."""
    spec = importlib.util.find_spec("jax")
    if spec is None or spec.origin is None:
        return
    if Path(importlib.util.cache_from_source(spec.origin)).exists():
        yield Diagnostic("bytecode", "compiled")
        return
    yield Diagnostic(
        "bytecode",
        "missing",
        note="the packages are not compiled to bytecode, which slows every start",
        type_this=f"{sys.executable} -m compileall -qq -j 0 {Path(spec.origin).parent.parent}",
    )


def check_hardware(folder: Path) -> Iterator[Diagnostic]:
    """Yield the accelerators of this host and JAX's plugins, without loading them."""
    for device in visible():
        description = device.description
        if device.driver:
            description += f", driver {device.driver}"
        yield Diagnostic(f"{device.kind} {device.number}", description)

    if visible() and visible()[0].trouble:
        yield Diagnostic("accelerators", "not listed in full", note=visible()[0].trouble)
    elif trouble := why_unlisted():
        yield Diagnostic("accelerators", "not listed in full", note=trouble)
    if trouble := numbering_trouble():
        yield Diagnostic("GPU numbers", "ambiguous", note=trouble)
    if versions := plugin_versions():
        yield Diagnostic("plugin", versions)


def check_cores(folder: Path) -> Iterator[Diagnostic]:
    cores = usable_cores()
    diagnostic = Diagnostic("cores", f"{cores} usable of {os.cpu_count()} ({platform.machine()})")
    yield _warn_if(cores == 1, diagnostic, note="one core: learners take turns")


def check_memory(folder: Path) -> Iterator[Diagnostic]:
    """Yield the host's free memory. If it is scarce, the remedy is a run with fewer learners."""
    free_bytes = free_memory()
    has_one_exclusive_device = len(visible()) == 1 and visible()[0].is_exclusive  # only one process can use it
    yield _warn_if(
        free_bytes < MEMORY_MIN,
        Diagnostic("memory", f"{byte_size(free_bytes, 'GiB')} free of {byte_size(total_memory(), 'GiB')}"),
        note="little memory is free",
        remedy=f"workbench train --set learners={1 if has_one_exclusive_device else 2}",
    )


def check_disk(folder: Path) -> Iterator[Diagnostic]:
    """Yield the free space at the folder for runs, or at the nearest folder above it that exists."""
    free_bytes = shutil.disk_usage(existing(folder)).free
    yield _warn_if(
        free_bytes < DISK_MIN,
        Diagnostic("disk", f"{byte_size(free_bytes, 'GiB')} free at {existing(folder)}"),
        note="little space is left for tapes",
        remedy="workbench train --out FOLDER (on another disk)",
    )


def check_hard_links(folder: Path) -> Iterator[Diagnostic]:
    """Yield a problem if the folder for runs cannot hold a tape."""
    from workbench.tape.run_folder import has_hard_links

    if not has_hard_links(existing(folder)):
        yield Diagnostic(
            "hard links",
            f"none at {existing(folder)}",
            note="a tape needs them; Google Drive, gcsfuse and exFAT have none",
            type_this="workbench train --out FOLDER (on a local disk)",
            broken=True,
        )


def check_tmpfs(folder: Path) -> Iterator[Diagnostic]:
    """Yield the free space of the memory file system, which holds the blocks that processes share."""
    if not os.path.isdir("/dev/shm"):
        yield Diagnostic("tmpfs", "none", note="no /dev/shm here; files shared by processes will be on disk")
        return
    free_bytes = shutil.disk_usage("/dev/shm").free
    diagnostic = Diagnostic("tmpfs", f"{byte_size(free_bytes, 'GiB')} free at /dev/shm")
    yield _warn_if(free_bytes < GIB, diagnostic, note="little space is left on it", remedy="ls -l /dev/shm")


def check_write_speed(folder: Path) -> Iterator[Diagnostic]:
    """Yield the speed of writing and syncing `WRITE_BYTES` in the folder for runs."""
    block = os.urandom(WRITE_BYTES)
    with tempfile.TemporaryFile(dir=existing(folder)) as file:
        began_s = time.perf_counter()
        file.write(block)
        file.flush()
        sync_descriptor(file.fileno())
        speed_mb_s = WRITE_BYTES / 1e6 / (time.perf_counter() - began_s)
    yield _warn_if(
        speed_mb_s < WRITE_MIN_MB_S,
        Diagnostic("write speed", f"{speed_mb_s:.0f} MB/s at {existing(folder)}"),
        note="a slow disk delays journal and tape",
        remedy="workbench train --out FOLDER (on a faster disk)",
    )


def list_fingerprint(folder: Path) -> Iterator[Diagnostic]:
    """Yield the entries of the fingerprint, on which a run's bits depend, except the versions and the device."""
    from workbench.training.devices.environment import fingerprint

    for name, value in fingerprint(device=False).items():
        if name not in (*PACKAGES, "device_kind", "plugin", "matmul_precision"):
            yield Diagnostic(name, value or "not set", group="bits depend on")


CHECKS: dict[str, Callable[[Path], Iterator[Diagnostic]]] = {
    "python": check_python,
    "packages": check_packages,
    "bytecode": check_bytecode,
    "cores": check_cores,
    "memory": check_memory,
    "disk": check_disk,
    "hard links": check_hard_links,
    "tmpfs": check_tmpfs,
    "write speed": check_write_speed,
    "fingerprint": list_fingerprint,
    "hardware": check_hardware,
}
"""All checks by name, in the order of the table; each takes the folder for runs."""


def add_doctor(parser: Parser) -> None:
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
    sets = list(arguments.sets)
    if arguments.mesh:
        sets.append(f"inner.mesh={arguments.mesh}")
    if arguments.target is None:
        return _print_report(_diagnose_machine(arguments, sets), arguments.json)

    from workbench.cli.doctor_target import diagnose_target

    if arguments.selftest:
        raise ConfigError("--selftest tests this machine, and --target estimates another; give one", code="conflict")
    config = load(arguments.preset or TARGET_PRESET, sets=sets)
    refuse_listed_layouts(config, "--target")
    diagnostics, estimate = diagnose_target(config, arguments.target)
    return _print_report(diagnostics, arguments.json, estimate=estimate)


def _diagnose_machine(arguments: argparse.Namespace, sets: list[str]) -> list[Diagnostic]:
    """Run all checks that the flags ask for, and redact any secret in their results. ``sets`` change the preset."""
    config = None
    if arguments.preset is not None:
        config = load(arguments.preset, sets=sets)
    elif sets:
        raise ConfigError("--set and --mesh need --preset or --target", code="conflict")

    # The self-test precedes the needs, which claim a TPU for this process, so that no other could use it.
    *devices, step = _run_check(TRAINING_STEP, try_training_step)
    selftest_results = []
    if arguments.selftest and not step.broken:
        from workbench.cli.selftest import build_selftest_config, run_selftest

        selftest_results = run_selftest(build_selftest_config(arguments.preset, sets), existing(arguments.out))

    diagnostics = []
    for name, check in CHECKS.items():
        diagnostics += _run_check(name, partial(check, arguments.out))
    diagnostics += [*devices, step]
    if config is not None and not step.broken:  # what ended the step may abort this process too
        from workbench.training.devices.process_setup import REPLAY, prepare_process

        prepare_process(RunConfig(), REPLAY)  # set up as for a replay, since a run may be using most of the memory
        diagnostics += diagnose_needs(config, arguments.out)

    redactor = KeyRedactor()
    return [Diagnostic(**redactor.data(diagnostic._asdict())) for diagnostic in diagnostics + selftest_results]


def _run_check(name: str, check: Callable[[], Iterable[Diagnostic]]) -> list[Diagnostic]:
    """Return the diagnostics of a check, or its error as a diagnostic."""
    try:
        return list(check())
    except Exception as error:
        remedy = ""
        if isinstance(error, ImportError):
            remedy = dependencies.build_repair_command()
        note = f"{type(error).__name__}: {first_line(error)}"
        return [Diagnostic(name, "failed", note=note, type_this=remedy, broken=True)]


def diagnose_needs(config: RunConfig, folder: Path) -> Iterator[Diagnostic]:
    """Yield the devices of a run, the memory of its step, and the memory and disk that training and replay need."""
    from workbench.cli.doctor_host import diagnose_placement
    from workbench.config.footprint import Work
    from workbench.training.devices.placement import available
    from workbench.training.devices.room import Demand, check_room, expected_footprint, size_text

    if available(config):  # there are accelerators that the run may use
        placement, config = diagnose_placement(config)
        yield placement
    # A step that is meant for a mesh may not compile for one device.
    if not has_listed_layouts(config) and size_of(config.inner.mesh) == 1 and is_built_in_model(config):
        yield from _run_check("a learner needs", lambda: [diagnose_step_memory(config)])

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
        value = f"about {size_text(footprint.host_bytes)} of memory"
        if footprint.disk_bytes:
            value += f" and {size_text(footprint.disk_bytes)} of disk"
        yield Diagnostic(f"a {demand.work} needs", value, note=note)


def diagnose_step_memory(config: RunConfig) -> Diagnostic:
    """Compile a learner's step, and return the memory that it takes on its device."""
    import numpy as np

    from workbench.training.inner_step.step import get_train_step

    batch = np.zeros((config.inner.batch_size, config.model.seq_len + 1), np.uint8)
    step = get_train_step(config.model, config.set({"inner.mesh": ""}).inner)
    size = byte_size(step.measure_memory(batch), "GB", ".3g")
    return Diagnostic("a learner needs", f"{size} on its device for a step of {config.preset}")


def _print_report(diagnostics: list[Diagnostic], as_json: bool, **json_entries: Any) -> int:
    """Print the diagnostics, and return the exit code, which is 1 if something is broken.

    ``json_entries`` are further entries of the output of ``--json``.
    """
    is_broken = any(diagnostic.broken for diagnostic in diagnostics)
    data = {"ok": not is_broken, "checks": [diagnostic._asdict() for diagnostic in diagnostics], **json_entries}
    print_result(as_json, data, _render_diagnostics(diagnostics))
    return choose_exit_code(has_failed=is_broken)


def _render_diagnostics(diagnostics: list[Diagnostic]) -> Iterator[Any]:
    """Yield a table in which each group has one row, and then the problems with their remedies."""
    rows: dict[str, list[str]] = {}
    for diagnostic in diagnostics:
        if diagnostic.group:
            rows.setdefault(diagnostic.group, []).append(f"{diagnostic.name} {diagnostic.value}")
        else:
            rows.setdefault(diagnostic.name, []).append(diagnostic.value)
    yield draw_pairs("", [(label, ", ".join(values)) for label, values in rows.items()])

    problems = [diagnostic for diagnostic in diagnostics if diagnostic.note]
    if not problems:
        yield Text("no problems found", style="green")
    last_by_remedy = {problem.type_this: problem for problem in problems}  # a shared remedy is printed once
    for problem in problems:
        text = f"{problem.name}: {problem.note}"
        if problem.broken:
            yield Text(f"broken: {text}", style="red")
        else:
            yield Text(f"warning: {text}", style="yellow")
        if problem.type_this and last_by_remedy[problem.type_this] is problem:
            yield f"  type: {problem.type_this}"
