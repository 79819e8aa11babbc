"""A learner as a pipeline of unequal devices."""

import functools
import math
from typing import NamedTuple

from workbench.algorithms.assignments import Assignment, WorkContext

DEVICES_MAX = 64


class Device(NamedTuple):
    """Speed relative to the device that a learner really has, and the layers that fit into its memory."""

    speed: float
    layers_max: float = math.inf


class Partition(NamedTuple):
    """Time of a step relative to that on one device of speed 1, and the layers of each device."""

    slowdown: float
    layers: tuple[int, ...]


def pipeline(
    ctx: WorkContext, *, devices: str = "0.5,0.5 0.6,0.4", micro_batches: int = 4, transfer: float = 0.0
) -> list[Assignment]:
    """Take as long for a step as the best partition of ``model.layers`` equal layers over a learner's devices.

    CollaPipe, arXiv 2509.19855, and Ravnest, arXiv 2401.01728. ``devices`` has a list for each learner, repeated as
    needed, of SPEED or SPEED:LAYERS. A stage hands on its activations in ``transfer`` times the time of a step.
    """
    if micro_batches < 1 or transfer < 0:
        raise ValueError("micro_batches must be at least 1, transfer at least 0")
    pipelines = [read_devices(text) for text in devices.split() or [""]]
    plans = [best_partition(own, ctx.layers, micro_batches, transfer, ctx.gradient_delay) for own in pipelines]
    return [
        assignment._replace(slowdown=plans[learner % len(plans)].slowdown)
        for learner, assignment in zip(ctx.learners, ctx.assignments, strict=True)
    ]


def read_devices(text: str) -> tuple[Device, ...]:
    """Return the devices of one learner.

    >>> read_devices("1,0.5:2")
    (Device(speed=1.0, layers_max=inf), Device(speed=0.5, layers_max=2.0))
    """
    try:
        devices = tuple(Device(*map(float, item.split(":"))) for item in text.split(","))
    except TypeError, ValueError:
        devices = ()
    is_valid = all(0 < device.speed < math.inf and device.layers_max >= 0 for device in devices)
    if not (1 <= len(devices) <= DEVICES_MAX and is_valid):
        raise ValueError(f"devices {text!r:.60}; allowed: up to {DEVICES_MAX} of SPEED or SPEED:LAYERS, as in 1,0.5:2")
    return devices


def step_time(stage_times: list[float], micro_batches: int, gradient_delay: int) -> float:
    """Return the time of a step, from the time that each stage needs for the whole batch.

    B micro-batches pass K stages in K + B - 1 turns of the slowest. A delay of d lets d + 1 steps share those turns.
    """
    turns = (len(stage_times) + micro_batches - 1) / (gradient_delay + 1)
    return max(stage_times) * max(turns / micro_batches, 1.0)


@functools.lru_cache(maxsize=256)
def best_partition(
    devices: tuple[Device, ...], layers: int, micro_batches: int, transfer: float, gradient_delay: int
) -> Partition:
    """Return the fastest partition, which may leave devices out; `ValueError` if the layers do not fit."""
    plans = []
    for stages in range(1, min(len(devices), layers) + 1):
        split = _split(devices, layers, stages)
        if split is not None:
            extra = transfer if stages > 1 else 0.0
            times = [count / layers / d.speed + extra for count, d in zip(split, devices, strict=True) if count]
            plans.append(Partition(step_time(times, micro_batches, gradient_delay), split))
    if not plans:
        room = sum(int(device.layers_max) for device in devices)
        raise ValueError(f"{layers} layers fit no pipeline: a learner's {len(devices)} devices hold {room}")
    return min(plans)


def _split(devices: tuple[Device, ...], layers: int, stages: int) -> tuple[int, ...] | None:
    """Return the layers by device with the fastest slowest stage, on at most so many devices; None if none fits."""
    for limit in sorted({count / device.speed for device in devices for count in range(1, layers + 1)}):
        room = [int(min(limit * device.speed + 1e-9, device.layers_max)) for device in devices]
        split = [0] * len(devices)
        left = layers
        for index in sorted(range(len(devices)), key=lambda index: -room[index])[:stages]:
            split[index] = min(room[index], left)
            left -= split[index]
        if not left:
            return tuple(split)
    return None
