"""The syncer's arithmetic: checks of contributions, merges and outer steps, on flat host vectors.

Theta stands for the syncer's params of a fragment, and theta_m for those that learner m contributes with weight w_m.
A round computes (Decoupled DiLoCo, arXiv 2604.21428, Section 3.2, Algorithm 2):

    v_m = Theta - theta_m,    Delta = merge(v, w),    Theta' = outer_optimizer(Theta, Delta)

A driver calls `SyncerArithmetic.check_payload` for each contribution, `SyncerArithmetic.carry_out` when the state
machine orders the merge, and `SyncerArithmetic.commit` once the journal has the merge's record.

This module imports no model code. Merges and commits must run one at a time. Other threads may check contributions
meanwhile, since a merge writes a spare slot. But a merge or commit must first wait for the checks of its fragment
that have begun, which read the versions that it replaces.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import Any

import numpy as np

from workbench.algorithms import codecs
from workbench.algorithms.context import TensorContext
from workbench.algorithms.contribution_norm import square_and_digest
from workbench.algorithms.custom_parts import RuleFailed
from workbench.algorithms.digest import digest
from workbench.algorithms.eval_memory import eval_tag, prepend_eval_params
from workbench.algorithms.fragment_slots import (
    EVAL,
    FRESH,
    RULE,
    STEPS,
    UNPUBLISHED,
    VERSION,
    FragmentSlots,
    RuleMemory,
    fence,
    rule_tag,
)
from workbench.algorithms.fragment_versions import FragmentVersions
from workbench.algorithms.fragments import STATISTIC, Fragmentation
from workbench.algorithms.gathered_updates import ReceivedPayload, gather_contributions
from workbench.algorithms.gossip import measure_mixed_share, merge_rows, step_rows
from workbench.algorithms.jit import aligned
from workbench.algorithms.logged.collector import LogCollector
from workbench.algorithms.logged.entries import with_entries
from workbench.algorithms.merge_orders import (
    FAR_OUT_SHARE,
    FAR_OUT_VERSIONS,
    ContributionCheck,
    DecodedContribution,
    MergeOrder,
    MergeOutcome,
    PayloadCheck,
    RowsOrder,
    RowsOutcome,
)
from workbench.algorithms.merging import (
    INNER,
    THREADED_FROM,
    InnerStep,
    MergeInfo,
    MergeJob,
    MergeRow,
    MergeSettings,
    merge_fragment,
    read_only,
    scratch_size,
    select_rows_to_merge,
)
from workbench.algorithms.norms import norm
from workbench.algorithms.outer import count_state_vectors
from workbench.algorithms.packed_states import split_states
from workbench.algorithms.released_rows import ReleasedRow
from workbench.algorithms.rule_weights import RULE_WEIGHTS
from workbench.algorithms.sound_values import LARGEST
from workbench.algorithms.statistic_tensors import undo_negative_variances
from workbench.algorithms.topology import read_mixing
from workbench.algorithms.update_coding import CodingBuffer, compress_update, split_memory
from workbench.config.registry import read_part, without_options
from workbench.config.requirements import WHOLE
from workbench.host.cores import usable_cores

THREADS_MAX = 8
"""Most threads of a merge. One further thread hashes all their results, which limits what more could gain."""


class SyncerArithmetic(FragmentVersions):
    """The versions of all fragments, with the checks and merges that make the next ones.

    Parameters
    ----------
    fragmentation, initial, slots, slot_count, memory, has_rows, update_codec, gathered
        As in `FragmentVersions`.
    inner_step : InnerStep, optional
        Replaces the outer optimiser. Contributions are then descent directions, whose base is zero.
    threads : int, optional
        Threads that merge a large fragment. By default one for each core, up to `THREADS_MAX`.
    protects_statistics : bool
        The flag of that name in `workbench.models.numerics.NumericsFlags`; false in old runs.
    healthy_change : float
        Root mean square of a change that is not far out, however small the params are.
    """

    def __init__(
        self,
        fragmentation: Fragmentation,
        initial: Sequence[np.ndarray],
        slots: Sequence[FragmentSlots] | None = None,
        slot_count: int = 2,
        memory: RuleMemory | None = None,
        inner_step: InnerStep | None = None,
        has_rows: bool = False,
        update_codec: str = WHOLE,
        gathered: RuleMemory | None = None,
        threads: int | None = None,
        protects_statistics: bool = True,
        healthy_change: float = 0.0,
    ) -> None:
        super().__init__(fragmentation, initial, slots, slot_count, memory, has_rows, update_codec, gathered)
        self.before_job: Callable[[MergeJob], None] | None = None
        """Observer of each merge's inputs, which must write to none of the job's arrays."""
        self._threads = threads
        self._protects_statistics = protects_statistics
        self._healthy_change = healthy_change
        self._inner_step = inner_step
        self._coding_buffer = CodingBuffer()

    def check_payload(
        self, fragment: int, payload: Any, codec: str, base_version: int, sent_digest: int, learner: int | None = None
    ) -> PayloadCheck:
        """Decode and check a contribution, before the state machine learns that it has arrived.

        Parameters
        ----------
        fragment, payload, codec, base_version
            As in `decode`.
        sent_digest : int
            The payload's xxh3-64 according to its sender.
        learner : int, optional
            The sender. It matters only under gossip.

        Returns
        -------
        PayloadCheck
            ``fits`` is false if the payload is damaged or cannot be decoded, which raises no error. ``arrived`` is the
            decoded contribution.
        """
        # An f32 payload has the same bytes as its values, which `check` hashes anyway.
        is_raw = codec == "f32"
        if not is_raw and digest(payload) != sent_digest:
            return PayloadCheck.unfit()

        try:
            values = self.decode(fragment, payload, codec, base_version)
            check = self.check(fragment, values, base_version, learner)
        except RuleFailed as error:
            return PayloadCheck.unfit(str(error))
        except LookupError:  # its base is gone, so the state machine will refuse it as stale
            is_intact = digest(payload) == sent_digest
            return PayloadCheck(finite=True, fits=is_intact, norm=0.0, arrived=None)
        except ValueError:
            return PayloadCheck.unfit()
        if is_raw and check.digest != sent_digest:
            return PayloadCheck.unfit()

        payload_to_gather = None
        if self._gathered is not None and not is_raw:
            data = memoryview(payload).tobytes()  # a copy, since the payload may be released during the merge
            payload_to_gather = ReceivedPayload(codec=codec, data=data, digest=sent_digest)
        contribution = DecodedContribution(values, check.digest, payload_to_gather)
        is_finite = check.finite and check.norm < LARGEST
        is_far_out = self._is_far_out(fragment, check.norm)
        return PayloadCheck(finite=is_finite, fits=True, norm=check.norm, arrived=contribution, is_far_out=is_far_out)

    def _is_far_out(self, fragment: int, distance: float) -> bool:
        """Return whether an early contribution is so far from the params that it could ruin them."""
        if self.version(fragment) > FAR_OUT_VERSIONS:
            return False
        theta = self.theta(fragment)
        return distance > self._healthy_change * math.sqrt(theta.size) and distance > FAR_OUT_SHARE * norm(theta)

    def decode(self, fragment: int, payload: Any, codec: str, base_version: int) -> np.ndarray:
        """Decode a contribution's payload into the learner's values, float32 (size,).

        Parameters
        ----------
        fragment : int
            The fragment that it contributes to.
        payload : ndarray or buffer
            The bytes that arrived.
        codec : str
            The codec that the learner used, with its options.
        base_version : int
            The version from which the learner trained. Most codecs encode the difference to it.

        Raises
        ------
        ValueError
            The payload has the wrong size, or the codec fails (`RuleFailed`).
        LookupError
            The base version is no longer kept.
        """
        layout = self._layouts[fragment]
        ctx = TensorContext(layout.names, layout.shapes, layout.kinds)
        base = self.anchor(fragment, base_version)  # the params of that version
        return codecs.decode(fragment, payload, self.origin(base), codec, ctx)

    def check(
        self, fragment: int, values: np.ndarray, base_version: int | None = None, learner: int | None = None
    ) -> ContributionCheck:
        """Hash a decoded contribution and measure the norm of its outer gradient, by which it may be refused.

        Parameters
        ----------
        fragment : int
            The fragment that it contributes to.
        values : ndarray
            The contribution, float32 (size,).
        base_version : int, optional
            If `keep_bases` holds this version, the norm is measured from it instead of the current one.
        learner : int, optional
            The sender, which has current params of its own under gossip.
        """
        kept_bases = self._bases[fragment]
        if base_version in kept_bases:
            base = kept_bases[base_version]
        elif learner is None:
            base = self.theta(fragment)
        else:
            base = self.params_for(fragment, learner)

        values = self._require_vector(fragment, values)
        squared_norm, values_digest = square_and_digest(self.origin(base), values)
        distance = math.sqrt(squared_norm) if squared_norm >= 0 else squared_norm  # NaN is passed on unchanged
        return ContributionCheck(finite=math.isfinite(squared_norm), digest=values_digest, norm=distance)

    def carry_out(self, order: MergeOrder, contributions: Sequence[DecodedContribution]) -> MergeOutcome:
        """Carry out the state machine's order to merge ``contributions``, one for each of ``order.learners``.

        Those of released rows are left out, since they are stored here. The new version is not current until `commit`.
        If a merge rule, correction, outer optimiser or codec fails, the result is `MergeOutcome.failed`.
        """
        fragment = order.fragment
        contributions = self._insert_released(order, contributions)
        rows = _build_merge_rows(order, contributions)
        settings = _read_merge_settings(order)
        payloads = _select_payloads_to_gather(order, contributions)
        digests = [contribution.digest for contribution in contributions]

        # Copy the versions that stale contributions trained from, now or in later merges, before slots are reused.
        bases_in_use = self._bases[fragment].keys() & order.base_versions
        self.keep_bases(fragment, {*order.kept_bases, *bases_in_use})
        if order.fresh_outer:
            self.reset_outer(fragment)

        try:
            with LogCollector() as collector:
                info = self.merge(fragment, order.version, rows, settings, payloads)
        except RuleFailed as error:
            return MergeOutcome.failed(str(error), digests=digests, logged=collector.entries)

        # The merge has sorted the learners, and left out those of weight 0.
        norm_by_learner = dict(zip(info.used, info.norms, strict=True))
        cosine_by_learner = dict(zip(info.used, info.cosines, strict=True))
        return MergeOutcome(
            finite=math.isfinite(info.norm),
            digest=info.digest,
            outer_digest=info.outer_digest,
            norm=info.norm,
            norms=[norm_by_learner.get(learner, 0.0) for learner in order.learners],
            cosines=[cosine_by_learner.get(learner, 0.0) for learner in order.learners],
            digests=digests,
            resultant=info.resultant,
            measures=with_entries(dict(info.measures), collector.entries),
        )

    def _insert_released(self, order: MergeOrder, arrived: Sequence[DecodedContribution]) -> list[DecodedContribution]:
        """Return the contributions of all learners of a merge: those that have ``arrived``, and the stored ones."""
        contributions = list(arrived)
        for learner in sorted(order.settings.get("released", ())):
            values = self._released.get(order.fragment, order.version, learner).values
            contributions.insert(order.learners.index(learner), DecodedContribution(values, digest(values)))
        return contributions

    def release_rows(self, order: RowsOrder, contributions: Sequence[DecodedContribution]) -> RowsOutcome:
        """Make and store some learners' rows of the next version under gossip, from one contribution of each.

        The current version stays as it is. `find_row` returns the rows until the merge that takes them is committed.
        """
        fragment = order.fragment
        base_version = order.version - 1
        columns = zip(order.learners, contributions, order.steps, strict=True)
        rows = [MergeRow(learner, sent.values, 1.0, base_version, steps) for learner, sent, steps in columns]
        digests = [contribution.digest for contribution in contributions]
        settings = _read_merge_settings(order)
        mixing = read_mixing(settings.mixing)

        free_slot = self._slots[fragment].choose_free(self._get_current_slot(fragment))  # nothing is written to it
        part_states, _codec_state = split_memory(self._view_training_memory(fragment, base_version))
        job = self._build_job(fragment, order.version, rows, settings, free_slot, part_states)
        sources = [self.params_for(fragment, learner) for learner in order.sources]
        try:
            stepped = step_rows(_leave_out_negative_variances(job) or job, mixing, sources, self._scratch, released={})
        except RuleFailed as error:
            return RowsOutcome(digests=digests, row_digests=[], trouble=str(error))

        row_digests = []
        for learner, row, values in zip(job.learners, stepped, job.values, strict=True):
            released = ReleasedRow(row, values)
            self._released.put(fragment, order.version, learner, released)
            row_digests.append(released.digest)
        return RowsOutcome(digests, row_digests, mixed_share=measure_mixed_share(job.layout, mixing.layers))

    def merge(
        self,
        fragment: int,
        new_version: int,
        rows: Sequence[MergeRow],
        settings: MergeSettings,
        payloads: Mapping[int, ReceivedPayload] | None = None,
    ) -> MergeInfo:
        """Merge contributions and make the outer step, into a free slot. The result is not current until `commit`.

        Parameters
        ----------
        fragment : int
            The fragment to merge.
        new_version : int
            The current version + 1.
        rows : sequence of MergeRow
            The contributions, in any order.
        settings : MergeSettings
            Merge rule, outer optimiser and hyperparameters. A changed outer optimiser starts with a fresh state.
        payloads : mapping, optional
            The encoded contributions by learner, which an all-gather passes on if it can.

        Returns
        -------
        MergeInfo
            Digests and metrics. If all weights are 0, its ``used`` is empty and nothing was written.

        Raises
        ------
        ValueError
            The version or a row is invalid.
        LookupError
            ``anchor = base`` needs a version that is no longer kept.
        RuleFailed
            The merge rule, correction, outer optimiser or update codec has failed.
        """
        current_version = self.version(fragment)
        if new_version != current_version + 1:
            raise ValueError(
                f"version {new_version} of fragment {fragment} cannot follow {current_version}; expected + 1"
            )
        listed_learners = [row.learner for row in rows]
        rows = select_rows_to_merge(fragment, rows)
        if not rows:
            return MergeInfo(digest=0, outer_digest=0, norm=0.0, norms=(), cosines=(), used=())
        if self._inner_step is not None:
            settings = settings._replace(outer=INNER)  # the learners send gradients

        slots = self._slots[fragment]
        free_slot = slots.choose_free(self._get_current_slot(fragment))
        part_states, codec_state = split_memory(self._view_training_memory(fragment, current_version))
        job = self._build_job(fragment, new_version, rows, settings, free_slot, part_states)
        sound_job = _leave_out_negative_variances(job)
        if sound_job is not None:
            job = sound_job
            payloads = None  # a learner could not repeat the merge from them
        if self.before_job is not None:
            self.before_job(job)

        slots.header[free_slot, VERSION] = UNPUBLISHED  # so that no reader trusts the slot while it is written
        fence()
        info = self._run_job(job)
        if self.update_codec != WHOLE:  # UPDATEs are compressed
            info = compress_update(job, info, self.update_codec, codec_state, self._coding_buffer)
        if self._gathered is not None:
            info, difference = gather_contributions(job, info, payloads or {})
            self._gathered.put(fragment, new_version, difference)
        info = self._add_replay_metrics(job, info)
        if sound_job is not None or job.guards_custom_rule:
            info = info._replace(measures={**info.measures, "guarded_statistics": True})
        info = _add_rule_weights(info, listed_learners)

        self._publish_slot(free_slot, job, info)
        return info

    def _build_job(
        self,
        fragment: int,
        new_version: int,
        rows: list[MergeRow],
        settings: MergeSettings,
        free_slot: int,
        part_states: bytes,
    ) -> MergeJob:
        """Collect the inputs of a merge from the current slot, and point its outputs at ``free_slot``.

        ``rows`` are the contributions. ``part_states`` is the serialised state of the merge rule, the correction and
        an outer optimiser that is not compiled.
        """
        slots = self._slots[fragment]
        current_slot = self._get_current_slot(fragment)
        theta = self.theta(fragment)

        vector_count = count_state_vectors(settings.outer)
        optimizer_tag = rule_tag(without_options(settings.outer))
        if slots.header[current_slot, RULE] == optimizer_tag:
            outer_vectors = slots.outer[current_slot, :vector_count]
            outer_steps = int(slots.header[current_slot, STEPS])
        else:  # the first merge, a reset or another optimiser: the outer state starts afresh
            outer_vectors = np.zeros((vector_count, theta.size), np.float32)
            outer_steps = 0
            part_states, _dropped_outer_state = split_states(part_states)

        if settings.anchor == "base":  # measure each outer gradient from the version that its learner trained from
            bases = [self._find_theta(fragment, row.base_version, excluded_slot=free_slot) for row in rows]
        else:  # from the current version
            bases = [self.params_for(fragment, row.learner) for row in rows]

        current_version = new_version - 1
        return MergeJob(
            layout=self._layouts[fragment],
            settings=settings,
            learners=tuple(row.learner for row in rows),
            anchors=tuple(map(self.origin, bases)),
            values=tuple(self._require_vector(fragment, row.values) for row in rows),
            weights=np.array([row.weight for row in rows]),
            theta=theta,
            state=outer_vectors,
            steps=outer_steps,
            theta_out=slots.theta[free_slot],
            state_out=slots.outer[free_slot, :vector_count],
            memory=part_states,
            fragment=fragment,
            version=new_version,
            ages=tuple(current_version - row.base_version for row in rows),
            local_steps=tuple(row.steps for row in rows),
            inner_step=self._inner_step,
            protects_statistics=self._protects_statistics,
        )

    def _run_job(self, job: MergeJob) -> MergeInfo:
        """Write the job's outputs, by one outer step for all learners, or under gossip by one for each."""
        if not self.has_rows:  # no gossip
            return merge_fragment(job, self._scratch, more_scratch=self._more_scratch)
        released = {
            learner: self._released.get(job.fragment, job.version, learner).row for learner in job.settings.released
        }
        return merge_rows(job, read_mixing(job.settings.mixing), self._scratch, released)

    def _add_replay_metrics(self, job: MergeJob, info: MergeInfo) -> MergeInfo:
        """Add what a replay needs to ``info``: the time that parts may have read, and the evaluation params' digest."""
        # The state machine records the time only for the parts in its own settings, so not for the update codec or the
        # inner optimiser. Only a custom part has a `digest`.
        time_s = job.settings.time_s
        custom_codec_saw_time = time_s is not None and bool(read_part(self.update_codec).digest)
        if job.tells_inner_step_time or custom_codec_saw_time:
            info = info._replace(measures={**info.measures, "time_s": time_s})

        if info.eval_params is not None:
            eval_digest = digest(info.eval_params)
            info = info._replace(measures={**info.measures, "eval_digest": eval_digest})
        return info

    def _publish_slot(self, slot: int, job: MergeJob, info: MergeInfo) -> None:
        """Store a finished merge's packed states, then write its slot's header, so that readers find the version."""
        self._memory.put(job.fragment, job.version, prepend_eval_params(info.eval_params, info.memory))

        header = self._slots[job.fragment].header
        header[slot, EVAL] = eval_tag(info.eval_params)
        header[slot, RULE] = rule_tag(without_options(job.settings.outer))
        header[slot, STEPS] = job.steps + 1
        fence()  # a reader that sees the version must also see everything above
        header[slot, VERSION] = job.version + 1  # offset by 1, since 0 is `UNPUBLISHED`

    def reset_outer(self, fragment: int) -> None:
        """Make the fragment's next merge start the outer optimiser with a fresh state."""
        if self._inner_step is not None:  # the learners send gradients, so no outer optimiser runs
            return
        header = self._slots[fragment].header
        slot = self._get_current_slot(fragment)
        header[slot, RULE] = FRESH
        header[slot, STEPS] = 0

    def origin(self, base: np.ndarray) -> np.ndarray:
        """Return the point (size,) from which a contribution is measured: its base, or zero if it is a gradient."""
        if self._inner_step is None:
            return base
        return self._zeros

    @cached_property
    def _zeros(self) -> np.ndarray:
        """The `origin` (size,) of contributions that are gradients. Such a run has a single fragment."""
        size = self._layouts[0].size
        return read_only(np.zeros(size, np.float32))

    @cached_property
    def _scratch(self) -> np.ndarray:
        """Working memory of a merge, float32, large enough for any fragment."""
        size = max(scratch_size(layout) for layout in self._layouts)
        return aligned((size,))

    @cached_property
    def _more_scratch(self) -> list[np.ndarray]:
        """A scratch array for each merge thread beyond the first. Only the pages that a thread uses take memory."""
        largest_size = max(layout.size for layout in self._layouts)
        if largest_size < THREADED_FROM:
            return []
        threads = self._threads
        if not threads:
            threads = min(usable_cores(), THREADS_MAX)
        return [aligned(self._scratch.shape) for _ in range(threads - 1)]


def _build_merge_rows(order: MergeOrder, contributions: Sequence[DecodedContribution]) -> list[MergeRow]:
    """Pair each contribution with its learner, weight, base version and local steps from the order."""
    local_steps = order.steps
    if not local_steps:
        local_steps = [0] * len(order.learners)

    columns = zip(order.learners, contributions, order.weights, order.base_versions, local_steps, strict=True)
    rows = []
    for learner, contribution, weight, base_version, steps in columns:
        rows.append(MergeRow(learner, contribution.values, weight, base_version, steps))
    return rows


def _add_rule_weights(info: MergeInfo, learners: Sequence[int]) -> MergeInfo:
    """Add any reported weights to the metrics, in the order of ``learners``; 0 for one that never reached the rule."""
    if info.rule_weights is None:
        return info
    weight_by_learner = dict(zip(info.used, info.rule_weights, strict=True))
    rule_weights = [weight_by_learner.get(learner, 0.0) for learner in learners]
    return info._replace(measures={**info.measures, RULE_WEIGHTS: rule_weights})


def _leave_out_negative_variances(job: MergeJob) -> MergeJob | None:
    """Return a job whose contributions have their bases in place of negative variances; None if they have none."""
    if not (job.protects_statistics and job.settings.guards_statistics and STATISTIC in job.layout.kinds):
        return None
    is_change = job.inner_step is not None
    sound_values = tuple(
        undo_negative_variances(job.layout, values, job.theta if is_change else anchor, is_change)
        for values, anchor in zip(job.values, job.anchors, strict=True)
    )
    if all(sound is sent for sound, sent in zip(sound_values, job.values, strict=True)):
        return None
    return job._replace(values=sound_values)


def _read_merge_settings(order: MergeOrder | RowsOrder) -> MergeSettings:
    """Return the order's round, and those of its settings that concern the arithmetic."""
    settings = {name: value for name, value in order.settings.items() if name in MergeSettings._fields}
    return MergeSettings(**settings, round=order.round)


def _select_payloads_to_gather(
    order: MergeOrder, contributions: Sequence[DecodedContribution]
) -> dict[int, ReceivedPayload]:
    """Return the encoded contributions that an all-gather may pass on, by learner."""
    if not order.gathers:
        return {}
    payloads = {}
    for learner, contribution in zip(order.learners, contributions, strict=True):
        if contribution.payload is not None:
            payloads[learner] = contribution.payload
    return payloads
