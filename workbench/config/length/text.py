"""The limits of a run, its progress and its end in words, the same on the terminal, in pages and in notebooks."""

from workbench.config.length.limits import RunLength, RunProgress
from workbench.utils.formatting import about, plural


def progress_text(progress: RunProgress) -> str:
    """Return how far a run has come, in the unit of its nearest limit.

    >>> progress_text(RunProgress("tokens", 41_000, 98_304)), progress_text(RunProgress("seconds", 300.0, 1800.0))
    ('41,000 of 98,304 tokens', '5 min of 30 min')
    >>> progress_text(RunProgress("merges", 12, 2000)), progress_text(RunProgress("merges", 12))
    ('12 of 2,000 merges', '12 merges')
    """
    if progress.total is None:
        return plural(int(progress.done), "merge")
    if progress.unit == "seconds":
        return f"{_duration_text(progress.done)} of {_duration_text(progress.total)}"
    return f"{progress.done:,.0f} of {progress.total:,.0f} {progress.unit}"


def merges_and_progress_text(merges: int, progress: RunProgress) -> str:
    """Return `progress_text`, followed by the merges if it has another unit.

    >>> merges_and_progress_text(12, RunProgress("tokens", 41_000, 98_304))
    '41,000 of 98,304 tokens (12 merges)'
    """
    if progress.unit == "merges":
        return progress_text(progress)
    return f"{progress_text(progress)} ({plural(merges, 'merge')})"


def limit_texts(length: RunLength) -> dict[str, str]:
    """Return each limit of a run, by the reason that a run records when it ends there.

    >>> limit_texts(RunLength(rounds=60, tokens=98_304))
    {'rounds': '60 merges', 'tokens': '98,304 tokens'}
    """
    texts = {}
    if length.rounds:
        texts["rounds"] = plural(length.rounds, "merge")
    if length.tokens:
        texts["tokens"] = plural(length.tokens, "token")
    if length.epochs:
        texts["epochs"] = f"{length.epochs:g} {'epoch' if length.epochs == 1 else 'epochs'}"
    if length.seconds:
        texts["seconds"] = _duration_text(length.seconds)
    if length.loss:
        texts["loss"] = f"validation loss {length.loss:g}"
    return texts


def end_text(length: RunLength, reason: str) -> str | None:
    """Return which limit ended a run, and which others it did not reach first.

    The result is None if ``reason`` names no limit, and if the run simply made its merges.

    >>> end_text(RunLength(rounds=60, tokens=98_304), "tokens")
    'reached 98,304 tokens before 60 merges'
    >>> end_text(RunLength(rounds=60), "rounds") is None
    True
    """
    others = limit_texts(length)
    reached = others.pop(reason, None)
    if reached is None or (reason == "rounds" and not others):
        return None
    if not others:
        return f"reached {reached}"
    return f"reached {reached} before {' or '.join(others.values())}"


def _duration_text(seconds: float) -> str:
    """Return a time as `about` does, but with the fractions of a few seconds, which runs in virtual time may last."""
    return f"{seconds:.3g} s" if seconds < 10 else about(seconds)
