"""Shares of a global batch. Its micro-batches are dealt to the learners in turn, and each step goes on where the last
one stopped. So every step has the whole batch, and all learners have the same load on average.
"""


def dealt(micro_batches: int, learners: int, place: int, steps: int) -> int:
    """Return how many the learner at ``place`` gets in the first ``steps`` steps, of ``micro_batches`` each."""
    return (steps * micro_batches - place + learners - 1) // learners


def share_at(micro_batches: int, learners: int, place: int, step: int) -> int:
    """Return how many the learner at ``place`` gets in a step, from 0.

    >>> [[share_at(4, 3, place, step) for place in range(3)] for step in range(4)]
    [[2, 1, 1], [1, 2, 1], [1, 1, 2], [2, 1, 1]]
    """
    return dealt(micro_batches, learners, place, step + 1) - dealt(micro_batches, learners, place, step)
