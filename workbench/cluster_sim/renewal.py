"""One learner under failures, as a compiled loop from one change of its slices to the next.

The cost is linear in the number of failures: steps without failures are skipped, and the number of chips is irrelevant.
"""

from heapq import heappop, heappush
from typing import Any

import numpy as np

from workbench.algorithms.jit import kernel

# Entries of the state of a learner; times in seconds.
NOW, EXPOSURE, AWAY, SINCE, STEPPED, USEFUL, SHORT, REDONE, DETECTED, RESIZED, RESTARTED, WAITED, FAILURES, STOPS = (
    range(14)
)
STATE_SIZE = 14

# Entries of the rules of a learner.
SLICES, SPARES, ELASTIC, STEP, DETECT, SHRINK, GROW, RESTART, CHECKPOINT = range(9)
RULES_SIZE = 9


# Entries of the counters: rows of ``stops`` and ``losses``, and used failures and planned absences.
STOP, LOSS, HIT, PLANNED = range(4)


@kernel
def follow(
    state: Any, rules: Any, due: Any, injected: Any, planned: Any, until: float
) -> tuple[Any, Any, Any, int, int]:
    """Continue a learner until a time [s]; ``state`` (STATE_SIZE,) changes in place.

    ``EXPOSURE`` in it is the clock of failures: it runs while the learner steps, slower by the share of its slices that
    is away. ``due`` (k, 2) is a binary heap of slices that are away: time of their return [s], and number. ``injected``
    (f, 3) are failures: time [s of exposure], number of slices, repair time [s]. ``planned`` (m, 4) are absences at
    fixed times: start [s], duration [s], number of slices, and 1 for an unexpected one.

    It returns ``due``; stops (s, 3), with start, end [s] and the number of slices after it; losses (f, 3), with time of
    loss and return of slices [s], and their number; and how many failures and planned absences were used.
    """
    slices = rules[SLICES]
    elastic = rules[ELASTIC] > 0.0
    heap = [(due[i, 0], due[i, 1]) for i in range(len(due))]
    heap.append((0.0, 0.0))  # a list needs an element for its type
    heap.pop()
    stops = np.empty((2 * len(injected) + 2 * len(planned) + len(due) + 4, 3))
    losses = np.empty((len(injected) + len(planned), 3))
    counts = np.zeros(4, np.int64)
    while state[NOW] < until:
        present = min(slices, slices + rules[SPARES] - state[AWAY])
        lost = _step(state, rules, heap, injected, planned, until, present, losses, counts)
        stopped = state[NOW]
        j = counts[PLANNED]
        if lost > 0.0 or (j < len(planned) and planned[j, 0] <= stopped and planned[j, 3] > 0.0):
            state[NOW] += rules[DETECT]
            state[DETECTED] += rules[DETECT]
            if not elastic and rules[CHECKPOINT] > 0.0:
                redone = state[SINCE] % rules[CHECKPOINT]
                state[USEFUL] -= redone
                state[REDONE] += redone
        taken = _replace(state, rules, heap, planned, losses, counts)
        after = min(slices, slices + rules[SPARES] - state[AWAY])
        pause = 0.0
        phase = RESIZED if elastic else RESTARTED
        if lost + taken > 0.0:
            pause = rules[SHRINK] if elastic else rules[RESTART]
        if elastic and after > present - lost - taken:
            pause += rules[GROW]
        state[NOW] += pause
        state[phase] += pause
        if state[NOW] > stopped:
            state[SINCE] = 0.0
            k = counts[STOP]
            stops[k, 0] = stopped
            stops[k, 1] = state[NOW]
            stops[k, 2] = after
            counts[STOP] += 1
    state[STOPS] += counts[STOP]
    left = np.empty((len(heap), 2))
    for k in range(len(heap)):
        left[k, 0], left[k, 1] = heap[k]
    return left, stops[: counts[STOP]].copy(), losses[: counts[LOSS]].copy(), counts[HIT], counts[PLANNED]


@kernel
def _step(
    state: Any,
    rules: Any,
    heap: Any,
    injected: Any,
    planned: Any,
    until: float,
    present: float,
    losses: Any,
    counts: Any,
) -> float:
    """Step until the end of the step with the next change; return the number of slices that failed in it."""
    slices = rules[SLICES]
    now = state[NOW]
    i = counts[HIT]
    j = counts[PLANNED]
    first = until - now
    if i < len(injected):
        first = min(first, (injected[i, 0] - state[EXPOSURE]) * slices / present)
    if len(heap):
        first = min(first, heap[0][0] - now)
    if j < len(planned):
        first = min(first, planned[j, 0] - now)
    passed = (np.floor(max(first, 0.0) / rules[STEP]) + 1.0) * rules[STEP]
    now += passed
    exposure = state[EXPOSURE] + passed * present / slices
    lost = 0.0
    while i < len(injected) and injected[i, 0] <= exposure:
        size = min(injected[i, 1], present - lost)
        if size > 0.0:
            _lose(heap, losses, counts, now - (exposure - injected[i, 0]) * slices / present, injected[i, 2], size)
            lost += size
        state[FAILURES] += 1.0
        i += 1
    counts[HIT] = i
    state[NOW] = now
    state[EXPOSURE] = exposure
    state[AWAY] += lost
    state[SINCE] += passed
    state[STEPPED] += passed
    state[USEFUL] += passed * present / slices
    state[SHORT] += passed * (1.0 - present / slices)
    return lost


@kernel
def _replace(state: Any, rules: Any, heap: Any, planned: Any, losses: Any, counts: Any) -> float:
    """Apply returns and planned absences, and wait until there are enough slices; return how many went away."""
    all_slices = rules[SLICES] + rules[SPARES]
    needed = 1.0 if rules[ELASTIC] > 0.0 else rules[SLICES]
    taken = 0.0
    while True:
        while len(heap) and heap[0][0] <= state[NOW]:
            state[AWAY] -= heappop(heap)[1]
        while counts[PLANNED] < len(planned) and planned[counts[PLANNED], 0] <= state[NOW]:
            j = counts[PLANNED]
            size = min(planned[j, 2], all_slices - state[AWAY])
            if size > 0.0:
                _lose(heap, losses, counts, planned[j, 0], planned[j, 1], size)
                state[AWAY] += size
                taken += size
            counts[PLANNED] += 1
        if all_slices - state[AWAY] >= needed:
            return taken
        wait = max(heap[0][0] - state[NOW], 0.0)
        state[WAITED] += wait
        state[NOW] += wait


@kernel
def _lose(heap: Any, losses: Any, counts: Any, at: float, repair: float, size: float) -> None:
    """Note the absence of slices; elements are set one by one, because numba needs seconds to compile rows."""
    heappush(heap, (at + repair, size))
    k = counts[LOSS]
    losses[k, 0] = at
    losses[k, 1] = at + repair
    losses[k, 2] = size
    counts[LOSS] += 1
