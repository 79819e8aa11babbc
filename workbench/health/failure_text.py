"""The failures of a run in words: a last loss that is not finite, skipped merges, and failed parts."""

from collections.abc import Mapping, Sequence

from workbench.utils.formatting import listed, plural

SKIP_REASONS = {
    "rule": "a part failed",
    "codec": "the codec failed",
    "nonfinite": "NaN or infinity",
    "guard": "refused by a guard",
    "weights_zero": "all weights were 0",
    "too_few": "too few contributions for the merge rule",
}
"""Reasons of a skipped merge; a missing one is shown as it is."""


def describe_nonfinite_losses(losses: Sequence[str]) -> str:
    """Return a clause on the ``nonfinite_losses`` of a run.

    >>> describe_nonfinite_losses(["validation"])
    'the last validation loss is NaN or infinite'
    """
    subject = "loss is" if len(losses) == 1 else "losses are"
    return f"the last {listed(losses)} {subject} NaN or infinite"


def describe_skipped_merges(skipped_merges: Mapping[str, int]) -> str:
    """Return a clause on skipped merges, given their number by reason.

    >>> describe_skipped_merges({"rule": 6})
    '6 merges were skipped (a part failed)'
    >>> describe_skipped_merges({"rule": 6, "nonfinite": 1})
    '7 merges were skipped (a part failed: 6, NaN or infinity: 1)'
    """
    total = sum(skipped_merges.values())
    count_by_words = {SKIP_REASONS.get(reason, reason): count for reason, count in skipped_merges.items()}
    reasons = list(count_by_words)
    if len(reasons) > 1:
        reasons = [f"{words}: {count:,}" for words, count in count_by_words.items()]
    return f"{plural(total, 'merge was', 'merges were')} skipped ({', '.join(reasons)})"
