"""Set-up of a call in its caller's process: it computes as a process with certain variables would, but sets none.

JAX creates its backend once, and the caller's own code gets that backend too. So it is created as the caller would have
it, and the call chooses among its devices. Work that needs other CPU threads or more CPU devices gets a CPU client of
its own. Deterministic GPU kernels are an option of our own programs.
"""

import os
import re
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache
from typing import Any

import jax
from jax.extend.backend import clear_backends

from workbench.host import jax_internals
from workbench.host.accelerators import (
    CUDA,
    SELECTED_BY,
    Accelerator,
    are_exclusive,
    has_plugin,
    usable,
    why_platforms_fail,
    why_unlisted,
)
from workbench.training.devices.environment import (
    DETERMINISTIC,
    FLAGS,
    ON_DEMAND,
    PLATFORMS,
    PRECISION,
    VARIABLE,
    device_used,
    holds_accelerator,
    thread_variable,
)
from workbench.utils.call_scope import CallSetup, GuestCall, after_last_call

DEVICE_COUNT_FLAG = re.compile(r"--xla_force_host_platform_device_count=(\d+)")
DETERMINISTIC_OPTION = ("xla_gpu_deterministic_ops", True)

_lock = threading.Lock()
_lasting_flags: list[str] | None = None
"""Flags of a recorded run with which a call has started XLA, which reads them only once; None if no call has."""
_is_backend_temporary = False
"""Whether JAX's backend lacks the host's accelerators, and so ends with the last call."""


def set_up_call(call: GuestCall, variables: Mapping[str, str], *, mesh_size: int, is_script: bool) -> CallSetup:
    """Enter the JAX contexts of a call, and return its set-up.

    Parameters
    ----------
    call : GuestCall
    variables : dict
        Those that a process of its own would get.
    mesh_size : int
        Devices of one learner.
    is_script : bool
        Whether the learners are copies of a script, for which the flags and accelerators are meant.
    """
    variables = dict(variables)
    user_flags = os.environ.get(FLAGS, "").split()
    added_flags = [flag for flag in variables.get(FLAGS, "").split() if flag not in user_flags]
    scoped_flags = [flag for flag in added_flags if is_script or _can_be_scoped(flag)]
    with _lock:
        if not device_used():
            _start_backend(variables, [flag for flag in added_flags if flag not in scoped_flags])
        is_on_cpu = variables.get(PLATFORMS) == "cpu" or not holds_accelerator()
        cpu_devices = _choose_cpu_devices(variables, mesh_size if is_on_cpu else 1)

    devices = cpu_devices if is_on_cpu else _choose_accelerators(variables)
    if devices:
        call.contexts.enter_context(jax.default_device(devices[0]))
    if PRECISION in variables:
        call.contexts.enter_context(jax.default_matmul_precision(variables[PRECISION]))

    if is_on_cpu and PLATFORMS in variables:
        variables[PLATFORMS] = "cpu"
    if not is_script:
        variables |= _flags_in_force(user_flags, added_flags, scoped_flags)
    is_deterministic = DETERMINISTIC in scoped_flags and not is_on_cpu and jax.default_backend() == "gpu"
    return CallSetup(
        variables=variables,
        devices=devices,
        host_device=cpu_devices[0] if cpu_devices else "cpu",
        compiler_options=(DETERMINISTIC_OPTION,) if is_deterministic else (),
    )


def _can_be_scoped(flag: str) -> bool:
    return flag == DETERMINISTIC or bool(DEVICE_COUNT_FLAG.fullmatch(flag))


def _flags_in_force(user_flags: list[str], added_flags: list[str], scoped_flags: list[str]) -> dict[str, str]:
    """Return ``XLA_FLAGS`` as a run records it: without flags that came too late, and with those that cannot end."""
    lasting_flags = _lasting_flags or []
    if not added_flags and not lasting_flags:
        return {}
    granted_flags = [flag for flag in added_flags if flag in scoped_flags or flag in lasting_flags]
    return {FLAGS: " ".join(dict.fromkeys([*user_flags, *granted_flags, *lasting_flags]))}


def _start_backend(variables: Mapping[str, str], flags: Sequence[str]) -> None:
    """Create JAX's backend with all the devices that the caller would get, or else for the length of the call."""
    global _is_backend_temporary, _lasting_flags
    callers_platforms = jax.config.jax_platforms
    platforms = _choose_platforms(variables.get(PLATFORMS))
    at_start = {name: value for name, value in variables.items() if _is_needed_at_start(name, value)}
    if platforms == "cpu" and callers_platforms != "cpu" and (usable() or why_unlisted() or why_platforms_fail()):
        # Work on the CPU must not take TPU chips, or memory on every GPU, or hide that the caller's platform fails.
        _is_backend_temporary = True
        after_last_call(_end_temporary_backend)
        at_start = {name: value for name, value in ON_DEMAND.items() if name not in os.environ}
    if _lasting_flags is None:
        _lasting_flags = list(flags)
    if _lasting_flags:
        at_start[FLAGS] = " ".join([*os.environ.get(FLAGS, "").split(), *_lasting_flags])

    jax.config.update("jax_platforms", platforms)
    try:
        with _setting_variables(at_start):
            jax.devices()
            if _lasting_flags:
                jax.jit(lambda: 0).lower().compile()  # a backend may not read its flags before it compiles
    finally:
        jax.config.update("jax_platforms", callers_platforms)


def _choose_platforms(wanted: str | None) -> str | None:
    """Return the ``jax_platforms`` with which a call creates the backend."""
    callers_platforms: str | None = jax.config.jax_platforms
    if wanted is None or jax.distributed.is_initialized():  # the other hosts would wait for this one's devices
        return callers_platforms
    if wanted != "cpu":
        return callers_platforms or wanted
    return "cpu" if usable() or why_unlisted() or has_plugin(CUDA) or why_platforms_fail() else callers_platforms


def _is_needed_at_start(name: str, value: str) -> bool:
    """Return whether only the backend can follow a variable: exclusive devices, MIG, and GPU memory on demand."""
    if name in SELECTED_BY[CUDA] and are_exclusive(usable()):  # the backend opens every GPU that it sees
        return True
    return "TPU" in name or value.startswith("MIG-") or name in ON_DEMAND


def _end_temporary_backend() -> None:
    global _is_backend_temporary
    clear_backends()
    _is_backend_temporary = False


def _choose_accelerators(variables: Mapping[str, str]) -> tuple[Any, ...]:
    """Return the JAX devices of the GPUs that the variables select; none if they leave the backend's devices."""
    accelerators = usable()
    if not accelerators or accelerators[0].kind != "GPU" or are_exclusive(accelerators):
        return ()
    selector = SELECTED_BY[accelerators[0].platform][0]
    selected_ids = variables.get(selector, "").split(",")
    ordinals = [ordinal for gpu_id, ordinal in _find_ordinals(accelerators).items() if gpu_id in selected_ids]
    return tuple(device for device in jax.local_devices() if device.local_hardware_id in ordinals)


def _find_ordinals(gpus: Sequence[Accelerator]) -> dict[str, int]:
    """Return the number that each GPU has in the caller's backend, by its id.

    ``CUDA_DEVICE_ORDER`` would reorder the caller's own devices for good, and comes too late once the backend exists.
    So GPUs are matched by their model, and those of one model are taken to be in the order of ``nvidia-smi``.
    """
    by_position = {gpu.id: ordinal for ordinal, gpu in enumerate(gpus)}
    if any(gpu.id.isdecimal() for gpu in gpus):  # such ids are the backend's own, in the order of their list
        return by_position

    listed = sorted(gpus, key=lambda gpu: gpu.name)
    devices = sorted(jax.local_devices(), key=lambda device: (device.device_kind, device.local_hardware_id))
    if [gpu.name for gpu in listed] != [device.device_kind for device in devices]:
        return by_position
    return {gpu.id: device.local_hardware_id for gpu, device in zip(listed, devices, strict=True)}


def _choose_cpu_devices(variables: Mapping[str, str], needed: int) -> tuple[Any, ...]:
    """Return at least ``needed`` CPU devices with the threads of the variables; none if the default ones will do."""
    threads = variables.get(VARIABLE, thread_variable())
    if needed == 1 and (counts := DEVICE_COUNT_FLAG.findall(variables.get(FLAGS, ""))):
        needed = int(counts[-1])
    if holds_accelerator():
        return _create_cpu_devices(threads, needed)
    present = jax.local_device_count()
    # A lazy replay keeps its arrays from one call to the next, so their device must outlast the backend.
    if threads == thread_variable() and needed <= present and not _is_backend_temporary:
        return ()
    return _create_cpu_devices(threads, max(needed, present))


@cache
def _create_cpu_devices(threads: str, count: int) -> tuple[Any, ...]:
    """Return the devices of a further CPU client; it has a thread for each core if ``threads`` is empty."""
    with _setting_variables({VARIABLE: threads} if threads else {}):
        return jax_internals.create_cpu_devices(count)


@contextmanager
def _setting_variables(variables: Mapping[str, str]) -> Iterator[None]:
    """Set environment variables for the moment in which native code reads them."""
    before = {name: os.environ.get(name) for name in variables}
    os.environ.update(variables)
    try:
        yield
    finally:
        for name, value in before.items():
            if value is None:
                del os.environ[name]
            else:
                os.environ[name] = value
