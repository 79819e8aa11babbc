"""State of a run at one event, from the records of every process."""

from collections.abc import Callable
from dataclasses import dataclass, field, fields
from typing import Any, NamedTuple

from workbench.tape.causality.index import EventSet

type IntTuple = tuple[int, ...]


class LearnerAtMoment(NamedTuple):
    """One learner at a moment.

    It is ``alive`` if its process runs, as the supervisor reports, or else the syncer; ``connected`` if the syncer
    counts on it; ``healed`` if every fragment has a base, and a step was made since; ``stalled`` if the syncer missed
    its steps; ``quarantined`` if it is excluded; ``expected`` unless it is added later; ``removed`` if that was for
    good. The syncer knows ``process_number`` and ``incarnation``, -1 and 0 before it joined.

    ``n`` is its own step, ``g`` its global step, which an UPDATE that is not folded yet may have raised without a
    record. By fragment there are the version folded (``base``, -1 for none), counters since the last reset
    (``c_steps``, ``c_tokens``), and the version that holds its last contribution (``last_merged``, -1 for none).
    ``steps`` and ``tokens`` are those of all its processes, ``merged`` counts merges with one of its contributions.
    ``loss`` is that of its last step, NaN before the first [nat]. ``revision`` is that of the settings that it acts on.
    """

    learner: int
    alive: bool
    connected: bool
    healed: bool
    stalled: bool
    quarantined: bool
    faults: tuple[str, ...]
    process_number: int
    incarnation: int
    n: int
    g: int
    base: IntTuple
    c_steps: IntTuple
    c_tokens: IntTuple
    last_merged: IntTuple
    steps: int
    tokens: int
    merged: int
    loss: float
    revision: int
    expected: bool
    removed: bool


class RoundAtMoment(NamedTuple):
    """One round in flight, opened at ``since_s`` from the start of training.

    ``version`` is the fragment's before the merge, ``revision`` that of the round's arithmetic. ``state`` is one of
    `RoundState`, by its last record: a merging round has ``PULLING`` until ``merged`` is recorded, one that lost its
    quorum has ``GRACE`` or ``PULLING`` until it has one again. ``answers`` holds ``asked``, ``arrived``, ``refused`` or
    ``dropped`` by learner that was pulled.
    """

    round: int
    fragment: int
    version: int
    revision: int
    state: str
    since_s: float
    answers: dict[int, str]


@dataclass(frozen=True, repr=False)
class Moment:
    """State of a run just after an event was recorded.

    ``time_s`` is that of the syncer's last record, in training time, negative before its start. Rounds may open once
    it ``began``; ``ended`` is the reason for the end, empty before. ``syncer_starts`` counts the syncer's processes so
    far, ``merges`` the committed ones. ``settings`` are in force at ``revision``, empty where the tape holds no
    configuration. ``validation`` has the merges in the last evaluation, and its loss [nat].
    """

    event: int
    time_s: float
    recorded: EventSet
    syncer_starts: int
    began: bool
    ended: str
    versions: IntTuple
    merges: int
    rounds: tuple[RoundAtMoment, ...]
    learners: tuple[LearnerAtMoment, ...]
    quorum_lost: bool
    revision: int
    settings: dict[str, Any]
    validation: tuple[int, float] | None
    _ledger: Callable[[int], dict[str, float]] = field(compare=False)
    _sizes: IntTuple = field(compare=False)

    @property
    def sizes(self) -> IntTuple:
        """Elements of each fragment; one each if they are not known."""
        return self._sizes

    @property
    def ledger(self) -> dict[str, float]:
        """Run totals of the token ledger, named as in `workbench.tape.ledger.incremental.Ledger.totals`."""
        return self._ledger(self.event)

    def to_dict(self) -> dict[str, Any]:
        """Return everything as plain values."""
        own = {f.name: getattr(self, f.name) for f in fields(self) if not f.name.startswith("_")}
        own["recorded"] = self.recorded.lengths
        for name in ("rounds", "learners"):
            own[name] = [row._asdict() for row in own[name]]
        return {**own, "ledger": self.ledger}

    def __repr__(self) -> str:
        if self.ended:
            state = f"ended ({self.ended})"
        elif self.began:
            state = "rounds open"
        else:
            state = "waits for learners"
        when = f"{self.time_s:.3f} s from the start of training" if self.time_s >= 0 else "before training began"
        lines = [
            f"event {self.event:,}, {when}: {self.merges:,} merges, {state}, revision {self.revision} of the settings",
            f"fragments at versions {', '.join(map(str, self.versions))}",
        ]
        for r in self.rounds:
            answers = "".join(f"; L{learner} {answer}" for learner, answer in sorted(r.answers.items()))
            lines.append(f"round {r.round:,} of fragment {r.fragment} {STATES.get(r.state, r.state.lower())}{answers}")
        lines += [f"L{m.learner}: {_learner(m)}" for m in self.learners]
        return "\n".join(lines)


STATES = {
    "OPEN": "is open: nobody is ready yet",
    "READY": "waits for its quorum",
    "GRACE": "has its quorum and gives the others grace",
    "PULLING": "pulls contributions",
    "MERGING": "is being merged",
    "COMMITTING": "is merged and not committed yet",
}
"""Activity of a round, by its state."""


def _learner(m: LearnerAtMoment) -> str:
    marks = [word for word in ("alive", "connected", "healed", "stalled", "quarantined") if getattr(m, word)]
    words = [*(marks if m.alive or m.connected else ["not there"]), *m.faults]
    loss = "no loss yet" if m.loss != m.loss else f"loss {m.loss:.4g} nat"
    bases = ", ".join("none" if version < 0 else str(version) for version in m.base)
    return (
        f"{', '.join(words)}; local step {m.n:,}, global step {m.g:,}, {loss}, fragments folded up to versions {bases}"
    )
