"""Side effects of a change of settings, with which an answer must not credit the change itself."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from workbench.reporting.caveat import Caveat
from workbench.utils.formatting import listed

PARTS = {
    "outer": "the outer optimiser",
    "merge": "the merge rule",
    "correct": "the correction",
    "codec": "the codec",
    "weights": "the weights",
    "fold": "the fold",
}
"""Parts that can have a state, and can change during a run, by key."""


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
        predicates = [f"also resets the state of {self._parts}"] if self.reset else []
        predicates += [self.step_length] if self.step_length else []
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
