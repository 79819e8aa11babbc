"""The length of a run, and how far a run has come."""

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from workbench.config.schema import RunConfig

NO_LIMIT = 10**9
"""Stored ``rounds`` of a run that they do not limit."""
BUDGET_KEYS = ("until.tokens", "until.seconds", "until.epochs")
"""Settings that give a length in place of ``rounds``. A target loss gives none, since it may never be reached."""


class Spent(NamedTuple):
    """The rounds, tokens and time that a run has used so far."""

    rounds: int = 0  # merged or declined
    tokens: int = 0  # processed by all learners, without those that a resume has rolled back
    seconds: float = 0.0  # since the start of training
    declined: int = 0  # those of the rounds in which the trigger saw no need for a merge


class RunProgress(NamedTuple):
    """Progress of a run toward one of its limits."""

    unit: str  # merges, tokens or seconds
    done: float
    total: float | None = None  # None if no limit tells how far the run is; it then counts merges

    @property
    def share(self) -> float | None:
        """Part of the total that is done, 0 to 1; None without a total."""
        if self.total is None:
            return None
        if self.done >= self.total:
            return 1.0
        return self.done / self.total

    def expect_merges(self, merges: int) -> int:
        """Return the merges that the run will have in the end if it goes on as so far; `NO_LIMIT` without a total."""
        if self.share is None or self.total is None:
            return NO_LIMIT
        if self.unit == "merges":
            return int(self.total)
        return extrapolate_merges(merges, self.share)


class RunLength(NamedTuple):
    """The limits of a run, each None if it has no such limit. The first one that it reaches ends the run.

    Examples
    --------
    >>> from workbench.config import RunConfig
    >>> length = RunLength.of(RunConfig().set(until_tokens=8000))
    >>> length.rounds, length.tokens, length.share(Spent(rounds=30, tokens=2000))
    (None, 8000, 0.25)
    """

    rounds: int | None = None
    tokens: int | None = None
    seconds: float | None = None
    loss: float | None = None
    epochs: float | None = None  # they become tokens when the run starts

    @classmethod
    def of(cls, config: RunConfig) -> RunLength:
        """Return the limits of a configuration, which stores `NO_LIMIT` or 0 for one that it lacks."""
        until = config.until
        return cls(
            rounds=config.rounds if is_limit(config.rounds) else None,
            tokens=until.tokens or None,
            seconds=until.seconds or None,
            loss=until.loss or None,
            epochs=until.epochs or None,
        )

    @property
    def has_budget(self) -> bool:
        """Whether tokens, epochs or time limit the run."""
        return bool(self.tokens or self.seconds or self.epochs)

    @property
    def is_endless(self) -> bool:
        """Whether the run goes on until it is stopped."""
        return self == RunLength()

    def share(self, spent: Spent) -> float | None:
        """Return how far the run has come toward its nearest limit, 0 to 1; None if no limit tells that."""
        shares = self._shares(spent)
        if not shares:
            return None
        return min(max(shares.values()), 1.0)

    def progress(self, spent: Spent) -> RunProgress:
        """Return how far the run has come, in the unit of its nearest limit.

        >>> RunLength(rounds=100, tokens=8000).progress(Spent(rounds=10, tokens=2000))
        RunProgress(unit='tokens', done=2000, total=8000)
        """
        shares = self._shares(spent)
        nearest = max(shares, key=shares.__getitem__, default=None)
        if nearest == "tokens":
            return RunProgress("tokens", spent.tokens, self.tokens)
        if nearest == "seconds" and self.seconds:
            # The clock goes on during the last merges and the last evaluation.
            return RunProgress("seconds", min(spent.seconds, self.seconds), self.seconds)

        merges = spent.rounds - spent.declined
        if self.rounds is None:
            return RunProgress("merges", merges)
        return RunProgress("merges", merges, max(self.rounds - spent.declined, 0))

    def _shares(self, spent: Spent) -> dict[str, float]:
        """Return the used share of each limit that the run has, by its name."""
        limits = {"rounds": self.rounds, "tokens": self.tokens, "seconds": self.seconds}
        return {name: getattr(spent, name) / limit for name, limit in limits.items() if limit}


def extrapolate_merges(merges: int, share: float) -> int:
    """Return the merges of a whole budget, given those of its spent ``share``; at least one more until it is spent."""
    if share >= 1:
        return merges
    if not share:
        return merges + 1
    return max(merges + 1, round(merges / share))


def is_limit(rounds: int) -> bool:
    """Return whether a number of rounds limits a run, and does not stand for `NO_LIMIT` or for a few less."""
    return rounds < NO_LIMIT // 2
