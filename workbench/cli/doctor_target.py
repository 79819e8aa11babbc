"""``workbench doctor --target``: what a learner needs on a GPU or TPU, before one is rented."""

import math
from typing import Any

import jax

from workbench.accelerator_cost import gpu_compile
from workbench.accelerator_cost.gpu_facts import GPUS
from workbench.accelerator_cost.host_fit import DeviceHost
from workbench.accelerator_cost.roofline import KERNELS, OTHER, PRODUCTS
from workbench.accelerator_cost.step_estimate import GIB, MEASURED_SHARE, TARGETS, StepEstimate, estimate_step
from workbench.cli.doctor_host import diagnose_host
from workbench.cli.doctor_report import Diagnostic
from workbench.cli.shell import print_to_stderr
from workbench.config import RunConfig
from workbench.config.idle_settings import idle_in
from workbench.errors import ConfigError
from workbench.host.accelerators import CUDA, has_plugin, plugin_install_command, plugin_trouble
from workbench.host.cores import size_of
from workbench.host.plugins import mismatch_line
from workbench.tape.errors import first_line
from workbench.training.devices.memory_remedies import Changes, as_flags
from workbench.training.devices.process_setup import MEMORY_SHARE, stay_on_cpu
from workbench.utils.environ import override
from workbench.utils.formatting import byte_size, plural, seconds

TIGHT = 0.95
"""Share of a chip's memory above which a fit is in doubt: the estimate has been 3.5 % below the compiler's figure."""
QUIET_XLA = {"TF_CPP_MIN_LOG_LEVEL": "3"}
"""Keeps XLA from logging a step that is too large as an error in its own calculation; real errors are raised."""

Report = tuple[list[Diagnostic], dict[str, Any]]
"""Lines for people, and figures for ``--json``."""


def diagnose_target(config: RunConfig, target: str) -> Report:
    """Return what a step needs on one of `GPUS` or `TARGETS`. A step that does not fit counts as broken."""
    known = [*GPUS, *TARGETS]
    if target not in known:
        raise ConfigError(f"--target {target} is unknown; allowed: {', '.join(known)}", code="unknown_word")
    stay_on_cpu()
    if target in GPUS:
        return _diagnose_gpu(config, target)
    return _diagnose_tpu(config, target)


def _begin_report(config: RunConfig, target: str, device_kind: str, method: str, attention: Any) -> Report:
    """Return the lines and figures with which the reports on a GPU and on a TPU both begin."""
    chips = size_of(config.inner.mesh)
    diagnostics = [
        Diagnostic("target", f"{config.preset} on {chips} x {target} ({device_kind})"),
        Diagnostic("method", method),
        *(Diagnostic("setting", "without effect", note=note) for note in idle_in(config, clock="real")),
        Diagnostic("attention", attention.kernel, note=attention.note),
    ]
    return diagnostics, {"target": target, "chips": chips, "attention": attention.kernel}


def _diagnose_gpu(config: RunConfig, target: str) -> Report:
    """Compile a learner's step for a GPU, and report its memory and how many learners fit.

    If the step is too large, smaller ones are compiled to find settings that fit. Raises `ConfigError` without a
    working CUDA plugin.
    """
    gpu = GPUS[target]
    attention = gpu_compile.kernel_on(config, gpu)
    limit_bytes = gpu_compile.usable_bytes(gpu)
    requirement = f"--target {target} compiles with JAX's CUDA plugin"
    if not has_plugin(CUDA):
        raise ConfigError(f"{requirement}, which needs Linux but no GPU; type {plugin_install_command(CUDA)}")
    if mismatch_line(CUDA):
        raise ConfigError(f"{requirement}, but {plugin_trouble(CUDA)}")

    method = "compiled by XLA for this GPU; nothing has run or was measured"
    diagnostics, figures = _begin_report(config, target, gpu.kind, method, attention)
    figures["limit_bytes"] = limit_bytes
    host = DeviceHost.for_target(target)
    override(QUIET_XLA)
    remedy: Changes = {}
    try:
        step = gpu_compile.compile_step(config, gpu)
        if step.memory > limit_bytes:
            print_to_stderr("doctor: the step does not fit; compiling smaller ones, which may take minutes")
            remedy = host.fit_step(config, lambda changed: gpu_compile.fits_alone(changed, gpu))
    except jax.errors.JaxRuntimeError as error:
        return [*diagnostics, Diagnostic("compilation", "failed", note=first_line(error), broken=True)], figures

    sharers = gpu_compile.learners_that_fit(step.memory, gpu)
    memory = Diagnostic(
        "memory of a GPU",
        f"{_format_gpu_bytes(step.memory)} of {_format_gpu_bytes(limit_bytes)}, the {MEMORY_SHARE:.0%} that JAX takes; "
        f"{_format_gpu_bytes(step.state)} are params and opt_state",
    )
    if sharers:
        diagnostics += [memory, _diagnose_sharing(config, limit_bytes, sharers), diagnose_host(config, host, sharers)]
    else:
        diagnostics.append(_mark_too_large(memory, remedy, "GPU", host))
    return diagnostics, figures | {"memory_bytes": step.memory, "learners_that_fit": sharers, "fits_with": remedy}


def _diagnose_sharing(config: RunConfig, limit_bytes: float, sharers: int) -> Diagnostic:
    """Return how many learners can share the GPUs of one, and what that means for the learners of this run.

    ``limit_bytes`` is the usable memory of a GPU, and ``sharers`` the number of learners whose steps fit into it.
    """
    learners = config.learners
    mesh_size = size_of(config.inner.mesh)
    value = f"room for {plural(sharers, 'learner')} on {plural(mesh_size, 'GPU')}"
    if learners > 1:
        share = _format_gpu_bytes(limit_bytes / learners)
        value += f"; with learners = {learners} there, a learner's share of a GPU is {share}"
    if learners > sharers:
        value += f", so the run needs {math.ceil(learners / sharers) * mesh_size} GPUs"
    return Diagnostic("sharing", value)


def _format_gpu_bytes(num_bytes: float) -> str:
    if num_bytes < 1e9:
        return byte_size(num_bytes, "MB", ",.0f")
    return byte_size(num_bytes, "GB")


def _diagnose_tpu(config: RunConfig, target: str) -> Report:
    """Estimate the memory and the speed of a learner's step on a TPU; if it is too large, find settings that fit."""
    chip = TARGETS[target]
    host = DeviceHost.for_target(target)
    estimate = estimate_step(config, chip)
    method = "an estimate from the traced step; nothing was compiled or measured"
    diagnostics, figures = _begin_report(config, target, chip.kind, method, estimate.attention)

    memory = Diagnostic(
        "memory of a chip",
        f"{_format_tpu_bytes(estimate.memory)} of {_format_tpu_bytes(chip.memory)}, also during a checkpoint; "
        f"{_format_tpu_bytes(estimate.state)} are params and opt_state",
    )
    remedy: Changes = {}
    if estimate.memory > chip.memory:
        remedy = host.fit_step(config, lambda changed: estimate_step(changed, chip).memory <= chip.memory)
        diagnostics.append(_mark_too_large(memory, remedy, "chip", host))
    else:
        if estimate.memory > TIGHT * chip.memory:
            memory = memory._replace(note="the step barely fits by this estimate, and the compiler may count more")
        diagnostics += [memory, *_diagnose_speed(estimate), diagnose_host(config, host)]

    return diagnostics, figures | {
        "memory_bytes": estimate.memory,
        "limit_bytes": int(chip.memory),
        "seconds": estimate.seconds,
        "utilisation": estimate.utilisation,
        "utilisation_range": estimate.utilisation_range,
        "fits_with": remedy,
    }


def _format_tpu_bytes(num_bytes: float) -> str:
    if num_bytes < GIB:
        return byte_size(num_bytes, "MiB", ",.0f")
    return byte_size(num_bytes, "GiB")


def _diagnose_speed(estimate: StepEstimate) -> list[Diagnostic]:
    """Return the estimated ranges of a step's time and of its MFU. The fastest time is split by kind of operation."""
    names = {PRODUCTS: "products", KERNELS: "attention kernel", OTHER: "other"}
    parts = ", ".join(f"{name} {seconds(estimate.seconds[kind])}" for kind, name in names.items())
    fastest_s = sum(estimate.seconds.values())
    low, high = estimate.utilisation_range
    times = f"{seconds(fastest_s)} to {seconds(fastest_s / MEASURED_SHARE)}"
    return [
        Diagnostic("step", f"{times}, estimated; of the former: {parts}"),
        Diagnostic("MFU", f"{low:.0%} to {high:.0%}, estimated; published runs of larger models lie near the low end"),
    ]


def _mark_too_large(memory: Diagnostic, remedy: Changes, device: str, host: DeviceHost) -> Diagnostic:
    """Return the line on memory as broken, with the remedy. ``device`` is the word for one: "GPU" or "chip"."""
    if not remedy:
        advice = f"try a larger {device}, a smaller model, or a --mesh over several hosts"
    elif "inner.mesh" in remedy:
        advice = f"it does on {size_of(remedy['inner.mesh'])} {device}s for each learner"
    else:
        advice = "it does with these settings"
    if "learners" in remedy:
        advice += f", and a host with {plural(host.devices, device)} holds {plural(remedy['learners'], 'learner')}"
    return memory._replace(note=f"the step does not fit; {advice}", type_this=as_flags(remedy), broken=True)
