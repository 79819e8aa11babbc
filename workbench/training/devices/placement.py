"""Assignment of a host's accelerators to learners, and the line that tells the user (``machine.devices``)."""

import math
from collections.abc import Collection, Sequence

from workbench.config import RunConfig
from workbench.config.capabilities import steps_in_process
from workbench.config.layouts import (
    MESHES,
    count_described_learners,
    find_widest_mesh,
    get_mesh,
    make_all_like,
    with_meshes,
)
from workbench.errors import ConfigError
from workbench.host.accelerators import (
    TPU,
    Accelerator,
    are_exclusive,
    identity_of,
    numbering_trouble,
    plugin_trouble,
    slice_hosts,
    usable,
    visible,
    why_platforms_fail,
    why_unlisted,
    why_unused,
)
from workbench.host.claims import Claim, Holder, Tenant, await_evaluators, claiming
from workbench.host.cores import MODEL, parse_cores, parse_mesh, size_of
from workbench.host.device_dealer import DeviceDealer
from workbench.protocol.records import label_of, process_of
from workbench.training.devices.memory_remedies import as_flags, limit_learners
from workbench.utils.environ import user_environment

AUTO = "auto"
SHARE = "share"
TPU_BOUNDS = {1: "1,1,1", 2: "1,2,1", 4: "2,2,1", 8: "2,4,1"}
"""Shape of the chips that one process can take, by their number."""
TPU_BOUNDS_BY_NAME = {"TPU8i": TPU_BOUNDS | {2: "2,1,1", 4: "4,1,1"}}
"""The same for chips that are wired otherwise."""
LARGE_MODEL_PARAMS = 100_000_000
"""Parameters from which a model does not fall back to the CPU."""
CPU_FALLBACK = "cpu_fallback"

type AcceleratorGroup = tuple[Accelerator, ...]
"""Accelerators of one process; empty for the CPU."""

_learner_claims: list[Claim] = []


def available(config: RunConfig) -> AcceleratorGroup:
    """Return the accelerators that a run may use on this host."""
    if config.machine.accelerator == "cpu":
        return ()
    return usable() if steps_in_process(config) else visible()  # a script has a framework of its own


def check_accelerator(config: RunConfig) -> None:
    """Raise `ConfigError` if ``machine.accelerator`` demands what JAX cannot use here."""
    wanted = config.machine.accelerator
    devices = available(config)
    if wanted in ("gpu", TPU) and not (devices and (devices[0].platform == TPU) == (wanted == TPU)):
        reason = why_unused() or why_unlisted() or "this host has none; allowed here: machine.accelerator = auto"
        raise ConfigError(f"machine.accelerator = {wanted}: {reason}", code="conflict", key="machine.accelerator")


def check_platforms(config: RunConfig) -> None:
    """Raise `ConfigError` if ``JAX_PLATFORMS`` leaves JAX no device on this host."""
    if config.machine.accelerator != "cpu" and (cause := why_platforms_fail()):
        line = f"JAX_PLATFORMS={user_environment()['JAX_PLATFORMS']}, but {cause}; unset it to let JAX choose"
        raise ConfigError(line, code="conflict", key="JAX_PLATFORMS")


def check_slice(hosts: int) -> None:
    """Raise `ConfigError` if a learner over so many hosts is known not to be a whole TPU slice."""
    in_slice, variable = slice_hosts()
    if in_slice and in_slice != hosts:
        whole = f", or one over all with --host N/{in_slice}" if in_slice > 1 else ""
        raise ConfigError(
            f"--host N/{hosts}: a learner over several hosts must be a whole TPU slice, and by {variable} this one has "
            f"{in_slice}; start a learner on each host without --host{whole}",
            code="conflict",
            key="inner.mesh",
        )


def groups_of(config: RunConfig, hosts: int = 1, among: AcceleratorGroup = ()) -> list[AcceleratorGroup]:
    """Return the disjoint groups of accelerators that each hold a learner's mesh, or one host's part of it.

    They are ``among`` these accelerators, by default all that are `available`. Of unequal meshes the widest counts.
    """
    devices = among or available(config)
    if not devices:
        return []
    count = _needed(config, devices, hosts)
    if not steps_in_process(config) and devices[0].platform != TPU and devices[0].kind != "MIG instance":
        count = max(1, len(available(config)) // config.learners)  # a script may have several ranks
    if count > len(devices) or (count > 1 and devices[0].kind == "MIG instance"):
        most = 1 if devices[0].kind == "MIG instance" else len(devices)
        if config.inner.meshes:
            raise ConfigError(
                f"the mesh {find_widest_mesh(config)!r} in inner.meshes needs {count} {devices[0].kind}s in one "
                f"process, which can have {most} here",
                code="conflict",
                key=MESHES,
            )
        changes = {"inner.mesh": f"data={math.gcd(most * devices[0].devices, config.inner.batch_size)}"}
        if are_exclusive(devices) and hosts == 1:
            each = _needed(config.set(changes), devices, hosts)
            changes |= limit_learners(config, len(devices) // each or 1)
        raise ConfigError(
            f"inner.mesh = {config.inner.mesh!r} needs {count} {devices[0].kind}s in one process, which can have "
            f"{most} here; type {as_flags(changes)}",
            code="conflict",
            key="inner.mesh",
        )
    return [devices[first : first + count] for first in range(0, len(devices) - count + 1, count)]


def _needed(config: RunConfig, devices: AcceleratorGroup, hosts: int) -> int:
    return _count_accelerators(find_widest_mesh(config), devices, hosts)


def _count_accelerators(mesh: str, devices: AcceleratorGroup, hosts: int) -> int:
    count = -(-size_of(mesh) // (hosts * devices[0].devices))
    shapes = TPU_BOUNDS if devices[0].platform == TPU else ()
    return min((chips for chips in shapes if chips >= count), default=count)


def listed_group(config: RunConfig, device_slot: int, hosts: int = 1) -> AcceleratorGroup:
    """Return the accelerators that a list in ``machine.devices`` gives a learner; empty without a list."""
    text = config.machine.devices
    devices = available(config)
    if text in (AUTO, SHARE) or not devices:
        return ()
    lists = parse_cores(text)
    count = _needed(make_all_like(config, device_slot), devices, hosts)
    numbers = lists[device_slot % len(lists)]
    odd_shape = devices[0].platform == TPU and len(numbers) not in TPU_BOUNDS
    if len(numbers) < count or numbers[-1] >= len(devices) or odd_shape:
        raise ConfigError(
            f"machine.devices = {text!r}: {label_of(process_of(device_slot))} needs {count} of the "
            f"{devices[0].kind}s 0 to {len(devices) - 1}; type --devices auto",
            code="conflict",
            key="machine.devices",
        )
    return tuple(devices[number] for number in numbers)


def group_of(config: RunConfig, device_slot: int, among: AcceleratorGroup = ()) -> AcceleratorGroup:
    """Return the accelerators of a learner whose run lives on this host.

    ``device_slot`` is its number, or for an added learner the lowest that is vacant. GPUs are shared if there are too
    few. With too few devices that serve only one process, ``auto`` leaves all learners on the CPU, which
    `check_cpu_fallback` refuses for a large model.
    A learner of which `explain_refusal` speaks gets none.
    """
    if explain_refusal(config, device_slot) is not None:
        return ()
    if listed := listed_group(config, device_slot):
        return listed
    if config.inner.meshes:
        return _place_unequal_mesh(config, device_slot, among or available(config))
    groups = groups_of(config, among=among)
    if not groups or (are_exclusive(among or available(config)) and len(groups) < config.learners):
        return ()
    return groups[device_slot % len(groups)]


def explain_refusal(config: RunConfig, device_slot: int) -> str | None:
    """Return why a learner's entry of ``inner.meshes`` does not fit its accelerators on this host; None if it does.

    The others train without that learner. An ``inner.mesh`` that all of them have refuses the run instead.
    """
    devices = available(config)
    if not config.inner.meshes or not devices:
        return None
    mesh = get_mesh(config, device_slot)
    needed = _count_accelerators(mesh, devices, hosts=1)
    offered = 1 if devices[0].kind == "MIG instance" else len(devices)
    if config.machine.devices not in (AUTO, SHARE):
        lists = parse_cores(config.machine.devices)
        offered = min(offered, len(lists[device_slot % len(lists)]))
    if needed <= offered:
        return None
    return f"its mesh {mesh!r} needs {needed} {devices[0].kind}s in one process, which can have {offered} here"


def without_refused_meshes(config: RunConfig) -> RunConfig:
    """Return the run with one device in place of each mesh that does not fit this host."""
    learners = range(count_described_learners(config))
    refused = [learner for learner in learners if explain_refusal(config, learner) is not None]
    return with_meshes(config, dict.fromkeys(refused, ""))


def _place_unequal_mesh(config: RunConfig, device_slot: int, devices: AcceleratorGroup) -> AcceleratorGroup:
    """Return the accelerators of a learner under ``inner.meshes``; see `group_of`."""
    if not devices:
        return ()
    slots = [slot for slot in range(max(config.learners, device_slot + 1)) if explain_refusal(config, slot) is None]
    widths = {slot: _count_accelerators(get_mesh(config, slot), devices, hosts=1) for slot in slots}
    initial_widths = {slot: width for slot, width in widths.items() if slot < config.learners}
    if are_exclusive(devices) and sum(initial_widths.values()) > len(devices):
        return ()

    dealer = DeviceDealer(len(devices), initial_widths, is_aligned=devices[0].platform == TPU)
    row_by_slot = {slot: dealer.deal(slot, width) for slot, width in widths.items()}
    row = row_by_slot[device_slot]
    return devices[row.start : row.stop] if row.stop <= len(devices) else ()


def find_first_slot(config: RunConfig) -> int:
    """Return the first initial learner that this host does not refuse; 0 if it refuses all."""
    return next((slot for slot in range(config.learners) if explain_refusal(config, slot) is None), 0)


def get_first_group(config: RunConfig) -> AcceleratorGroup:
    """Return the accelerators of the first learner that trains here; none if the run trains on the CPU."""
    return group_of(config, find_first_slot(config))


def learner_devices(config: RunConfig, among: AcceleratorGroup = ()) -> AcceleratorGroup:
    """Return the accelerators of all initial learners of a run that lives on this host."""
    groups = (group_of(config, device_slot, among) for device_slot in range(config.learners))
    return tuple(dict.fromkeys(device for group in groups for device in group))


def evaluator_group(
    config: RunConfig, held: Collection[str] = (), remote: bool = False, among: AcceleratorGroup = ()
) -> AcceleratorGroup:
    """Return the accelerators for a run's evaluator; none if it gets no device.

    It takes the last vacant ones, since added learners take the first.

    Parameters
    ----------
    config
        Settings of the run.
    held
        Devices of other work and of added learners, as `identity_of` names them.
    remote
        Whether the learners are started standalone or on Ray.
    among
        The accelerators of the run; by default all that are `available`.
    """
    devices = among or available(config)
    if not devices:
        return ()
    if remote and not steps_in_process(config):  # a script's copies claim nothing, and take all devices of their hosts
        return listed_group(config, 0) or devices
    taken = () if remote else learner_devices(config, among)
    if not remote and not taken:  # the run trains on the CPU
        return ()

    width = evaluation_width(config) if steps_in_process(config) else len(group_of(config, 0))
    groups = [devices[first : first + width] for first in range(0, len(devices) - width + 1, width)]
    occupied = {*held, *map(identity_of, taken)}
    if vacant := [group for group in groups if occupied.isdisjoint(map(identity_of, group))]:
        return vacant[-1]
    if are_exclusive(devices) or can_learners_evaluate(config, remote):
        return ()
    return groups[-1] if remote else group_of(config, config.learners - 1, among)


def evaluation_width(config: RunConfig) -> int:
    """Return the accelerators that an evaluation takes here: a whole mesh only if that shards the params."""
    devices = available(config)
    mesh = get_mesh(config, learner=0)
    count = _count_accelerators(mesh, devices, hosts=1)
    shards_params = parse_mesh(mesh).get(MODEL, 1) > 1
    return count if shards_params and count <= len(devices) else 1


def can_learners_evaluate(config: RunConfig, remote: bool = False) -> bool:
    """Return whether learners have accelerators on which they can evaluate between their steps.

    A remote learner cannot read the merged params. A script's ``evaluate`` may change the state of its loop.
    """
    return not remote and steps_in_process(config) and bool(get_first_group(config))


def claim_group(config: RunConfig, learner: int, hosts: int = 1) -> AcceleratorGroup:
    """Return accelerators for a learner that knows of no others on its host: the first group that none has claimed.

    The claim lasts as long as this process. If all groups are taken, one is shared.
    """
    listed = listed_group(config, learner, hosts)
    groups = [listed] if listed else groups_of(make_all_like(config, learner), hosts)
    if not groups:
        return ()
    turns = [groups[(learner + offset) % len(groups)] for offset in range(len(groups))]
    with claiming() as holders:

        def crowding(group: AcceleratorGroup) -> tuple[int, int]:
            tenants = [holder.tenant for holder in holders if not holder.devices.isdisjoint(map(identity_of, group))]
            return tenants.count(Tenant.RUN), len(tenants)

        group = min(turns, key=crowding)
        claim_for_learner(learner, group)
    await_exclusive(group)
    return group


def await_exclusive(claimed: AcceleratorGroup) -> None:
    """Wait until evaluators have given up those of the ``claimed`` devices that cannot be shared."""
    if are_exclusive(claimed):
        await_evaluators(frozenset(map(identity_of, claimed)))


def claim_for_learner(learner: int, group: AcceleratorGroup) -> None:
    """Claim the accelerators of a learner that was not placed with its run."""
    if group:
        holder = Holder(Tenant.RUN, f"learner {learner} of a run", frozenset(map(identity_of, group)))
        _learner_claims.append(Claim(holder))


def release_learner_claims() -> None:
    while _learner_claims:
        _learner_claims.pop().release()


def name_of(group: Sequence[Accelerator]) -> str:
    """Return a group as ``GPU 0`` or ``TPU chip 2+3``; "" for the CPU."""
    return f"{group[0].kind} {'+'.join(device.number for device in group)}" if group else ""


def unused_line(config: RunConfig) -> str:
    """Return a line about accelerators that stay idle although no setting of the run says so, else ""."""
    if config.machine.accelerator == "cpu":
        return ""
    if steps_in_process(config) and (reason := why_unused()):
        return f"training on the CPU, not on the {visible()[0].name}: {reason}"
    platforms = user_environment().get("JAX_PLATFORMS", "")
    if platforms == "cpu" or not (reason := why_unlisted()):
        return ""
    if platforms or not steps_in_process(config):
        return f"learners get no devices of their own: {reason}"
    return f"training on the CPU: {reason}; with JAX_PLATFORMS=cuda,cpu or tpu,cpu JAX tries it all the same"


def trouble_line(config: RunConfig) -> str:
    """Return what went wrong when the accelerators of a run were listed, or is wrong with their plugin, else ""."""
    if not (devices := available(config)):
        return ""
    mismatch = plugin_trouble(devices[0].platform) if steps_in_process(config) else ""
    return "; ".join(filter(None, [devices[0].trouble, numbering_trouble(), mismatch]))


def check_cpu_fallback(config: RunConfig, params: int, in_one_process: bool, is_recorded: bool = False) -> None:
    """Raise `ConfigError` if a large model would compute on the CPU beside idle accelerators, and nobody said so.

    Parameters
    ----------
    config
        Settings of the run.
    params
        Number of the model's parameters, including frozen ones.
    in_one_process
        Whether one process on this host computes for its learners.
    is_recorded
        Whether the run exists, so that its settings cannot change.
    """
    has_chosen_cpu = user_environment().get("JAX_PLATFORMS", "").partition(",")[0] == "cpu"
    if params < LARGE_MODEL_PARAMS or config.machine.accelerator == "cpu" or has_chosen_cpu or not visible():
        return
    if not available(config):
        reason = why_unused()
    elif not in_one_process and not get_first_group(config):
        reason = _too_few_line(config, is_recorded)
    else:
        return
    choice = "set JAX_PLATFORMS=cpu" if is_recorded else "add --set machine.accelerator=cpu"
    raise ConfigError(
        f"{params:,} parameters would train on the CPU while the {visible()[0].name} stays idle: {reason}. "
        f"To use the CPU, {choice}",
        code=CPU_FALLBACK,
        key="machine.accelerator",
    )


def _too_few_line(config: RunConfig, is_recorded: bool = False) -> str:
    """Return why not all learners get devices that serve one process, and what would fit."""
    devices = available(config)
    kind = "TPU chip" if devices[0].platform == TPU else "GPU in compute mode EXCLUSIVE_PROCESS"
    if config.inner.meshes and config.machine.devices in (AUTO, SHARE):
        meshes = [get_mesh(config, learner) for learner in range(config.learners)]
        needed = sum(_count_accelerators(mesh, devices, hosts=1) for mesh in meshes)
        problem = f"a {kind} serves one process, so the learners' meshes need {needed}, and there are {len(devices)}"
        return f"{problem}; choose smaller inner.meshes"
    groups = groups_of(without_refused_meshes(config))
    changes = limit_learners(config, len(groups))
    if not changes:
        return f"a {kind} serves one process, and machine.devices gives one to several learners; type --devices auto"
    needed = config.learners * len(groups[0])
    problem = f"a {kind} serves one process, so {config.learners} learners need {needed}, and there are {len(devices)}"
    return problem if is_recorded else f"{problem}; type {as_flags(changes)}"


def placement_line(config: RunConfig, among: AcceleratorGroup = ()) -> str:
    """Return where the learners of a run on this host will train, "" on a host without accelerators.

    `ConfigError` if the settings ask for what the host cannot give.
    """
    check_accelerator(config)
    check_platforms(config)
    devices = available(config)
    text = config.machine.devices
    if not devices:
        idle = "" if text == AUTO else f"machine.devices = {text!r} has no effect: JAX finds no accelerator here"
        return unused_line(config) or idle
    refusals = _list_refusals(config)
    groups = [group_of(config, device_slot, among) for device_slot in range(config.learners)]
    taken = [device for group in groups for device in group]
    if are_exclusive(devices) and (not taken or len(set(taken)) < len(taken)):
        line = _too_few_line(config)
        if steps_in_process(config):
            line += ", or --clock virtual"
        if text != AUTO or config.machine.accelerator != AUTO:
            raise ConfigError(line, code="conflict", key="learners")
        return f"training on the CPU: {line}"
    places = ", ".join(
        f"{label_of(process_of(device_slot))} on {name_of(group)}" for device_slot, group in enumerate(groups) if group
    )
    kinds = dict.fromkeys(device.description for device in taken)
    shared = "; learners on one GPU split its memory" if len(set(taken)) < len(taken) else ""
    return "; ".join(filter(None, [f"{places} ({'; '.join(kinds)}){shared}", *refusals, trouble_line(config)]))


def _list_refusals(config: RunConfig) -> list[str]:
    """Return a line for each initial learner whose mesh does not fit; `ConfigError` if the rest make no quorum."""
    lines = []
    for learner in range(config.learners):
        if (reason := explain_refusal(config, learner)) is not None:
            lines.append(f"{label_of(process_of(learner))} is refused: {reason}")
    if config.learners - len(lines) < config.quorum:
        line = f"{'; '.join(lines)}; that leaves fewer learners than quorum = {config.quorum}"
        raise ConfigError(line, code="conflict", key=MESHES)
    return lines
