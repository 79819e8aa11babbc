"""Side effects of a change of settings, with which an answer must not credit the change itself."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from workbench.reporting.caveat import Caveat
from workbench.utils.formatting import listed

UNTUNED = "at a learning rate that was not tuned for it"
PARTS = {
    "outer": "the outer optimiser",
    "merge": "the merge rule",
    "correct": "the correction",
    "codec": "the codec",
    "weights": "the weights",
    "fold": "the fold",
}
"""Parts that can have a state, and can change during a run, by key."""


def format_step_ratio(step_ratio: float) -> str:
    """Return the ratio of two lengths of the outer step in words, such as ``0.62× as long``."""
    if step_ratio < 0.1:
        return f"{step_ratio:.2g}× as long"
    return f"{step_ratio:,.2f}× as long"


class SideEffects(NamedTuple):
    """Side effects of a question's changes, and of the live changes that it leaves out.

    reset: keys of the `PARTS` whose state is discarded
    step_length: as `workbench.config.outer_step.step_length_change` returns it
    """

    reset: Sequence[str] = ()
    step_length: str = ""

    @property
    def sentence(self) -> str:
        """The sentence that follows a finding; empty without a side effect."""
        return self.describe(step_ratio=None)

    def describe(self, step_ratio: float | None) -> str:
        """Return the `sentence`, with a measured length of the outer step: that with the change over that without it.

        >>> SideEffects().describe(step_ratio=0.618)
        'The change makes the outer step 0.62× as long.'
        """
        predicates = [f"also resets the state of {self._parts}"] if self.reset else []
        if step_ratio is not None:
            measured = f"makes the outer step {format_step_ratio(step_ratio)}"
            predicates.append(f"also {measured}, {UNTUNED}" if self.step_length else measured)
        elif self.step_length:
            predicates.append(self.step_length)
        return f"The change {', and '.join(predicates)}." if predicates else ""

    def caveats(self) -> Iterator[Caveat]:
        """Yield for each side effect how to ask without it."""
        if self.reset:
            yield Caveat.from_clauses(
                "state_reset",
                f"only the changed run loses the state of {self._parts}",
                "to compare the parts alone, change them from the start of the run",
            )
        if self.step_length:
            yield Caveat.from_clauses(
                "untuned",
                "this may also change the effective outer learning rate, so an early lead may reverse",
                "to tune it for each configuration, sweep with tune=True (--tune)",
            )

    @property
    def _parts(self) -> str:
        return listed([PARTS[key] for key in self.reset])
