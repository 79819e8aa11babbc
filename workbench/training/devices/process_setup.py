"""Set-up of every process that computes: platform, devices, memory share, threads, determinism, precision.

JAX reads these variables when it creates its backend, so they work in a fork of a process that has only imported it.
`process_variables` decides; `prepare_process` applies that here, and a launcher passes it to `apply_variables` in its
child. A variable or an XLA flag that the user has set wins. In a user's own process, `prepare_process` sets up only
the call that is under way (`workbench.training.devices.guest_setup`).
"""

import logging
import os
import re
import sys
from collections.abc import Mapping, Sequence
from functools import cache

from workbench.config import RunConfig
from workbench.config.capabilities import steps_in_process
from workbench.config.footprint import Work
from workbench.config.layouts import find_widest_mesh
from workbench.config.sizes import ModelSizes
from workbench.host.accelerators import (
    CUDA,
    SELECTED_BY,
    TPU,
    are_exclusive,
    has_plugin,
    listed_order,
    usable,
    why_unlisted,
)
from workbench.host.claims import Tenant
from workbench.host.compile_cache import keep_compiled
from workbench.host.cores import APART, parse_cores, size_of, usable_cores, visible_cores
from workbench.host.priority import BACKGROUND
from workbench.training.devices.environment import (
    DETERMINISTIC,
    FLAGS,
    ON_DEMAND,
    PLATFORMS,
    PRECISION,
    device_used,
    holds_accelerator,
    is_deterministic,
    package_version,
    thread_variable,
    thread_variables,
    use_threads,
)
from workbench.training.devices.placement import (
    TPU_BOUNDS,
    TPU_BOUNDS_BY_NAME,
    AcceleratorGroup,
    available,
    await_exclusive,
    check_accelerator,
    check_platforms,
    check_slice,
    claim_for_learner,
    claim_group,
    evaluator_group,
    find_first_slot,
    group_of,
    listed_group,
    trouble_line,
    unused_line,
)
from workbench.training.devices.scheduler import PLACED, Placement, place
from workbench.training.devices.workload import MEMORY_SHARE, Workload
from workbench.utils.call_scope import CallSetup, GuestCall, guest_call, work_variable
from workbench.utils.environ import override, user_environment

logger = logging.getLogger(__name__)

LEARNER = "learner"
PREPARE = "prepare"
EVALUATOR = "evaluator"
VIRTUAL = "virtual"
"""Role of a process that computes for all learners of a virtual run or a sweep cell."""
REPLAY = "replay"
"""Role of a process that computes for all learners of a replay or a what-if."""
COMPUTING = (LEARNER, PREPARE, EVALUATOR, VIRTUAL, REPLAY)

FRACTION = "XLA_CLIENT_MEM_FRACTION"
ON_CPU = {PLATFORMS: "cpu"}
TPU_PORT = 8476
"""Port of the TPU runtime of the process with chip 0; the others follow."""
PLAIN_FLAG = re.compile(r"--xla_(?!dump)\w+(=(true|false|\d+))?")
"""XLA flags that are taken over from a tape: none that names a file."""
PRECISIONS = ("default", "high", "highest", "bfloat16", "tensorfloat32", "float32")

type Fingerprints = Sequence[Mapping[str, str]]

_placement = Placement()
"""Of this process, if it computes for all learners."""


def prepare_process(
    config: RunConfig,
    role: str,
    device_slot: int = 0,
    *,
    remote: bool = False,
    hosts: int = 1,
    recorded: Fingerprints = (),
    sizes: ModelSizes | None = None,
) -> None:
    """Give this process the `process_variables` of its role, as far as JAX has not read them yet.

    One that computes for all learners is placed first, for a model of these ``sizes``. `ConfigError` if its TPU chips
    are held, or if the settings of a run that trains cannot be met here. The verdict of a replay names differences.
    A guest call is set up once, and leaves the process as it was.
    """
    computes_for_all = role in (VIRTUAL, REPLAY)
    call = guest_call() if computes_for_all else None
    if computes_for_all:
        keep_compiled()
    if role != REPLAY:
        check_accelerator(config)
        if call is None and not holds_accelerator():  # whose bits do not depend on the threads of the host
            use_threads(config.machine.threads)
        _say_once(unused_line(config) or trouble_line(config))

    was_on_cpu = _agreed(recorded, "device_kind") == "cpu"
    is_first_use = not device_used()
    if is_first_use and not was_on_cpu:
        check_platforms(config)
    if is_first_use and computes_for_all:
        work = Work.VIRTUAL if role == VIRTUAL else Work.WHAT_IF
        _place_this_process(Workload(config, work, sizes, was_on_cpu))
    if call is not None:
        _prepare_call(call, config, role, recorded)
    elif is_first_use:
        apply_variables(process_variables(config, role, device_slot, remote=remote, hosts=hosts, recorded=recorded))
    if not is_first_use and role != REPLAY and not was_on_cpu:
        _say_once(_too_late(config))


def _prepare_call(call: GuestCall, config: RunConfig, role: str, recorded: Fingerprints) -> None:
    import jax

    from workbench.training.devices.guest_setup import set_up_call  # loads JAX

    if call.is_prepared:
        return
    if call.setup.devices:
        call.contexts.enter_context(jax.default_device(None))
    call.setup = CallSetup()  # that of an enclosing call must not count as a choice of the user

    variables = process_variables(config, role, recorded=recorded)
    is_script = not steps_in_process(config)
    needs_cpu = is_script or config.machine.accelerator == "cpu" or _agreed(recorded, "device_kind") == "cpu"
    if holds_accelerator() and not needs_cpu and variables.get(PLATFORMS) == "cpu":
        del variables[PLATFORMS]  # the caller's JAX has found accelerators that we cannot list
    call.setup = set_up_call(call, variables, mesh_size=size_of(find_widest_mesh(config)), is_script=is_script)
    call.is_prepared = True


def _place_this_process(workload: Workload) -> None:
    global _placement
    _placement.release()
    _placement = Placement()
    if PLACED in os.environ or not steps_in_process(workload.config):  # a script's program places its copies
        return
    if workload.devices or BACKGROUND in os.environ:
        _placement = place([workload], Tenant.PROCESS, "a virtual run or replay")


def placed_devices(config: RunConfig) -> AcceleratorGroup:
    """Return the accelerators of this process, if it computes for all learners."""
    return _placement.devices or available(config)


def stay_on_cpu() -> None:
    """Leave the accelerators to other processes, until `prepare_process` says otherwise.

    Orbax, for one, creates JAX's backend to read a checkpoint of format 1, and that would take all TPU chips.
    """
    if not device_used() and (usable() or why_unlisted() or has_plugin(CUDA)):
        apply_variables(ON_CPU)


def apply_variables(variables: Mapping[str, str]) -> None:
    """Set variables in this process, also those that JAX has read at its import."""
    override(variables)
    if jax := sys.modules.get("jax"):
        for name in (PLATFORMS, PRECISION):
            if name in variables:
                jax.config.update(name.lower(), variables[name])


def process_variables(
    config: RunConfig,
    role: str,
    device_slot: int = 0,
    *,
    remote: bool = False,
    hosts: int = 1,
    recorded: Fingerprints = (),
    group: AcceleratorGroup | None = None,
) -> dict[str, str]:
    """Return the variables that a process needs before it uses a device.

    Parameters
    ----------
    config : RunConfig
    role : str
        One of `COMPUTING`; any other, such as the syncer's, stays on the CPU.
    device_slot : int
        Of a learner; see `group_of`.
    remote : bool
        Whether the run's learners are started standalone or on Ray, so that their number on this host is unknown.
    hosts : int
        Hosts over which this learner's mesh is laid.
    recorded : sequence of dict
        Fingerprints of the learners of a recorded run, whose bits this process is to compute again.
    group : tuple of Accelerator, optional
        Of an evaluator that its supervisor has placed; empty for the CPU.
    """
    if role not in COMPUTING:
        runs_optimizer = role == "syncer" and config.inner.payload == "gradient"  # with the threads that a replay has
        return (thread_variables(_threads(config, EVALUATOR, remote, ())) if runs_optimizer else {}) | ON_CPU
    variables = thread_variables(_threads(config, role, remote, recorded)) | _precision(recorded)
    was_on_cpu = _agreed(recorded, "device_kind") == "cpu"
    placed = {} if was_on_cpu else _device_variables(config, role, device_slot, remote, hosts, group)
    on_gpu = bool(placed) and available(config)[0].platform != TPU
    flags = _recorded_flags(recorded) or ([DETERMINISTIC] if on_gpu and config.machine.deterministic else [])
    if placed and not steps_in_process(config):  # the devices are the script's, which does not inherit this variable
        placed[PLATFORMS] = "cpu"
    return variables | _with_flags(flags) | (placed or (ON_CPU if was_on_cpu else _unplaced(config)))


def selecting(group: AcceleratorGroup) -> dict[str, str]:
    """Return the variables that leave only these accelerators to a process, which divides them among its children."""
    if not group:
        return {}
    names = SELECTED_BY[group[0].platform]
    ids = ",".join(device.id for device in group)
    return {name: ids for name in names if name in (names[0], *user_environment())}


def restricted_to(group: AcceleratorGroup) -> dict[str, str]:
    """Return the variables with which a process computes on these accelerators only."""
    if not group or group[0].platform != TPU:
        return selecting(group)
    port = TPU_PORT + int(group[0].id)
    bounds = TPU_BOUNDS_BY_NAME.get(group[0].name, TPU_BOUNDS)[len(group)]
    return {  # a slice of its own; libtpu knows the bounds under two names, and GKE sets one pair for the whole slice
        **selecting(group),
        "TPU_CHIPS_PER_PROCESS_BOUNDS": bounds,
        "TPU_CHIPS_PER_HOST_BOUNDS": bounds,
        "TPU_PROCESS_BOUNDS": "1,1,1",
        "TPU_HOST_BOUNDS": "1,1,1",
        "TPU_PROCESS_ADDRESSES": f"localhost:{port}",
        "TPU_PROCESS_PORT": str(port),
        "CLOUD_TPU_TASK_ID": "0",
        "ALLOW_MULTIPLE_LIBTPU_LOAD": "1",
    }


def threads_of(config: RunConfig) -> int | None:
    """Return the threads of a learner whose run lives on this host: as configured, else its share of the cores.

    None lets JAX take a thread for each visible core. With at least as many learners as cores, one thread each was
    faster by a sixth (tiny-4 on two cores).
    """
    machine = config.machine
    if machine.threads is not None:
        return machine.threads
    if thread_variable() or parse_cores(machine.cores):
        return None
    if machine.cores == APART:
        return max(1, (usable_cores() - 1) // config.learners)
    return _share_of_cores(config.learners)


def _share_of_cores(processes: int) -> int | None:
    share = max(1, usable_cores() // processes)
    return share if share < visible_cores() else None


def _threads(config: RunConfig, role: str, remote: bool, recorded: Fingerprints) -> int | None:
    if role in (LEARNER, PREPARE, EVALUATOR) and not remote:
        return threads_of(config)
    if role != REPLAY and config.machine.threads:
        return config.machine.threads
    if thread_variable():
        return None
    if recorded:
        return int(number) if (number := _agreed(recorded, "nproc")).isdecimal() else None
    return _share_of_cores(1)


def _device_variables(
    config: RunConfig, role: str, device_slot: int, remote: bool, hosts: int, group: AcceleratorGroup | None
) -> dict[str, str]:
    """Return which accelerators a process sees and how much of their memory it takes; empty for the CPU."""
    if not (devices := available(config)):
        return {}
    on_tpu = devices[0].platform == TPU
    # With the platform named, a broken plugin is an error, and no silent run on the CPU. Custom rules run on the CPU.
    variables = {PLATFORMS: f"{devices[0].platform},cpu"}
    if role in (VIRTUAL, REPLAY):
        if (group := placed_devices(config)) != devices:
            variables |= restricted_to(group)
        elif on_tpu and steps_in_process(config):
            variables |= _this_host_alone(devices)
        else:
            variables |= listed_order()
        return variables | _memory(ON_DEMAND, on_tpu)
    if on_tpu and hosts > 1:  # the slice's own topology connects a learner's hosts
        check_slice(hosts)
        claim_for_learner(device_slot, devices)
        await_exclusive(devices)
        return variables
    if role == EVALUATOR:
        group = evaluator_group(config, remote=remote) if group is None else group
    elif remote and not steps_in_process(config):  # a script takes all devices of its host, unless it has a list
        group = listed_group(config, device_slot) or devices
    elif role == PREPARE and remote:
        group = () if are_exclusive(devices) else devices[-1:]
    elif remote:
        group = claim_group(config, device_slot, hosts)
    else:
        if role != LEARNER:  # preparation checks that a learner fits, and ends before they start
            device_slot = find_first_slot(config)
        group = group_of(config, device_slot)
    if not group:
        return {}
    memory = ON_DEMAND if remote or role == EVALUATOR else _memory_share(config, group, device_slot)
    return variables | restricted_to(group) | _memory(memory, on_tpu)


def _this_host_alone(chips: AcceleratorGroup) -> dict[str, str]:
    """Return the bounds of this host's chips; without them the TPU runtime waits for every host of the slice."""
    if user_environment().get("TPU_PROCESS_BOUNDS") == "1,1,1":
        return {}
    return restricted_to(chips[: max(count for count in TPU_BOUNDS if count <= len(chips))])


def _memory_share(config: RunConfig, group: AcceleratorGroup, device_slot: int) -> dict[str, str]:
    others = [group_of(config, other) for other in range(max(config.learners, device_slot)) if other != device_slot]
    sharers = 1 + max(sum(device in other for other in others) for device in group)
    if sharers == 1:
        return {}
    return ON_DEMAND if device_slot >= config.learners else {FRACTION: f"{MEMORY_SHARE / sharers:.3f}"}


def _memory(variables: Mapping[str, str], on_tpu: bool) -> dict[str, str]:
    chosen = {name.replace("XLA_PYTHON_CLIENT_MEM", "XLA_CLIENT_MEM") for name in user_environment()}
    return {name: value for name, value in variables.items() if name not in chosen and not on_tpu}


def _unplaced(config: RunConfig) -> dict[str, str]:
    """Return the platform of a process that is given no accelerator: JAX would take any that it finds."""
    if config.machine.accelerator == "cpu" or usable():
        return ON_CPU
    if not why_unlisted():  # without a GPU, the CUDA plugin prints a traceback unless the CPU is asked for
        return ON_CPU if has_plugin(CUDA) and PLATFORMS not in user_environment() else {}
    chosen = user_environment().get(PLATFORMS) if steps_in_process(config) else ""
    return {PLATFORMS: chosen or "cpu"}


def _with_flags(flags: Sequence[str]) -> dict[str, str]:
    """Return ``XLA_FLAGS`` with those of the flags that the user has not set either way."""
    user_flags = user_environment().get("XLA_FLAGS", "")
    names = {flag.partition("=")[0] for flag in user_flags.split()}
    added = [flag for flag in flags if flag.partition("=")[0] not in names]
    return {"XLA_FLAGS": " ".join([user_flags, *added]).strip()} if added else {}


def _recorded_flags(recorded: Fingerprints) -> list[str]:
    flags = _agreed(recorded, "xla_flags").split()
    if _agreed(recorded, "jaxlib") != package_version("jaxlib"):  # XLA aborts on a flag that it does not know
        return [flag for flag in flags if flag == DETERMINISTIC]
    return [flag for flag in flags if PLAIN_FLAG.fullmatch(flag)]


def _precision(recorded: Fingerprints) -> dict[str, str]:
    precision = _agreed(recorded, "matmul_precision")
    return {PRECISION: precision} if precision in PRECISIONS and PRECISION not in user_environment() else {}


def _agreed(recorded: Fingerprints, name: str) -> str:
    """Return an entry on which all fingerprints agree, else ""."""
    values = {str(fingerprint.get(name, "")) for fingerprint in recorded}
    return values.pop() if len(values) == 1 else ""


def _too_late(config: RunConfig) -> str:
    """Return what a new run lacks in a process whose backend exists already, else ""."""
    if not steps_in_process(config) or not (devices := available(config)):
        return ""
    if not holds_accelerator():
        return f"training on the CPU, which this process has chosen before; a new one would use the {devices[0].name}"
    if devices[0].platform == TPU or not config.machine.deterministic or is_deterministic(work_variable(FLAGS)):
        return ""
    return f"this run may not replay bit for bit: JAX was used before it; start Python with XLA_FLAGS={DETERMINISTIC}"


@cache
def _say_once(line: str) -> None:
    if line:
        logger.warning("%s", line)
