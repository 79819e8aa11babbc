"""The syncer's side of the handshake with standalone learners, and their keys."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from workbench.config import RunConfig
from workbench.engine.remote.auth import Listening, ServerKeys, client_keys, make_key_folder, server_keys
from workbench.engine.remote.handshake import claims_of_header, first_difference
from workbench.engine.remote.script_comparison import script_facts
from workbench.engine.transport.frames import RunInfo, RunInfoRequest
from workbench.engine.transport.incoming_states import StateFolder
from workbench.engine.transport.syncer_end import SyncerWire
from workbench.errors import ConfigError
from workbench.protocol.rules import NEWEST
from workbench.protocol.syncer.membership import next_learner
from workbench.protocol.syncer.state import SyncerState
from workbench.protocol.syncer.state_transfers import own_checkpoint
from workbench.protocol.syncer.status import StatusTracker


class HandshakeResponder:
    """Answers to standalone learners, which ask for the run's facts before their HELLO.

    They have to agree with ``header``, the journal's.
    """

    def __init__(self, listening: Listening, config: RunConfig, header: Mapping[str, Any]) -> None:
        self._keys = Path(listening.keys) if listening.keys else None
        self._run_id = f"{header['run_id']}.{listening.instance}"
        self._fingerprint: dict[str, str] = header["fingerprint"]
        self._claims = claims_of_header(config, header)
        self._script = script_facts(header)
        self._answered: set[int] = set()
        self._step_ns: dict[int, int] = {}  # by learner; the machine forgets it when another process joins

    def open(self, sizes: Sequence[int], address: str, state: SyncerState, states: StateFolder) -> SyncerWire:
        """Open the syncer's end of the wire for the present learners.

        `ConfigError` if the address is not available, or the keys cannot be read.
        """
        keys = self.read_keys()
        return SyncerWire(self._run_id, sizes, listen=address, keys=keys, learners=next_learner(state), states=states)

    def read_keys(self) -> ServerKeys | None:
        return None if self._keys is None else server_keys(self._keys)

    def facts(self, ask: RunInfoRequest, state: SyncerState, book: StatusTracker, now: int) -> RunInfo | str:
        """Return the facts for a learner, or why it cannot take part."""
        learners = next_learner(state)
        if not 0 <= ask.learner < learners:
            return (
                f"there is no learner {ask.learner} in this run; allowed: --learner 0 to {learners - 1}, "
                f"or {learners} after workbench control RUN add"
            )
        if ask.learner in state.removed:
            return (
                f"learner {ask.learner} was removed from this run permanently; add another: workbench control RUN add"
            )
        difference = first_difference(self._claims, ask.claims)
        if difference:
            return difference
        self._answered.add(ask.learner)
        member = state.members.get(ask.learner)
        number = 1 if member is None else max(member.process_number, member.ended) + 1
        where = book.where(ask.learner) if member is not None and member.connected else ""
        return RunInfo(
            self._run_id,
            number,
            now,
            self._fingerprint,
            where,
            serves_parts=True,
            restore=own_checkpoint(state, ask.learner),
            script=self._script,
            rules=NEWEST,
            step_ns=self._recall_step_ns(state, ask.learner),
        )

    def _recall_step_ns(self, state: SyncerState, learner: int) -> int:
        """Return a learner's usual step time, or the slowest learner's if only an earlier syncer knew it."""
        self._step_ns |= {other: member.median_ns for other, member in state.members.items() if member.recent}
        if learner not in state.members or not state.members[learner].last_step:
            return self._step_ns.get(learner, 0)
        return self._step_ns.get(learner) or max(self._step_ns.values(), default=0)

    def answer_standby(self, state: SyncerState, now: int) -> RunInfo:
        """Return the answer to a standby. It names the run only if a learner is connected: else a takeover may help."""
        run_id = self._run_id if any(member.connected for member in state.members.values()) else ""
        return RunInfo(run_id, number=0, now_ns=now, fingerprint={}, present="", rules=NEWEST)

    def take_answered(self) -> list[int]:
        """Return the learners that were given the facts since the last call, and so are on their way."""
        learners = sorted(self._answered)
        self._answered.clear()
        return learners

    def make_room(self, wire: SyncerWire, state: SyncerState) -> str | None:
        """Make the key of the next learner and admit it; return the error, None if there is none."""
        learner = next_learner(state)
        try:
            wire.let_in(learner, self.key_of(learner))
        except (ConfigError, OSError) as error:
            return f"no key can be made for learner {learner}: {error}"
        return None

    def key_of(self, learner: int) -> bytes:
        """Return the public key of a learner, made if it is missing; "" without keys."""
        if self._keys is None:
            return b""
        make_key_folder(self._keys, learner + 1)
        return client_keys(self._keys, learner).own.public
