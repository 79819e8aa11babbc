"""The one caveat of an effect that stands beside its cost, where there is room for a few words only."""

from collections.abc import Sequence

from workbench.reporting.caveat import Caveat

LABELS = {
    # The number may be wrong.
    "outdated": "an input has changed since",
    "unequal_fork": "the arms began with unequal weights",
    "unlike_recording": "the arms differ from the recorded run",
    "same_data": "the pairs had the same batches",
    "merges_skipped": "merges were skipped",
    "part_failed": "a custom part failed",
    "run_failed": "the run failed afterwards",
    "after_the_horizon": "the arms end before it",
    # It may have another cause than the subject.
    "untuned": "the outer learning rate is not tuned",
    "state_reset": "it also resets a state",
    "guard_excluded": "a guard excluded a learner",
    "fold_counts": "the folds count steps differently",
    "other_merges": "the arms differ in steps per merge",
    "unequal_tokens": "the arms differ in tokens",
    "changed_again": "a later change overrides it",
    "steered": "the work policy sets it too",
    "later_intervention": "it includes later interventions",
    "kept_lr_schedule": "the learning rate schedule is the old one",
    # It holds only within limits.
    "short_horizon": "it may fade or reverse later",
    "other_revision": "the run had earlier rules",
    "simulated_past": "the past was simulated",
    "other_device": "another device trained the arms",
    "assumed_lost_learners": "the simulation loses more learners",
    "assumed_no_later_faults": "later faults are left out",
    "assumed_own_cores": "the learners shared cores",
    "assumed_learner": "a learner's speed is assumed",
    "assumed_bandwidth": "the bandwidth is assumed",
    "assumed_packet_loss": "other messages are lost",
    "assumed_step_time": "the step time is assumed",
    "assumed_compute_time": "the compute time is assumed",
    "assumed_peer_links": "the links between peers are assumed",
    "assumed_restart": "the time of a restart is assumed",
}
"""Caveats in a few words by code, the gravest first."""
HARMLESS = ("from_the_start",)
"""Codes that say nothing against the answer."""


def label_gravest_caveat(caveats: Sequence[Caveat]) -> str:
    """Return the gravest of some caveats in a few words; empty if none limits the answer.

    >>> label_gravest_caveat([Caveat("short_horizon", "…"), Caveat("same_data", "…")])
    'the pairs had the same batches'
    """
    codes = {caveat.code for caveat in caveats}
    for code, label in LABELS.items():
        if code in codes:
            return label
    return next((caveat.clauses[0] for caveat in caveats if caveat.code not in HARMLESS), "")
