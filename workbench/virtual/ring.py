"""Latency of a ring all-reduce over unequal links."""

from collections.abc import Mapping, Sequence

from workbench.config.exchanges import all_reduce_hops


def sum_longest_chain_ns(far_ns: Sequence[int]) -> int:
    """Return what far links add to the longest chain of messages in a ring all-reduce [ns].

    ``far_ns`` has the delay that each learner's link adds, in the order of the ring. A message crosses the links of its
    sender and its receiver. A chain has 2 (M - 1) messages, which are two laps without two messages in a row.

    >>> sum_longest_chain_ns([0, 0, 0, 50]), sum_longest_chain_ns([0] * 15 + [50]), sum_longest_chain_ns([10, 50])
    (200, 200, 60)
    """
    if len(far_ns) < 2:
        return 0
    if len(far_ns) == 2:  # they swap their vectors
        return sum(far_ns)
    messages_ns = [far_ns[receiver - 1] + far_ns[receiver] for receiver in range(len(far_ns))]
    left_out_ns = min(messages_ns[second - 1] + messages_ns[second] for second in range(len(messages_ns)))
    return 2 * sum(messages_ns) - left_out_ns


def find_detour_ns(far_ns: Mapping[int, int], learner: int) -> int:
    """Return how much longer a ring takes than if all its hops were over one learner's link [ns]; it may be negative.

    ``far_ns`` is as for `sum_longest_chain_ns`, but by learner.
    """
    chain_ns = sum_longest_chain_ns([far_ns[member] for member in sorted(far_ns)])
    return chain_ns - all_reduce_hops(len(far_ns)) * far_ns[learner]
