"""The syncer of a replay: it recomputes each merge from the contributions that the replayed learners captured.

It is also the place where the programs meet. It holds a contribution until its merge, and a merged fragment until its
last fold. So it knows which steps are ready. The whole tape is known in advance, and nothing is kept that no later step
will use.

A run that returns to a checkpoint uses the same rounds and versions again. The returns divide the tape into *epochs*,
counted from 0 at the start of the replay, and the epoch is part of every key here.
"""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from copy import deepcopy
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import numpy as np

from workbench.algorithms.custom_parts import weighs_by_counts, weight_rule
from workbench.algorithms.digest import digest
from workbench.algorithms.fragment_slots import slots_needed
from workbench.algorithms.fragments import Fragmentation
from workbench.algorithms.logged.collector import LogCollector
from workbench.algorithms.logged.entries import get_entries, without_entries
from workbench.algorithms.merge_orders import DecodedContribution
from workbench.algorithms.merging import MergeInfo, MergeRow, MergeSettings
from workbench.algorithms.rule_weights import RULE_WEIGHTS
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.config import RunConfig
from workbench.config.combinations import has_rows
from workbench.models.numerics import numerics_of
from workbench.protocol.actions import MergeRows
from workbench.protocol.details import MergeDetail
from workbench.protocol.events import MergeDone
from workbench.protocol.records import Kind, Record, label_of, learner_of, process_of
from workbench.protocol.syncer.drawn_groups import list_drawn
from workbench.protocol.syncer.groups import build_row_settings
from workbench.replay.differences import INVALID_VALUE_ERRORS, DifferenceLog
from workbench.replay.program import Programs, ProgramStep, RecordedContribution, find_capture_round, is_adoption
from workbench.replay.state_store import StateStore
from workbench.training.checkpoints.states import SyncerArrays
from workbench.training.inner_step.gradients import inner_step_of

if TYPE_CHECKING:
    from workbench.replay.checkpoint_start import CheckpointStart

type ContributionKey = tuple[int, int, int, int, int]
"""The key of a contribution: (epoch, learner, fragment, round for which it was captured, local step)."""

type _VersionKey = tuple[int, int, int]
"""The key of a merged fragment: (epoch, fragment, version)."""

type _MergeHistory = dict[tuple[int, int], dict[int, int]]
"""By learner and fragment: the local step of the learner's contribution to each version, oldest version first."""


class _ReplayedPayload(NamedTuple):
    """An encoded contribution, the record of its capture, and whether it has the digest in that record."""

    capture: Record
    payload: Any
    matches_tape: bool


class _DecodedPayload(NamedTuple):
    """A contribution with its decoded values (size,) and their digest."""

    sent: _ReplayedPayload
    values: np.ndarray
    digest: int


class _SyncerCheckpoint(NamedTuple):
    """The syncer's state in a checkpoint: its arrays, the version of each fragment, and the contributions so far."""

    arrays: SyncerArrays
    versions: list[int]
    history: _MergeHistory


def compare_merge(findings: DifferenceLog, step: ProgramStep, info: MergeInfo | MergeDone) -> None:
    """Compare the results of a recomputed merge with its record.

    Parameters
    ----------
    findings : DifferenceLog
        Receives the differences.
    step : ProgramStep
        The recorded merge.
    info : MergeInfo or MergeDone
        The recomputed norm, digests and metrics.
    """
    record = step.record
    detail = record.detail
    findings.compare_numbers(step, "merge", "norm of the outer gradient", detail["norm"], info.norm)
    is_same = findings.compare_digests(step, "merge", "hash of the merged fragment", record.digest, info.digest)
    findings.compare_digests(step, "merge", "hash of the outer state", detail["outer_digest"], info.outer_digest)

    # The weights that the merge rule gave are compared only if the tape has them, which old ones do not for built-in
    # rules. The fragment must be equal too: a rule that ranks may give quite other weights for other last bits.
    metrics = without_entries(info.measures)
    rule_weights = metrics.pop(RULE_WEIGHTS, [])
    if RULE_WEIGHTS in detail and is_same:
        metrics[RULE_WEIGHTS] = rule_weights
    recorded_metrics = {name: detail.get(name, []) for name in metrics}
    findings.compare_metrics(step, "merge", suffix="", recorded=recorded_metrics, computed=metrics)


class ReplayedSyncer:
    """The global params and the outer optimiser's state through all merges of a tape.

    Parameters
    ----------
    config : RunConfig
        The run's configuration.
    fragmentation : Fragmentation
        The layout of the tensors in fragments.
    initial : list of arrays (size,), float32
        Initial params by fragment. Those of a checkpoint replace them if the programs start at one.
    programs : Programs
        The programs of all processes, which tell what must be kept.
    findings : DifferenceLog
        Receives the differences from the tape.

    Attributes
    ----------
    arithmetic : SyncerArithmetic
        The executor, which holds the arrays.
    states : StateStore
        The states that learners hand on.
    merges : int
        Number of merges that have been executed.
    before_merge : callable or None
        An observer of each merge's inputs. It may try merges with `arithmetic`, but must commit none.
    """

    def __init__(
        self,
        config: RunConfig,
        fragmentation: Fragmentation,
        initial: list[np.ndarray],
        programs: Programs,
        findings: DifferenceLog,
    ) -> None:
        self.config = config
        self.findings = findings
        self.states = StateStore(programs)
        self.arithmetic = SyncerArithmetic(
            fragmentation,
            initial,
            slot_count=slots_needed(config.anchor, config.anchors_kept),
            inner_step=inner_step_of(config, fragmentation),
            has_rows=has_rows(config.topology),
            update_codec=config.update_codec,
            protects_statistics=numerics_of(config.model).protects_statistics,
        )
        self.merges = 0
        self.first_event = programs.first_event
        self.before_merge: Callable[[ProgramStep, Sequence[MergeRow], MergeSettings], None] | None = None

        self._rollback_events = programs.rollback_events
        self._versions_by_epoch = [[0] * config.fragments]
        self._history_by_epoch: list[_MergeHistory] = [{}]
        self._wanted_checkpoints = {step.record.value for step in programs.select_syncer_steps(Kind.RESTORED)}
        self._checkpoints: dict[float, _SyncerCheckpoint] = {}

        folds = (step for step in programs.iterate_steps() if step.record.kind == Kind.UPDATE_FOLDED)
        self._folds_left = Counter(map(self._name_folded_version, folds))
        # Each version that is still to be folded: the global params, and under gossip the params of single learners.
        self._foldable: dict[_VersionKey, tuple[np.ndarray, dict[int, np.ndarray]]] = {}
        # By learner, the rows of gossip that were released for a version that is not merged yet.
        self._released: dict[_VersionKey, dict[int, np.ndarray]] = {}

        self._wanted_payloads = set()
        self._payloads: dict[ContributionKey, list[_ReplayedPayload]] = defaultdict(list)
        # For each version that is the base of a stale contribution: the last version into which one is merged.
        self._last_base_use: dict[_VersionKey, int] = {}
        self._kept_bases: dict[int, list[int]] = defaultdict(list)  # old versions in `arithmetic`, by fragment
        for merge in (*programs.merges, *programs.select_syncer_steps(Kind.ROWS_RELEASED)):
            record = merge.record
            for contribution in merge.contributions:
                self._wanted_payloads.add(self._name_contribution(merge, contribution))
                if contribution.base_version < record.version - 1:
                    base = (self.find_epoch(merge.event), record.fragment, contribution.base_version)
                    self._last_base_use[base] = record.version

        if programs.start is not None:
            self._start_from_checkpoint(programs.start)
        for fragment in range(len(self.versions)):
            self._keep_for_folds(fragment)

    @property
    def versions(self) -> list[int]:
        """The newest version of each fragment."""
        return self._versions_by_epoch[-1]

    @property
    def epoch(self) -> int:
        """Number of returns to a checkpoint that have been executed."""
        return len(self._versions_by_epoch) - 1

    def find_epoch(self, event: int) -> int:
        """Return the epoch of an event, which is the number of returns to a checkpoint before it."""
        return bisect_left(self._rollback_events, event)

    # Which steps are ready

    def is_ready(self, step: ProgramStep) -> bool:
        """Return whether a step of any process has all that it needs from other processes.

        A merge needs its contributions, a fold or an acknowledgement the version that it names, and an adoption the
        peer's state. A step that names an invalid fragment or version is never ready.
        """
        record = step.record
        if record.kind in (Kind.MERGED, Kind.ROWS_RELEASED):
            return not any(self._iterate_missing_contributions(step))
        if record.kind in (Kind.UPDATE_FOLDED, Kind.CONTRIBUTION_ACKNOWLEDGED):
            epoch = self.find_epoch(step.event)
            if epoch > self.epoch or not 0 <= record.fragment < len(self.versions):
                return False
            if learner_of(record.process) in self._released.get(self._name_folded_version(step), ()):
                return True
            return 0 <= record.version <= self._versions_by_epoch[epoch][record.fragment]
        if is_adoption(record, "peer"):
            return self.states.find_adopted(record) is not None
        return True

    def explain_not_ready(self, step: ProgramStep) -> str:
        """Return a sentence that says what a step is waiting for."""
        record = step.record
        if record.kind in (Kind.MERGED, Kind.ROWS_RELEASED):
            names = ", ".join(
                f"{_label_contributor(missing)} after local step {missing.n}"
                for missing in self._iterate_missing_contributions(step)
            )
            return f"nothing was captured for round {record.round} by {names}"
        # In an adoption, ``version`` has the seq of the peer's record of the copy.
        if record.kind == Kind.STATE_ADOPTED:
            return f"nothing was copied at record {record.version} of {label_of(max(record.peer, 0))}"
        if not 0 <= record.fragment < len(self.versions):
            return f"there are {len(self.versions)} fragments"
        return f"version {record.version} was not merged, the newest is {self.versions[record.fragment]}"

    def _iterate_missing_contributions(self, merge: ProgramStep) -> Iterator[RecordedContribution]:
        for contribution in merge.contributions:
            if self._name_contribution(merge, contribution) not in self._payloads:
                yield contribution

    # What learners give and take

    def add_payload(self, capture: ProgramStep, payload: Any, matches_tape: bool) -> None:
        """Keep the encoded contribution of a capture if a merge will use it."""
        key = _name_capture(self.find_epoch(capture.event), capture.record)
        if key in self._wanted_payloads:
            self._payloads[key].append(_ReplayedPayload(capture.record, payload, matches_tape))

    def take_params(self, fold: ProgramStep) -> np.ndarray:
        """Return the params (size,) that a learner folds. The last fold of a version releases them."""
        key = self._name_folded_version(fold)
        self._folds_left[key] -= 1
        if key in self._released:
            return self._released[key][learner_of(fold.record.process)]

        global_params, params_by_learner = self._foldable[key]
        if not self._folds_left[key]:
            del self._foldable[key]
        # Under gossip, each contributor has params of its own. The other learners continue from the global ones.
        return params_by_learner.get(learner_of(fold.record.process), global_params)

    def find_merged_version(self, acknowledgement: ProgramStep) -> int:
        """Return the version into which an acknowledged capture was merged; -1 if it was not.

        Only the learner's newest contribution up to the acknowledged version can be that capture.
        """
        record = acknowledgement.record
        history = self._history_by_epoch[self.find_epoch(acknowledgement.event)]
        local_steps = history.get((learner_of(record.process), record.fragment), {})
        for version, local_step in reversed(local_steps.items()):
            if version <= record.version:
                return version if local_step == record.step else -1
        return -1

    def _name_folded_version(self, fold: ProgramStep) -> _VersionKey:
        return self.find_epoch(fold.event), fold.record.fragment, fold.record.version

    def _name_contribution(self, merge: ProgramStep, contribution: RecordedContribution) -> ContributionKey:
        capture_round = find_capture_round(merge, contribution)
        return self.find_epoch(merge.event), contribution.learner, merge.record.fragment, capture_round, contribution.n

    def _keep_for_folds(self, fragment: int) -> None:
        """Copy the newest version of a fragment if a learner will fold it."""
        key = (self.epoch, fragment, self.versions[fragment])
        if self._folds_left[key]:
            self._foldable[key] = (self.arithmetic.theta(fragment).copy(), self.arithmetic.rows(fragment))

    # The syncer's own program

    def execute(self, step: ProgramStep) -> None:
        """Take a checkpoint, return to one, release rows or merge. Raise `UnreplayableStep` if that is impossible."""
        if step.record.kind == Kind.CHECKPOINT_RECORDED:
            self._keep_checkpoint(number=step.record.value)
        elif step.record.kind == Kind.RESTORED:
            self._roll_back(step)
        else:
            compute = self._merge if step.record.kind == Kind.MERGED else self._release_rows
            try:
                self._check_version(step)
                compute(step)
            except INVALID_VALUE_ERRORS as error:
                raise self.findings.add_unreplayable(step, "merge", error) from error

    def _start_from_checkpoint(self, start: CheckpointStart) -> None:
        """Load a checkpoint, with the older versions and the contributions that were in flight when it was taken."""
        self._versions_by_epoch = [list(start.syncer.versions)]
        self._install(start.syncer.part)
        for (fragment, version), params in start.bases.items():
            self.arithmetic.add_base(fragment, version, params)
            self._kept_bases[fragment].append(version)
            # The keys begin with the epoch, which is 0 at the start of a replay.
            if self._folds_left[0, fragment, version]:
                self._foldable[0, fragment, version] = (params, {})
        for capture, payload in start.in_flight:
            self._payloads[_name_capture(epoch=0, capture=capture)].append(
                _ReplayedPayload(capture, payload, matches_tape=True)
            )
        for number, stored in start.syncers.items():
            self._checkpoints[number] = _SyncerCheckpoint(arrays=stored.part, versions=stored.versions, history={})

    def _keep_checkpoint(self, number: float) -> None:
        """Copy the syncer's state if the run will return to this checkpoint."""
        if number not in self._wanted_checkpoints:
            return
        fragments = range(len(self.versions))
        arrays = SyncerArrays(
            thetas=[self.arithmetic.theta(fragment).copy() for fragment in fragments],
            outers=[self.arithmetic.outer_state(fragment) for fragment in fragments],
        )
        self._checkpoints[number] = _SyncerCheckpoint(
            arrays=arrays, versions=list(self.versions), history=deepcopy(self._history_by_epoch[-1])
        )

    def _roll_back(self, step: ProgramStep) -> None:
        """Restore the syncer's state from a checkpoint, which starts the next epoch."""
        record = step.record
        checkpoint = self._checkpoints.get(record.value)
        if checkpoint is None:
            raise self.findings.add_unreplayable(step, "tape", f"nothing was recorded for checkpoint {record.value:g}")

        self._versions_by_epoch.append(list(checkpoint.versions))
        self._history_by_epoch.append(deepcopy(checkpoint.history))
        self._kept_bases.clear()
        self._install(checkpoint.arrays)
        for fragment in range(len(self.versions)):
            self._keep_for_folds(fragment)
        self.findings.compare_digests(
            step, "merge", "hash of the restored weights and outer state", record.digest, checkpoint.arrays.digest
        )

    def _install(self, arrays: SyncerArrays) -> None:
        """Give the executor a checkpoint's params and outer state, as the current `versions`."""
        for fragment, version in enumerate(self.versions):
            self.arithmetic.install(fragment, version, arrays.thetas[fragment], arrays.outers[fragment])

    def _check_version(self, step: ProgramStep) -> None:
        """Raise `UnreplayableStep` unless a step makes the next version of its fragment."""
        record = step.record
        if record.version != self.versions[record.fragment] + 1:
            reason = f"version {record.version} cannot follow version {self.versions[record.fragment]}"
            raise self.findings.add_unreplayable(step, "tape", reason)

    def _release_rows(self, step: ProgramStep) -> None:
        """Recompute and compare released rows of gossip. They can be folded even if the tape lacks their merge."""
        record = step.record
        detail = record.detail
        order = MergeRows(
            round=record.round,
            fragment=record.fragment,
            version=record.version,
            learners=detail["learners"],
            handles=[],
            steps=detail["c_steps"],
            sources=list_drawn(detail["groups"]),
            settings=build_row_settings(detail, self.config.seed),
        )
        decoded = [
            DecodedContribution(self._decode_contribution(step, sent), sent.digest) for sent in step.contributions
        ]
        outcome = self.arithmetic.release_rows(order, decoded)
        if outcome.trouble:
            raise self.findings.add_unreplayable(step, "merge", outcome.trouble)

        rows = self._released.setdefault((self.epoch, record.fragment, record.version), {})
        for sent, recorded, computed in zip(
            step.contributions, detail["row_digests"], outcome.row_digests, strict=True
        ):
            what = f"hash of the released row of {_label_contributor(sent)}"
            self.findings.compare_digests(step, "merge", what, recorded, computed)
            row = self.arithmetic.find_row(record.fragment, record.version, sent.learner)
            assert row is not None
            rows[sent.learner] = row
            self._note_merged(record, sent)

    def _note_merged(self, record: Record, contribution: RecordedContribution) -> None:
        local_steps = self._history_by_epoch[-1].setdefault((contribution.learner, record.fragment), {})
        local_steps[record.version] = contribution.n

    def _merge(self, step: ProgramStep) -> None:
        """Recompute and commit a merge. Compare its contributions, their weights and its results with the record."""
        record = step.record
        fragment = record.fragment
        if record.detail["fresh_outer"]:
            self.arithmetic.reset_outer(fragment)
        self._keep_needed_bases(fragment)

        decoded = [self._decode_contribution(step, contribution) for contribution in step.contributions]
        rows = [
            MergeRow(
                learner=contribution.learner,
                values=values,
                weight=self._recompute_weight(step, contribution),
                base_version=contribution.base_version,
                steps=contribution.steps,
            )
            for contribution, values in zip(step.contributions, decoded, strict=True)
        ]
        settings = _read_merge_settings(record, self.config)
        if self.before_merge is not None:
            self.before_merge(step, rows, settings)

        with LogCollector() as collector:
            info = self.arithmetic.merge(fragment, record.version, rows, settings)
        self.arithmetic.commit(fragment, record.version)
        compare_merge(self.findings, step, info)
        self.findings.compare_logged(step, "merge", get_entries(record.detail), collector.entries)

        self.versions[fragment] = record.version
        self.merges += 1
        self._released.pop((self.epoch, fragment, record.version), None)
        self._keep_for_folds(fragment)
        for contribution in step.contributions:
            self._payloads.pop(self._name_contribution(step, contribution), None)
            self._note_merged(record, contribution)

    def _keep_needed_bases(self, fragment: int) -> None:
        """Have the executor keep the versions on which stale contributions to the next merge or a later one build."""
        newest = self.versions[fragment]
        self._kept_bases[fragment] = [
            base
            for base in (*self._kept_bases[fragment], newest)
            if self._last_base_use.get((self.epoch, fragment, base), -1) > newest
        ]
        self.arithmetic.keep_bases(fragment, self._kept_bases[fragment])

    def _decode_contribution(self, step: ProgramStep, contribution: RecordedContribution) -> np.ndarray:
        """Return the decoded values (size,) of a contribution, and compare it with the record of its merge."""
        decoded = self._decode_payload(self._name_contribution(step, contribution), contribution.digest)
        capture = decoded.sent.capture
        subject = f"the contribution of {_label_contributor(contribution)}"
        compare = self.findings.compare_values
        compare(step, "tape", f"inner steps in {subject}", contribution.steps, capture.steps)
        compare(step, "tape", f"tokens in {subject}", contribution.tokens, capture.tokens)
        compare(step, "tape", f"base version in {subject}", contribution.base_version, capture.base_version)

        # If the learner sent the recorded bytes and the run decoded other values, then they changed on the way.
        place = "wire" if decoded.sent.matches_tape else "learner"
        self.findings.compare_digests(step, place, f"hash of {subject} as decoded", contribution.digest, decoded.digest)
        return decoded.values

    def _decode_payload(self, key: ContributionKey, recorded_digest: int) -> _DecodedPayload:
        """Decode the payload of a contribution.

        It may have been sent twice, once with a fault. The one with the recorded digest is chosen, or else the first.
        """
        candidates = []
        for sent in self._payloads[key]:
            capture = sent.capture
            # The ``reason`` of a capture is its codec.
            values = self.arithmetic.decode(capture.fragment, sent.payload, capture.reason, capture.base_version)
            candidates.append(_DecodedPayload(sent=sent, values=values, digest=digest(values)))
        for candidate in candidates:
            if candidate.digest == recorded_digest:
                return candidate
        return candidates[0]

    def _recompute_weight(self, step: ProgramStep, contribution: RecordedContribution) -> float:
        """Return the weight of a contribution by the run's rule, and compare it with the recorded one.

        If the rule needs more than steps, tokens and staleness, the recorded weight is returned.
        """
        rule = step.record.detail["weights_rule"]
        if not weighs_by_counts(rule):  # such a rule needs the machine's state, so the rerun of the machines checks it
            return contribution.weight
        staleness = step.record.version - 1 - contribution.base_version
        weight = weight_rule(rule)(contribution.steps, contribution.tokens, staleness)
        what = f"weight of {_label_contributor(contribution)}"
        self.findings.compare_numbers(step, "merge", what, contribution.weight, weight)
        return weight


def _name_capture(epoch: int, capture: Record) -> ContributionKey:
    return epoch, learner_of(capture.process), capture.fragment, capture.round, capture.step


def _label_contributor(contribution: RecordedContribution) -> str:
    return label_of(process_of(contribution.learner))


def _read_merge_settings(record: Record, config: RunConfig) -> MergeSettings:
    """Return the settings of a recorded merge.

    They come from the record, because settings can change during a run. It has an option only if that has an effect.
    """
    detail = cast("MergeDetail", record.detail)
    return MergeSettings(
        merge=record.reason,
        outer=detail["outer"],
        outer_learning_rate=detail["outer_rate"],
        outer_momentum=detail["outer_momentum"],
        anchor=detail.get("anchor", config.anchor),
        correct=detail.get("correct", "none"),
        scale=detail.get("scale", 1.0),
        shaped=detail.get("shaped", False),
        seed=config.seed,
        round=record.round,
        rate_scale=detail.get("rate_scale", 1.0),
        mixing=detail.get("mixing", ()),
        progress=detail.get("progress", ()),
        step=detail.get("step"),
        elapsed=detail.get("elapsed"),
        keeps_eval_params="eval_digest" in detail,
        time_s=detail.get("time_s"),
        tells_row_learner="time_s" in detail,  # one revision of the rules brought both
        schedule_step=detail.get("schedule_step"),
        decay_steps=detail.get("decay_steps", 0.0),
        guards_statistics=detail.get("guarded_statistics", False),
        released=detail.get("released", ()),
    )
