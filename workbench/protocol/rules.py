"""Revisions of the protocol's rules, and the flags that follow from them: a run keeps the revision it began with.

The syncer records the number in SYNCER_STARTED and sends it in WELCOME. So a tape with older rules replays with equal
records, and an older run continues after a resume with its own rules.

The machines store the number as ``state.rules``, and read only its flags, such as ``state.flags.detects_slow_links``.
To change a rule, add the next number, make it `NEWEST`, and add a flag to `RuleFlags` for each thing that changes.
"""

import functools
from collections.abc import Iterable
from typing import Final

from workbench.protocol.details import Detail
from workbench.protocol.records import SYNCER, Kind, Record
from workbench.utils.stored_versions import check_known

FIRST = 0
"""Revision of runs without a recorded number."""
FAR_LINKS = 1
CHECKPOINTS_WAIT = 2
STATES_HEAL = 3
BUSY_MACHINES = 4
FAR_PACE = 5
LATE_MERGES = 6
EQUAL_SHARES = 7
LATE_REMEDIES = 8
LEAD_AWAITS_UPDATE = 9
NEAR_PACE = 10
DRAINED_LINKS = 11
RECEIVED_WEIGHTS = 12
SURE_CHECKPOINTS = 13
SCRIPTS_END = 14
GATHERED_UPDATES = 15
SPARE_COPIES = 15
FLOWING_BYTES = 15
SEVERAL_DONORS = 16
FRESH_OPTAX_STATE = 17
HEALTHY_WORK = 18
LARGE_CHECKPOINTS = 19
STATEFUL_PARTS = 20
EVAL_PARAMS = 21
EQUAL_PARTS = 22
MEASURED_BUDGETS = 23
WAITING_DONORS = 24
NEGATIVE_LOSSES = 25
REAL_FAILURES = 26
OWN_RATES = 27
ONE_GATE = 28
NO_WASTE = 29
TRUE_COSTS = 30
DIRECT_STATES = 31
NEWEST = DIRECT_STATES
"""Revision of new runs."""


class RuleFlags:
    """Behaviour of the machines under one revision. All flags are true in a new run."""

    def __init__(self, revision: int) -> None:  # noqa: PLR0915  (a table)
        self.limits_wait_for_stragglers: Final = revision >= FAR_LINKS
        """A round with K fragments waits for the others only within the overlap."""
        self.pulls_after_grace: Final = revision >= FAR_LINKS
        """A round with fewer than K fragments also pulls learners that became ready after its grace window."""
        self.times_from_last_pull: Final = revision >= FAR_LINKS
        """The pull limit counts from a round's latest PULL, not from the end of grace."""
        self.remedies_measure_link: Final = revision >= FAR_LINKS
        """A starved learner's report names the overlap and sync interval that its link needs."""

        self.checkpoint_needs_learner: Final = revision >= CHECKPOINTS_WAIT
        """A checkpoint waits until at least one learner is connected."""

        self.renews_corrupt_state: Final = revision >= STATES_HEAL
        """A learner replaces a state that holds NaN or infinity, or that the syncer asks it to replace."""
        self.withholds_corrupt_state: Final = revision >= STATES_HEAL
        """A learner never passes a state with NaN or infinity on to a peer."""
        self.skips_suspect_donors: Final = revision >= STATES_HEAL
        """A learner whose contribution was refused since its last merge is not asked for its state."""
        self.quarantine_renews_state: Final = revision >= STATES_HEAL
        """A learner that a guard quarantines must replace its state, and then leaves quarantine by itself."""

        self.detects_slow_links: Final = revision >= BUSY_MACHINES
        """A learner with a slower link than the others delays no round, even if all pulls take long."""

        self.quorum_counts_admitted: Final = revision >= FAR_PACE
        """Once any K learners have reached a round, clean or not, every admitted learner counts toward its quorum."""

        self.merges_late_contributions: Final = revision >= LATE_MERGES
        """Far and slow learners are pulled early, and late contributions wait for the next merge."""
        self.records_age_of_drops: Final = revision >= LATE_MERGES
        """The record of a late or stale fragment has its age."""
        self.passes_merge_options: Final = revision >= LATE_MERGES
        """A merge gets options besides ``correct``, such as a staleness discount, shaped tensors or a mixing."""
        self.adapts_fold_to_reference: Final = revision >= LATE_MERGES
        """A fold keeps the steps after a buffered contribution, and never applies an outer step twice."""

        self.rotates_batch_remainder: Final = revision >= EQUAL_SHARES
        """The remainder of a global batch goes round the learners."""
        self.awaits_lock_step_learners: Final = revision >= EQUAL_SHARES
        """With ``grace = all`` and ``lead = 0`` a round also waits for learners in their first step on its base."""

        self.remedies_name_late_merges: Final = revision >= LATE_REMEDIES
        """A starved learner's report names late merges in place of ``anchor = base``, unless their bound has room."""

        self.lead_awaits_update: Final = revision >= LEAD_AWAITS_UPDATE
        """A learner with a lead waits for the UPDATE of a merged round, not only for the news that it is closed."""

        self.near_learners_bound_pace: Final = revision >= NEAR_PACE
        """Learners that are pulled early, or whose late answer is awaited, cannot set the pace of rounds alone."""

        self.drains_link_backlog: Final = revision >= DRAINED_LINKS
        """A lagging learner gets no early PULL while several answers that are already too old are on their way."""

        self.steps_on_received_weights: Final = revision >= RECEIVED_WEIGHTS
        """A process that joins after the first merge makes no step before it has every fragment."""

        self.checkpoint_outlasts_late: Final = revision >= SURE_CHECKPOINTS
        """A checkpoint waits while a learner's bytes flow, and is completed without a learner that is late."""
        self.checkpoint_in_background: Final = revision >= SURE_CHECKPOINTS
        """A checkpoint's parts yield the link to fragments, and neither a checkpoint nor a join waits for the other."""
        self.checkpoint_at_stop: Final = revision >= SURE_CHECKPOINTS
        """A clean stop saves a checkpoint, and the end of a run waits for one that is being written."""
        self.tries_older_checkpoints: Final = revision >= SURE_CHECKPOINTS
        """A learner whose part of the newest checkpoint is missing or damaged takes its opt_state from an older one."""
        self.keeps_request_numbers: Final = revision >= SURE_CHECKPOINTS
        """A restarted syncer goes on numbering its requests for a peer's state, and uses no number again."""
        self.adopts_after_sending: Final = revision >= SURE_CHECKPOINTS
        """In virtual time too, a learner's messages about its old state leave before those about an adopted one."""

        self.withholds_last_update: Final = revision >= SCRIPTS_END
        """A script gets no UPDATE of the run's last merge, on which it would begin a step beyond its loop."""
        self.ends_with_loop: Final = revision >= SCRIPTS_END
        """A script makes no step after the end of its loop, and the run ends after one more round of each fragment."""
        self.copies_unanswered_only: Final = revision >= SCRIPTS_END
        """A script copies no fragment to the host for a round that it has answered."""
        self.saves_carried_state: Final = revision >= SCRIPTS_END
        """A run whose script carries state on other machines ends with a checkpoint."""

        self.gathers_contributions: Final = revision >= GATHERED_UPDATES
        """Under an all-gather an UPDATE carries the encoded contributions, whose merge the learner repeats."""
        self.copies_reached_only: Final = revision >= SPARE_COPIES
        """A script copies no fragment to the host before it has reached its round, if the quorum is all learners."""

        self.waits_while_bytes_flow: Final = revision >= FLOWING_BYTES
        """Receivers report payloads that are still arriving, and no time limit ends these."""
        self.cancels_abandoned_states: Final = revision >= FLOWING_BYTES
        """A peer's state for which nobody waits any more is not copied, or not sent to its end."""
        self.states_in_background: Final = revision >= FLOWING_BYTES
        """In virtual time too, a peer's state shares a narrow link with fragments, and does not block them."""

        self.spreads_state_requests: Final = revision >= SEVERAL_DONORS
        """Learners that join together get their states from different peers, and do not queue on one link."""

        self.renews_optax_state: Final = revision >= FRESH_OPTAX_STATE
        """Another ``outer.name`` under ``outer = optax`` starts with a fresh state, as another ``outer`` does."""

        self.pulls_all_clean: Final = revision >= HEALTHY_WORK
        """With ``early_pull``, the end of an adaptive grace window pulls every clean learner, fresh or not."""
        self.replaces_silent_donor: Final = revision >= HEALTHY_WORK
        """A peer that neither copies nor sends its state is replaced after the heartbeat limit and two steps."""
        self.avoids_narrow_donors: Final = revision >= HEALTHY_WORK
        """A peer behind a narrow link is the last one to be asked for its state."""
        self.awaits_checkpoint_reader: Final = revision >= LARGE_CHECKPOINTS
        """A learner that reads its opt_state from a checkpoint gets an UPDATE again only after the state limit."""
        self.awaits_flowing_part: Final = revision >= HEALTHY_WORK
        """A learner's part of a checkpoint has no time limit while its bytes flow."""
        self.waits_for_encoding: Final = revision >= HEALTHY_WORK
        """A PULL that the quorum needs does not count as lost while its learner is busy encoding."""

        self.policies_steer: Final = revision >= STATEFUL_PARTS
        """A policy may return settings or None. Otherwise anything but assignments is its failure."""
        self.triggers_see_losses: Final = revision >= STATEFUL_PARTS
        """The syncer keeps the latest losses and logged values for a custom trigger."""
        self.records_progress: Final = revision >= STATEFUL_PARTS
        """The record of a merge with a custom part holds the global step and the share of the run that it was told."""
        self.keeps_trigger_variables: Final = revision >= STATEFUL_PARTS
        """Variables of a trigger's factory that one of its functions changes belong to the state of that function."""
        self.restores_summaries: Final = revision >= STATEFUL_PARTS
        """After a resume a trigger decides by the summaries that it had at the checkpoint."""
        self.guards_first_norms: Final = revision >= STATEFUL_PARTS
        """The guard on norms judges a learner's first contributions too, and does not wait for three merged ones."""

        self.keeps_eval_params: Final = revision >= EVAL_PARAMS
        """An outer optimiser that averages is evaluated and exported at its evaluation params."""

        self.counts_kept_steps: Final = revision >= EQUAL_PARTS
        """The steps that a custom fold keeps count as those of ``delay_corrected`` do."""
        self.tells_time: Final = revision >= EQUAL_PARTS
        """Custom parts are told the run's time, and the records of their calls hold it."""
        self.tells_row_learner: Final = revision >= EQUAL_PARTS
        """Under gossip an outer optimiser is told its learner, and logs values for each learner."""

        self.measures_budgets: Final = revision >= MEASURED_BUDGETS
        """The learning rate schedule follows the spent share of a budget, at whose end outstanding work is merged."""

        self.donates_before_due_fold: Final = revision >= WAITING_DONORS
        """A peer that waits for a round sends its state even if it holds UPDATEs whose fold is not due yet."""

        self.ignores_unset_target_loss: Final = revision >= NEGATIVE_LOSSES
        """A validation loss of 0 or less does not end a run that has a budget of tokens and no ``until.loss``."""

        self.awaits_loading_learners: Final = revision >= REAL_FAILURES
        """The first round waits beyond ``start_limit_s`` for learners that are known to be on their way."""

        self.refuses_unused_rate: Final = revision >= OWN_RATES
        """An inner or outer learning rate cannot change if the optimiser or the schedule has one of its own."""

        self.gates_merges: Final = revision >= ONE_GATE
        """No merge has fewer contributions than its rule needs, and guards also judge a round that was thinned out."""

        self.reports_held_updates: Final = revision >= NO_WASTE
        """With ``fold_at = due``, a learner reports the UPDATEs that wait for their fold, which are not sent again."""
        self.awaits_heartbeats: Final = revision >= NO_WASTE
        """Under a ``lead``, METADATA counts for at least two heartbeats, so a learner that waits is not stalled."""

        self.pays_logical_exchange: Final = revision >= TRUE_COSTS
        """In virtual time peers pay no relay, and data parallel waits for its slowest learner and its all-reduce."""

        self.omits_peer_params: Final = revision >= DIRECT_STATES
        """A peer's state is its opt_state alone: a joiner takes all params from the syncer."""
        self.sends_states_directly: Final = revision >= DIRECT_STATES
        """A joiner fetches the state from a peer that listens. If that fails, the syncer relays it."""


def check_rules(revision: object, where: str) -> None:
    """Raise `NewerRelease` for a revision above `NEWEST`, under which the machines here would decide otherwise."""
    check_known(where, "rule revision", revision, NEWEST)


@functools.cache
def flags_of(revision: int) -> RuleFlags:
    """Return the flags of a revision; cached, because the machines read them for every input.

    >>> flags_of(FIRST).detects_slow_links, flags_of(NEWEST).detects_slow_links
    (False, True)
    """
    check_rules(revision, "the run")
    return RuleFlags(revision)


def with_late_merges(revision: int) -> int:
    """Return the oldest revision from this one on that merges late contributions."""
    return max(revision, LATE_MERGES)


def detail_of(revision: int) -> Detail:
    """Return the detail of a SYNCER_STARTED record. It lacks `FIRST`, as the tapes of that revision do."""
    return {} if revision == FIRST else {"rules": revision}


def rules_of(record: Record) -> int:
    """Return the revision in a SYNCER_STARTED record."""
    return int(record.detail.get("rules", FIRST))


def recorded_rules(records: Iterable[Record]) -> int:
    """Return the revision with which the run of these records began."""
    started = (r for r in records if r.kind == Kind.SYNCER_STARTED and r.process == SYNCER)
    return next((rules_of(record) for record in started), FIRST)
