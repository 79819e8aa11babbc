"""``workbench doctor --target``: what a learner needs on a GPU or TPU, before one is rented."""

from __future__ import annotations

import sys
from typing import Any

import jax

from workbench.accelerator_cost import gpu_compile
from workbench.accelerator_cost.gpu_facts import GPUS, Gpu
from workbench.accelerator_cost.roofline import KERNELS, OTHER, PRODUCTS, Chip
from workbench.accelerator_cost.step_estimate import GIB, MEASURED_SHARE, TARGETS, StepEstimate, estimate_step
from workbench.cli.doctor_host import DeviceHost, diagnose_host
from workbench.cli.doctor_report import Diagnostic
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


def target_report(config: RunConfig, target: str) -> Report:
    """Return what a step needs on one of `GPUS` or `TARGETS`; too little memory is broken."""
    if target not in (known := [*GPUS, *TARGETS]):
        raise ConfigError(f"--target {target} is unknown; allowed: {', '.join(known)}", code="unknown_word")
    stay_on_cpu()
    return _gpu_report(config, target) if target in GPUS else _tpu_report(config, target)


def _gpu_report(config: RunConfig, target: str) -> Report:
    gpu = GPUS[target]
    gpus = size_of(config.inner.mesh)
    attention = gpu_compile.kernel_on(config, gpu)
    limit = gpu_compile.usable_bytes(gpu)
    if not has_plugin(CUDA):
        line = f"--target {target} compiles with JAX's CUDA plugin, which needs Linux but no GPU"
        raise ConfigError(f"{line}; type {plugin_install_command(CUDA)}")
    if mismatch_line(CUDA):
        raise ConfigError(f"--target {target} compiles with JAX's CUDA plugin, but {plugin_trouble(CUDA)}")
    findings = [
        Diagnostic("target", f"{config.preset} on {gpus} x {target} ({gpu.kind})"),
        Diagnostic("method", "compiled by XLA for this GPU; nothing has run or was measured"),
        *(Diagnostic("setting", "without effect", note) for note in idle_in(config, "real")),
        Diagnostic("attention", attention.kernel, attention.note),
    ]
    figures = {"target": target, "chips": gpus, "attention": attention.kernel, "limit_bytes": limit}
    host = DeviceHost.for_target(target)
    override(QUIET_XLA)
    try:
        step = gpu_compile.compile_step(config, gpu)
        remedy = {} if step.memory <= limit else _gpu_remedy(config, gpu, host)
    except jax.errors.JaxRuntimeError as error:
        return [*findings, Diagnostic("compilation", "failed", first_line(error), broken=True)], figures
    learners = gpu_compile.learners_that_fit(step.memory, gpu)
    memory = Diagnostic(
        "memory of a GPU",
        f"{_gpu_size(step.memory)} of {_gpu_size(limit)}, the {MEMORY_SHARE:.0%} that JAX takes; "
        f"{_gpu_size(step.state)} are params and opt_state",
    )
    if learners:
        findings += [memory, _sharing(config, gpu, learners), diagnose_host(config, host, learners)]
    else:
        findings.append(_too_large(memory, remedy, "GPU", host))
    return findings, figures | {"memory_bytes": step.memory, "learners_that_fit": learners, "fits_with": remedy}


def _gpu_remedy(config: RunConfig, gpu: Gpu, host: DeviceHost) -> Changes:
    print("doctor: the step does not fit; compiling smaller ones, which may take minutes", file=sys.stderr, flush=True)
    return host.fit_step(config, lambda changed: gpu_compile.fits_alone(changed, gpu))


def _sharing(config: RunConfig, gpu: Gpu, learners: int) -> Diagnostic:
    """Return how many learners fit on the GPUs of one, and what the run's learners would have of them."""
    gpus = plural(size_of(config.inner.mesh), "GPU")
    value = f"room for {plural(learners, 'learner')} on {gpus}"
    if config.learners > 1:
        share = _gpu_size(gpu_compile.usable_bytes(gpu) / config.learners)
        value += f"; with learners = {config.learners} there, a learner's share of a GPU is {share}"
    if config.learners > learners:
        needed = -(-config.learners // learners) * size_of(config.inner.mesh)
        value += f", so the run needs {needed} GPUs"
    return Diagnostic("sharing", value)


def _gpu_size(num_bytes: float) -> str:
    return byte_size(num_bytes, "GB") if num_bytes >= 1e9 else byte_size(num_bytes, "MB", ",.0f")


def _tpu_report(config: RunConfig, target: str) -> Report:
    chip = TARGETS[target]
    chips = size_of(config.inner.mesh)

    def fits(changed: RunConfig) -> bool:
        return estimate_step(changed, chip).memory <= chip.memory

    host = DeviceHost.for_target(target)
    estimate = estimate_step(config, chip)
    remedy = {} if estimate.memory <= chip.memory else host.fit_step(config, fits)
    findings = [
        Diagnostic("target", f"{config.preset} on {chips} x {target} ({chip.kind})"),
        Diagnostic("method", "an estimate from the traced step; nothing was compiled or measured"),
        *(Diagnostic("setting", "without effect", note) for note in idle_in(config, "real")),
        Diagnostic("attention", estimate.attention.kernel, estimate.attention.note),
        _memory(estimate, chip, remedy, host),
    ]
    if estimate.memory <= chip.memory:
        findings += [*_speed(estimate), diagnose_host(config, host)]
    figures = {
        "target": target,
        "chips": chips,
        "attention": estimate.attention.kernel,
        "memory_bytes": estimate.memory,
        "limit_bytes": int(chip.memory),
        "seconds": estimate.seconds,
        "utilisation": estimate.utilisation,
        "utilisation_range": estimate.utilisation_range,
        "fits_with": remedy,
    }
    return findings, figures


def _memory(estimate: StepEstimate, chip: Chip, remedy: Changes, host: DeviceHost) -> Diagnostic:
    line = Diagnostic(
        "memory of a chip",
        f"{_size(estimate.memory)} of {_size(chip.memory)}, also during a checkpoint; "
        f"{_size(estimate.state)} are params and opt_state",
    )
    if estimate.memory <= TIGHT * chip.memory:
        return line
    if estimate.memory <= chip.memory:
        return line._replace(note="the step barely fits by this estimate, and the compiler may count more")
    return _too_large(line, remedy, "chip", host)


def _too_large(line: Diagnostic, remedy: Changes, device: str, host: DeviceHost) -> Diagnostic:
    if not remedy:
        advice = f"try a larger {device}, a smaller model, or a --mesh over several hosts"
    elif "inner.mesh" in remedy:
        advice = f"it does on {size_of(remedy['inner.mesh'])} {device}s for each learner"
    else:
        advice = "it does with these settings"
    if "learners" in remedy:
        advice += f", and a host with {plural(host.devices, device)} holds {plural(remedy['learners'], 'learner')}"
    return line._replace(note=f"the step does not fit; {advice}", type_this=as_flags(remedy), broken=True)


def _size(num_bytes: float) -> str:
    return byte_size(num_bytes, "GiB") if num_bytes >= GIB else byte_size(num_bytes, "MiB", ",.0f")


def _speed(estimate: StepEstimate) -> list[Diagnostic]:
    names = {PRODUCTS: "products", KERNELS: "attention kernel", OTHER: "other"}
    parts = ", ".join(f"{name} {seconds(estimate.seconds[kind])}" for kind, name in names.items())
    fastest_s = sum(estimate.seconds.values())
    low, high = estimate.utilisation_range
    times = f"{seconds(fastest_s)} to {seconds(fastest_s / MEASURED_SHARE)}"
    return [
        Diagnostic("step", f"{times}, estimated; of the former: {parts}"),
        Diagnostic("MFU", f"{low:.0%} to {high:.0%}, estimated; published runs of larger models lie near the low end"),
    ]
