"""The difference between a custom and a built-in fold that is not in their formulas."""

from collections.abc import Callable, Iterator

from workbench.config.custom_code.sources import list_custom_names
from workbench.reporting.caveat import Caveat

KEEPS_STEPS = "keeps_steps"
"""Option by which a custom fold declares whether it keeps a learner's unmerged steps."""


def fold_caveats(custom: str, other: str, counts_steps: Callable[[], bool]) -> Iterator[Caveat]:
    """Yield a caveat if a custom fold may train unlike a built-in one with the same formula.

    Parameters
    ----------
    custom, other
        Values of ``fold`` in two runs. There is no caveat unless the first is a custom function.
    counts_steps
        Returns whether the custom fold's steps count in its run.
    """
    if not list_custom_names(custom):
        return
    if other == "overwrite":
        yield Caveat(
            "fold_counts",
            "overwrite may keep and count the steps of a slow learner; to compare the formulas alone, write both as "
            "custom folds",
        )
    elif other == "delay_corrected" and not counts_steps():
        yield Caveat(
            "fold_counts",
            "the custom fold resets a learner's count of steps, whereas delay_corrected counts those that it keeps; "
            f"if it keeps them too, give it the option {KEEPS_STEPS}=True in a new run",
        )
