"""Slow steps in real time: the training thread sleeps after a step, as a work policy or a fault demands."""

import time
from collections.abc import Callable
from typing import NamedTuple

from workbench.protocol.actions import StartStep
from workbench.utils.work_marks import allowing

POLL_EVERY_S = 0.05
"""Interval at which a sleeping thread checks whether to go on [s]."""


class StepTiming(NamedTuple):
    """The fields of these names in `workbench.protocol.events.StepEnded`."""

    injected_ns: int  # time that faults have added to the step
    progress: float = 1.0  # share of the step that was done by its deadline
    time_factor: float = 1.0  # by which slowdown and deadline have changed its time


def pace_step(
    order: StartStep, began_ns: int, slow_factor: Callable[[], float], in_a_hurry: Callable[[], bool]
) -> StepTiming:
    """Sleep until a step that has just been computed has lasted as long as its order and any faults demand.

    Parameters
    ----------
    order
        The step's order. Its ``slowdown`` multiplies the step's time, and its ``deadline_ns`` ends the sleep.
    began_ns
        Start of the step, by `time.monotonic_ns`.
    slow_factor
        Returns the further factor by which faults slow the learner down at the moment.
    in_a_hurry
        Returns whether the process is about to leave, which also ends the sleep.

    Returns
    -------
    StepTiming
        A real step cannot be shortened, so its ``time_factor`` is measured, and may be above the ordered one.
    """
    computed_ns = max(time.monotonic_ns() - began_ns, 1)
    slowdown = max(order.slowdown, 1.0)

    def compute_factor_within_deadline() -> float:
        factor = slowdown * max(slow_factor(), 1.0)
        return factor * order.progress(computed_ns * factor)

    slept_ns = stretch_step(began_ns, compute_factor_within_deadline, in_a_hurry)

    fault_factor = max(slow_factor(), 1.0)
    progress = order.progress(computed_ns * slowdown * fault_factor)
    if slowdown == 1.0 and progress == 1.0:  # any sleep was a fault's
        return StepTiming(injected_ns=slept_ns)

    lasted_ns = computed_ns + slept_ns
    fault_share = 1 - 1 / fault_factor
    without_fault_ns = lasted_ns / fault_factor
    return StepTiming(
        injected_ns=int(lasted_ns * fault_share),
        progress=progress,
        time_factor=without_fault_ns / computed_ns,
    )


def stretch_step(began_ns: int, factor: Callable[[], float], in_a_hurry: Callable[[], bool]) -> int:
    """Sleep so that a step that ends now lasts ``factor()`` times as long; return the time slept [ns].

    Parameters
    ----------
    began_ns
        Start of the step, by `time.monotonic_ns`.
    factor
        Returns the factor. It is called again during the sleep, since a fault may end.
    in_a_hurry
        Returns whether the process is about to leave, which ends the sleep.
    """
    if factor() <= 1.0:
        return 0

    ended_ns = time.monotonic_ns()
    computed_ns = ended_ns - began_ns
    while not in_a_hurry():
        wanted_s = computed_ns * (factor() - 1.0) / 1e9
        slept_s = (time.monotonic_ns() - ended_ns) / 1e9
        if slept_s >= wanted_s:
            break
        with allowing():  # slow on purpose, and not hung
            time.sleep(min(wanted_s - slept_s, POLL_EVERY_S))
    return time.monotonic_ns() - ended_ns
