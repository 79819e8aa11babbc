"""The supervisor's messages and requests to the syncer."""

from collections.abc import Callable

from workbench.supervisor.events import ManagedProcess
from workbench.supervisor.messages import AnswerMessage, SyncerAnswer, TicketedMessage, ToSyncer


class SyncerClient:
    """Sender to the syncer's present process. Each request gets a ticket, a number that its answer repeats."""

    def __init__(self, syncer: ManagedProcess) -> None:
        self._syncer = syncer
        self._last_ticket = 0
        self._callbacks: dict[int, Callable[[SyncerAnswer], object]] = {}  # of the open requests, by ticket

    def send(self, message: ToSyncer) -> bool:
        """Send a message; return whether there is a syncer to read it."""
        return self._syncer.send(message)

    def ask(self, request: TicketedMessage, on_answer: Callable[[SyncerAnswer], object]) -> bool:
        """Send a request; return whether there is a syncer to answer it. If not, ``on_answer`` is never called."""
        self._last_ticket += 1
        ticketed = request.copy()
        ticketed["ticket"] = self._last_ticket
        is_sent = self.send(ticketed)
        if is_sent:
            self._callbacks[self._last_ticket] = on_answer
        return is_sent

    def deliver_answer(self, answer: AnswerMessage) -> None:
        """Pass an answer to whoever asked, if the request is still open."""
        on_answer = self._callbacks.pop(answer["answer"], None)
        if on_answer is not None:
            on_answer(answer)

    def refuse_open_requests(self) -> None:
        """Answer in the place of a syncer that has ended: its successor does not know the requests."""
        callbacks = self._callbacks
        self._callbacks = {}
        for on_answer in callbacks.values():
            on_answer({"why_not": "the syncer ended before it answered; ask again"})
