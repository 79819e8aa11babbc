"""The regime of a large model on real links: equal steps, rounds longer than a step, and one narrow link.

Steps that vary hide bugs that depend on the learners' phases, and short rounds hide those of an empty grace window.
"""

import random
from typing import Any, NamedTuple

from workbench.faults.kinds import Fault

LINK_SHARE_OF_ROUND = 0.2
"""Share of a round that its messages spend on the links; the rest is the merge."""


class LongRoundRegime(NamedTuple):
    """One draw of the regime.

    Attributes
    ----------
    round_steps
        The time from a PULL to its UPDATE, in steps.
    narrow_learner
        The learner with the narrow link.
    bandwidth_share
        The bandwidth of that link, as a share of what its fragments need.
    """

    round_steps: float
    narrow_learner: int
    bandwidth_share: float

    @classmethod
    def draw(cls, seed: int, learners: int) -> LongRoundRegime:
        """Return the regime of a seed, for a run with this number of learners."""
        rng = random.Random(f"long rounds {seed}")
        return cls(
            round_steps=rng.choice((1.1, 1.4, 1.7, 2.5)),
            narrow_learner=rng.randrange(learners),
            bandwidth_share=rng.choice((0.5, 0.7, 0.9)),
        )

    def timing(self, step_s: float) -> dict[str, Any]:
        """Return the settings of the group ``virtual`` for steps of ``step_s`` seconds."""
        round_s = self.round_steps * step_s
        return {
            "step_s": step_s,
            "step_model": "fixed",
            "slow": [],
            "delay_s": LINK_SHARE_OF_ROUND / 2 * round_s,
            "merge_s": (1 - LINK_SHARE_OF_ROUND) * round_s,
        }

    def narrow_link(self, needed_bytes_per_s: float, for_ns: int = 0) -> Fault:
        """Return the fault that narrows the link from the start, for ``for_ns``, or for good if that is 0."""
        bytes_per_s = self.bandwidth_share * needed_bytes_per_s
        return Fault(kind="bandwidth", at_ns=1, learner=self.narrow_learner, for_ns=for_ns, bytes_per_s=bytes_per_s)
