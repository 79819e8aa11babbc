"""States and moves of the small world, its bounds, and paths as one line of text."""

from collections.abc import Sequence
from dataclasses import dataclass, fields
from typing import Any, NamedTuple

import msgspec

from workbench.config import RunConfig
from workbench.faults.active import TO_LEARNER, TO_SYNCER

DEAD = -1
NO_LINK = -1
LEARNERS = 2
SYNCER_INDEX = LEARNERS
"""Number of the syncer where moves name a process; learners have their own."""

Move = tuple[str, int]
"""A kind of event, and its learner, queue, connection or process."""


@dataclass(frozen=True)
class Small:
    """A small world, and the bounds of its search.

    Attributes
    ----------
    quorum : int
        K.
    crashes, losses : int
        Processes that may be killed, and messages that may be lost, on one path.
    ticks : int
        How often time may pass to the next deadline of a machine on one path.
    steps, merges : int
        Own steps of a learner, and merges, beyond which a path is not followed.
    lead : int or None
        Steps a learner may run ahead.
    grace_s : float
        Length of the grace window [s].
    """

    quorum: int = 1
    crashes: int = 1
    losses: int = 1
    ticks: int = 0
    steps: int = 4
    merges: int = 3
    lead: int | None = None
    grace_s: float = 0.1

    def config(self) -> RunConfig:
        """Return the configuration: M = 2, P = 2, H = 2, one round in flight, and no end."""
        return RunConfig(
            learners=LEARNERS,
            sync_interval=2,
            fragments=2,
            overlap=1,
            quorum=self.quorum,
            grace="fixed",
            lead=self.lead,
            grace_s=self.grace_s,
            heartbeat_s=1.0,
            heartbeat_limit_s=2.0,
            rounds=10**6,
            eval_every=0,
            recovery="fresh",
            max_staleness=0,
            early_pull=False,  # who lags follows from durations, which the search levels
        )


class Node(NamedTuple):
    """One state. Machines, messages and orders are numbers in the tables of `Machines`.

    Attributes
    ----------
    syncer : int
        `DEAD` while it is down.
    lives, processes : tuple of int, one per learner
        State of the process (`DEAD` while it is down), and the number of its start.
    journal : int
    queues : tuple of (code, messages)
        Code = 4 x connection + 2 x direction + channel; connection k of learner m has the number m + M k.
    opened, links : tuple of int, one per learner
        Connections opened so far, and the one that is open.
    news : tuple of tuples
        What processes are yet to hear of: connections made, closed, and exits.
    work : tuple
        The merge or the commit in progress.
    committed : tuple of int, one per fragment
        Version in the current slot.
    pulled : tuple of (round, learner)
        Who was ever pulled in a round that is not merged.
    merged : tuple of int, one per (learner, fragment)
        Own steps that are merged, as bits.
    crashes, losses, ticks : int
        What may still happen.
    """

    syncer: int
    incarnations: tuple[int, ...]
    processes: tuple[int, ...]
    journal: int
    queues: tuple[tuple[int, tuple[int, ...]], ...]
    opened: tuple[int, ...]
    links: tuple[int, ...]
    news: tuple[tuple[Any, ...], ...]
    work: tuple[Any, ...]
    committed: tuple[int, ...]
    pulled: tuple[tuple[int, int], ...]
    merged: tuple[int, ...]
    crashes: int
    losses: int
    ticks: int


class LifeFacts(NamedTuple):
    """Facts of a learner for driver and invariants."""

    connection: int
    wake_at: int
    step: int
    n: int
    base: tuple[int, ...]


class SyncerFacts(NamedTuple):
    """Facts of a syncer for driver and report."""

    wake_at: int
    merges: int
    rounds: tuple[str, ...]
    view: dict[str, Any]


class JournalFacts(NamedTuple):
    """Facts of a journal for driver and invariants."""

    exits: int
    versions: tuple[int, ...]
    view: dict[str, Any]


FAIR: Move = ("fair", 0)
"""Mark at the end of a path: from here on a fair run."""
_CHANNELS = ("control", "bulk")
_OF_QUEUES = ("deliver", "lose")
_OF_PROCESSES = ("start", "kill", "wake")


def path_text(small: Small, moves: Sequence[Move]) -> str:
    """Return a path as one line, which begins with the quorum and the world's other changed values.

    Examples
    --------
    >>> path_text(Small(quorum=2), [("start", 2), ("deliver", 5)])
    'quorum=2 | start:syncer deliver:1.0.up.bulk'
    """
    plain = Small()
    names = [f.name for f in fields(Small)]
    shown = [n for n in names if n == "quorum" or getattr(small, n) != getattr(plain, n)]
    return " ".join([*(f"{name}={getattr(small, name)}" for name in shown), "|", *map(move_text, moves)])


def move_text(move: Move) -> str:
    """A move as a word; queues are named learner.connection.direction.channel."""
    kind, number = move
    if kind in _OF_QUEUES:
        connection = number // 4
        direction = number // 2 % 2
        channel = number % 2
        nth, learner = divmod(connection, LEARNERS)
        return f"{kind}:{learner}.{nth}.{'down' if direction == TO_LEARNER else 'up'}.{_CHANNELS[channel]}"
    return f"{kind}:syncer" if kind in _OF_PROCESSES and number == SYNCER_INDEX else f"{kind}:{number}"


def parse_path(text: str) -> tuple[Small, list[Move]]:
    """World and moves of a path.

    Raises
    ------
    ValueError
        A line that is not ``key=value ... | move:number ...``.
    """
    head, bar, tail = text.partition("|")
    if not bar:
        raise ValueError(f"{text[:60]!r} holds no bar; expected 'quorum=1 | start:0 start:1 ...'")
    values = dict(item.partition("=")[::2] for item in head.split())
    unknown = sorted(set(values) - {f.name for f in fields(Small)})
    if unknown:
        raise ValueError(f"{unknown[0]!r} is no field of a small world; expected {[f.name for f in fields(Small)]}")
    try:
        small = msgspec.convert({k: None if v == "None" else v for k, v in values.items()}, Small, strict=False)
    except msgspec.ValidationError as error:
        raise ValueError(f"{head.strip()!r} describes no small world: {error}") from error
    return small, parse_moves(tail)


def parse_moves(text: str) -> list[Move]:
    """Moves from their words.

    Raises
    ------
    ValueError
        A word that names no move.
    """
    return [_move(word) for word in text.split()]


def _move(word: str) -> Move:
    kind, _, rest = word.partition(":")
    try:
        if kind not in _OF_QUEUES:
            return kind, SYNCER_INDEX if rest == "syncer" else int(rest)
        learner, nth, direction, channel = rest.split(".")
        towards = {"up": TO_SYNCER, "down": TO_LEARNER}[direction]
        connection = int(learner) + LEARNERS * int(nth)
        return kind, connection * 4 + towards * 2 + _CHANNELS.index(channel)
    except (ValueError, KeyError) as error:
        raise ValueError(f"{word!r} is no move; expected as 'step:0', 'kill:syncer', 'deliver:0.0.up.bulk'") from error
