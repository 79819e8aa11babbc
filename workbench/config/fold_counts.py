"""The difference between a custom and a built-in fold that is not in their formulas."""

from __future__ import annotations

from collections.abc import Iterator

from workbench.config.custom_code.sources import own_names
from workbench.utils.caveat import Caveat

_KEPT_STEPS = {
    "delay_corrected": "counts the steps that it keeps",
    "overwrite": "may keep and count the steps of a slow learner",
}
"""Behaviour of built-in folds that a custom one lacks, since the protocol cannot see which steps it keeps."""


def fold_caveats(first: str, second: str) -> Iterator[Caveat]:
    """Yield a caveat if two values of ``fold`` may train differently even with the same formula."""
    for custom, built_in in ((first, second), (second, first)):
        if own_names(custom) and built_in in _KEPT_STEPS:
            yield Caveat(
                "fold_counts",
                f"a custom fold resets a learner's count of steps, whereas {built_in} {_KEPT_STEPS[built_in]}; to "
                "compare the formulas alone, write both as custom folds",
            )
