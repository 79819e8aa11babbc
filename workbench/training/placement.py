"""Assignment of a host's accelerators to learners, and the line that tells the user (``machine.devices``)."""

from __future__ import annotations

from collections.abc import Sequence

from workbench.config import RunConfig
from workbench.config.capabilities import steps_in_process
from workbench.errors import ConfigError
from workbench.host.accelerators import (
    TPU,
    Accelerator,
    identity_of,
    slice_hosts,
    usable,
    visible,
    why_unlisted,
    why_unused,
)
from workbench.host.claims import Claim, Holder, Tenant, claiming
from workbench.host.cores import parse_cores, size_of
from workbench.host.plugins import mismatch_line
from workbench.protocol.records import label_of, process_of
from workbench.utils.environ import user_environment

AUTO, SHARE = "auto", "share"
TPU_BOUNDS = {1: "1,1,1", 2: "1,2,1", 4: "2,2,1", 8: "2,4,1"}
"""Shape of the chips that one process can take, by their number."""
TPU_BOUNDS_BY_NAME = {"TPU8i": TPU_BOUNDS | {2: "2,1,1", 4: "4,1,1"}}
"""The same for chips that are wired otherwise."""

AcceleratorGroup = tuple[Accelerator, ...]
"""Accelerators of one process; empty for the CPU."""

_learner_claims: list[Claim] = []


def available(config: RunConfig) -> AcceleratorGroup:
    """Return the accelerators that a run may use on this host."""
    if config.machine.accelerator == "cpu":
        return ()
    return usable() if steps_in_process(config) else visible()  # a script has a framework of its own


def check_accelerator(config: RunConfig) -> None:
    """Raise `ConfigError` if ``machine.accelerator`` demands what JAX cannot use here."""
    wanted, devices = config.machine.accelerator, available(config)
    if wanted in ("gpu", TPU) and not (devices and (devices[0].platform == TPU) == (wanted == TPU)):
        reason = why_unused() or why_unlisted() or "this host has none; allowed here: machine.accelerator = auto"
        raise ConfigError(f"machine.accelerator = {wanted}: {reason}", code="conflict", key="machine.accelerator")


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

    They are ``among`` these accelerators, by default all that are `available`.
    """
    devices = among or available(config)
    if not devices:
        return []
    count = _needed(config, devices, hosts)
    if config.script.command and devices[0].platform != TPU and devices[0].kind != "MIG instance":
        count = max(1, len(available(config)) // config.learners)  # it may have several ranks
    if count > len(devices) or (count > 1 and devices[0].kind == "MIG instance"):
        most = 1 if devices[0].kind == "MIG instance" else len(devices) * devices[0].devices
        raise ConfigError(
            f"inner.mesh = {config.inner.mesh!r} needs {count} {devices[0].kind}s in one process, which can have "
            f"{min(most, len(devices))} here; type --mesh data={most}",
            code="conflict",
            key="inner.mesh",
        )
    return [devices[first : first + count] for first in range(0, len(devices) - count + 1, count)]


def _needed(config: RunConfig, devices: AcceleratorGroup, hosts: int) -> int:
    count = -(-size_of(config.inner.mesh) // (hosts * devices[0].devices))
    shapes = TPU_BOUNDS if devices[0].platform == TPU else ()
    return min((chips for chips in shapes if chips >= count), default=count)


def listed_group(config: RunConfig, device_slot: int, hosts: int = 1) -> AcceleratorGroup:
    """Return the accelerators that a list in ``machine.devices`` gives a learner; empty without a list."""
    text, devices = config.machine.devices, available(config)
    if text in (AUTO, SHARE) or not devices:
        return ()
    lists, count = parse_cores(text), _needed(config, devices, hosts)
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
    few. A TPU chip belongs to one process: with too few of them, ``auto`` leaves all learners on the CPU.
    """
    if listed := listed_group(config, device_slot):
        return listed
    groups = groups_of(config, among=among)
    if not groups or (groups[0][0].platform == TPU and len(groups) < config.learners):
        return ()
    return groups[device_slot % len(groups)]


def claim_group(config: RunConfig, learner: int, hosts: int = 1) -> AcceleratorGroup:
    """Return accelerators for a learner that knows of no others on its host: the first group that none has claimed.

    The claim lasts as long as this process. If all groups are taken, one is shared.
    """
    listed = listed_group(config, learner, hosts)
    groups = [listed] if listed else groups_of(config, hosts)
    if not groups:
        return ()
    turns = [groups[(learner + offset) % len(groups)] for offset in range(len(groups))]
    with claiming() as holders:

        def crowding(group: AcceleratorGroup) -> tuple[int, int]:
            tenants = [holder.tenant for holder in holders if not holder.devices.isdisjoint(map(identity_of, group))]
            return tenants.count(Tenant.RUN), len(tenants)

        group = min(turns, key=crowding)
        claim_for_learner(learner, group)
    return group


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
    mismatch = mismatch_line(devices[0].platform) if steps_in_process(config) else ""
    return "; ".join(filter(None, [devices[0].trouble, mismatch]))


def placement_line(config: RunConfig, among: AcceleratorGroup = ()) -> str:
    """Return where the learners of a run on this host will train, "" on a host without accelerators.

    `ConfigError` if the settings ask for what the host cannot give.
    """
    check_accelerator(config)
    devices, text = available(config), config.machine.devices
    if not devices:
        idle = "" if text == AUTO else f"machine.devices = {text!r} has no effect: JAX finds no accelerator here"
        return unused_line(config) or idle
    groups = [group_of(config, device_slot, among) for device_slot in range(config.learners)]
    taken = [device for group in groups for device in group]
    if devices[0].platform == TPU and (not taken or len(set(taken)) < len(taken)):
        line = (
            f"a TPU chip serves one process, and {config.learners} learners do not get their own of the "
            f"{len(devices)} here; type --set learners={len(groups_of(config))}, or --clock virtual"
        )
        if text != AUTO or config.machine.accelerator != AUTO:
            raise ConfigError(line, code="conflict", key="learners")
        return f"training on the CPU: {line}"
    places = ", ".join(
        f"{label_of(process_of(device_slot))} on {name_of(group)}" for device_slot, group in enumerate(groups)
    )
    kinds = dict.fromkeys(device.description for device in taken)
    shared = "; learners on one GPU split its memory" if len(set(taken)) < len(taken) else ""
    return "; ".join(filter(None, [f"{places} ({'; '.join(kinds)}){shared}", trouble_line(config)]))
