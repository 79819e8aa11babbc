"""Learners' states on a link of limited bandwidth, for virtual time and for the fault ``bandwidth`` of real processes.

It models the lane for states of `workbench.engine.transport.transfers.SendQueue`. All times are in ns. Throughout,
``free_at`` is the time at which the link's other messages have left, or the present if there are none.
"""

from dataclasses import dataclass


@dataclass(slots=True, eq=False)
class BackgroundTransfer:
    """A peer's state, or a part of a checkpoint, that is queued or on its way.

    Attributes
    ----------
    number
        The number of the request for the state, or of the checkpoint.
    is_checkpoint
        Whether it is a part of a checkpoint.
    takes_ns
        The time that it needs on a link that carries nothing else.
    ends_at
        The time at which its last byte leaves, unless further messages come first.
    """

    number: int
    is_checkpoint: bool
    takes_ns: int
    ends_at: int

    def left_ns(self, free_at: int) -> int:
        """Return the time for which it still needs the link after ``free_at``."""
        return min(max(self.ends_at - free_at, 0), self.takes_ns)


class BackgroundLane:
    """States in one direction of a link, first in, first out. They have the link while no other message needs it.

    While a peer's state is among them, each other message is followed by a turn of the lane that is as long. So
    fragments that fill the link cannot keep a joiner waiting for ever.
    """

    def __init__(self) -> None:
        self.transfers: list[BackgroundTransfer] = []
        self._turn_ends_at = 0  # the end of the lane's turn after the last other message

    def add(self, number: int, is_checkpoint: bool, takes_ns: int, free_at: int) -> BackgroundTransfer:
        """Queue a state, and return its transfer. A part of a checkpoint replaces that of an earlier checkpoint.

        Parameters
        ----------
        number, is_checkpoint, takes_ns
            As in `BackgroundTransfer`.
        free_at
            The time at which the link's other messages have left.
        """
        for earlier in list(self.transfers):
            if is_checkpoint and earlier.is_checkpoint:
                self.remove(earlier, free_at)

        starts_at = max([free_at, *(earlier.ends_at for earlier in self.transfers)])
        transfer = BackgroundTransfer(
            number=number, is_checkpoint=is_checkpoint, takes_ns=takes_ns, ends_at=starts_at + takes_ns
        )
        self.transfers.append(transfer)
        return transfer

    def remove(self, transfer: BackgroundTransfer, free_at: int) -> None:
        """Take out a state that has arrived or is cancelled. Those behind it move up."""
        index = self.transfers.index(transfer)
        del self.transfers[index]
        for later in self.transfers[index:]:
            later.ends_at -= transfer.left_ns(free_at)

    def make_way(self, free_at: int, takes_ns: int) -> int:
        """Let another message have the link for ``takes_ns``, and return the time at which its first byte leaves.

        The transfers in the lane that have not ended by then end that much later.
        """
        if not self.transfers:
            return free_at

        # The message waits for the end of the lane's turn, but only while a peer's state uses that turn.
        states_end_at = max((transfer.ends_at for transfer in self.transfers if not transfer.is_checkpoint), default=0)
        starts_at = max(free_at, min(self._turn_ends_at, states_end_at))

        for transfer in self.transfers:
            if transfer.ends_at > starts_at:
                transfer.ends_at += takes_ns
        self._turn_ends_at = starts_at + 2 * takes_ns  # the message, and then a turn of the same length
        return starts_at

    @property
    def is_sending_state(self) -> bool:
        """Whether the first in the lane is a peer's state."""
        return bool(self.transfers) and not self.transfers[0].is_checkpoint
