"""Syncer of a replay: merges recomputed from the replayed learners' contributions."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import numpy as np

from workbench.algorithms.custom_parts import weighs_by_counts, weight_rule
from workbench.algorithms.digest import digest
from workbench.algorithms.fragment_slots import slots_needed
from workbench.algorithms.fragments import Fragmentation
from workbench.algorithms.logged.collector import LogCollector
from workbench.algorithms.logged.entries import get_entries, without_entries
from workbench.algorithms.merging import MergeInfo, MergeRow
from workbench.algorithms.rule_weights import RULE_WEIGHTS
from workbench.algorithms.syncer_arithmetic import MergeSettings, SyncerArithmetic
from workbench.config import RunConfig
from workbench.config.combinations import has_rows
from workbench.models.numerics import numerics_of
from workbench.protocol.details import MergeDetail
from workbench.protocol.events import MergeDone
from workbench.protocol.records import SYNCER, Kind, Record, label_of, learner_of, process_of
from workbench.replay.autosaves import ReplayedAutosaves
from workbench.replay.program import Programs, ProgramStep, RecordedContribution, pulled_for
from workbench.replay.report import UNFIT, DifferenceLog
from workbench.training.checkpoints.disk_arrays import move_to_disk
from workbench.training.checkpoints.states import StateArrays, SyncerArrays, from_bytes, state_digest
from workbench.training.inner_step.gradients import inner_step_of

if TYPE_CHECKING:
    from workbench.replay.checkpoint_start import CheckpointStart


class CopiedState(NamedTuple):
    """A learner's state at a record: bytes of its arrays, local step, base versions, copies without a fate."""

    data: np.ndarray
    n: int
    base_versions: list[int]
    waiting: dict[int, list[Any]]

    @property
    def digest(self) -> int:
        """xxh3-64 of the bytes."""
        return state_digest(self.data)

    @property
    def arrays(self) -> StateArrays:
        return from_bytes(self.data)


StateName = tuple[int, str, float]
"""Name of a copied state: its process, and for a peer the seq of its record, for a checkpoint the number of that."""


def copy_of(r: Record) -> StateName:
    """Return the name of the state that a record copies."""
    if r.kind == Kind.CHECKPOINT_RECORDED:
        return r.process, "snapshot", r.value
    return r.process, "peer", r.seq


def taken_by(r: Record) -> StateName:
    """Return the name of the state that a record takes."""
    if r.reason == "peer":
        return r.peer, "peer", r.version
    return r.process, "snapshot", r.value


class StateStore:
    """Copies that some process will take; others are not kept."""

    def __init__(self, programs: Programs) -> None:
        own = (step.record for steps in programs.steps.values() for step in steps)
        adopted = ((Kind.STATE_ADOPTED, "peer"), (Kind.STATE_ADOPTED, "snapshot"))
        adoptions = (r for r in own if r.kind == Kind.RESTORED or (r.kind, r.reason) in adopted)
        self.autosaves = ReplayedAutosaves(programs)
        self._wanted = set(map(taken_by, adoptions))
        self._copies: dict[StateName, CopiedState] = {} if programs.start is None else dict(programs.start.states)

    def wants(self, r: Record) -> bool:
        """Return whether the state that a record copies is needed."""
        return copy_of(r) in self._wanted

    def put(self, r: Record, copied: CopiedState) -> None:
        (data,) = move_to_disk([copied.data])  # that of a worker has come through a pipe
        self._copies[copy_of(r)] = copied._replace(data=data)

    def taken(self, r: Record) -> CopiedState | None:
        """Return the state that a record takes; None if it was not copied."""
        return self._copies.get(taken_by(r))


ContributionKey = tuple[int, int, int, int, int]
"""(epoch, learner, fragment, round of its PULL, local step n) of a contribution."""


class _ReplayedPayload(NamedTuple):
    """A contribution of a learner; ``same`` if the tape has the same bytes."""

    captured: Record
    payload: Any
    same: bool


class _SyncerCheckpoint(NamedTuple):
    """The syncer's state at a checkpoint, to which `ReplayedSyncer` can return."""

    part: SyncerArrays
    versions: list[int]
    merged: dict[tuple[int, int], list[tuple[int, int]]]


def compare_merge(findings: DifferenceLog, step: ProgramStep, info: MergeInfo | MergeDone) -> None:
    """Compare the results of a recomputed merge with its record."""
    r = step.record
    findings.numbers(step, "merge", "norm of the outer gradient", r.detail["norm"], info.norm)
    findings.digests(step, "merge", "hash of the merged fragment", r.digest, info.digest)
    findings.digests(step, "merge", "hash of the outer state", r.detail["outer_digest"], info.outer_digest)
    metrics = without_entries(info.measures)
    # Built-in rules once reported no weights. And ranks jump, so other bits may give weights that are far from close.
    rule_weights = metrics.pop(RULE_WEIGHTS, [])
    if RULE_WEIGHTS in r.detail and r.digest == info.digest:
        metrics[RULE_WEIGHTS] = rule_weights
    recorded_metrics = {name: r.detail.get(name, []) for name in metrics}
    findings.measures(step, "merge", "", recorded_metrics, metrics)


class ReplayedSyncer:
    """Theta and outer state through all merges of a tape, and what learners take: old versions, each other's states."""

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
        count = slots_needed(config.anchor, config.anchors_kept)
        inner_step = inner_step_of(config, fragmentation)
        self.arithmetic = SyncerArithmetic(
            fragmentation,
            initial,
            slot_count=count,
            inner_step=inner_step,
            has_rows=has_rows(config.topology),
            update_codec=config.update_codec,
            protects_statistics=numerics_of(config.model).protects_statistics,
        )
        self.merges = 0
        self.first_event = programs.first_event
        self.before_merge: Callable[[ProgramStep, Sequence[MergeRow], MergeSettings], None] | None = None
        """Observer of each merge's inputs. It may try merges with `arithmetic`, but must commit none."""
        self._cuts = programs.cuts
        self._newest = [[0] * config.fragments]  # version of each fragment, by epoch
        self._merged: list[dict[tuple[int, int], list[tuple[int, int]]]] = [defaultdict(list)]
        # The whole tape is known, so a version, checkpoint or payload is kept only if a later step will use it.
        folds = (s for steps in programs.steps.values() for s in steps if s.record.kind == Kind.UPDATE_FOLDED)
        self._folds = Counter(self._version_of(fold) for fold in folds)
        self._thetas: dict[tuple[int, int, int], tuple[np.ndarray, dict[int, np.ndarray]]] = {}  # with their rows
        own = (step.record for step in programs.steps.get(SYNCER, ()))
        self._goes_back_to = {r.value for r in own if r.kind == Kind.RESTORED}
        self._recorded: dict[float, _SyncerCheckpoint] = {}
        self._wanted = {self._key(merge, c) for merge in programs.merges for c in merge.contributions}
        self._payloads: dict[ContributionKey, list[_ReplayedPayload]] = defaultdict(list)
        # by epoch and fragment: the last version that a stale contribution on each base enters
        self._last_uses: dict[tuple[int, int], dict[int, int]] = defaultdict(dict)
        self._kept: dict[int, list[int]] = defaultdict(list)
        for merge in programs.merges:
            r = merge.record
            stale = {c.base_version: r.version for c in merge.contributions if c.base_version < r.version - 1}
            self._last_uses[self.epoch_of(merge.event), r.fragment].update(stale)
        if programs.start is not None:
            self._begin_at(programs.start)
        for p, version in enumerate(self.versions):
            self._keep_theta(p, version)

    def _begin_at(self, start: CheckpointStart) -> None:
        """Take the state of a checkpoint, and the versions and contributions that were in flight at its cut."""
        part, versions = start.syncer
        self._newest = [list(versions)]
        for p, version in enumerate(versions):
            self.arithmetic.install(p, version, part.thetas[p], part.outers[p])
        for (p, version), theta in start.bases.items():
            self.arithmetic.add_base(p, version, theta)
            self._kept[p].append(version)
            if self._folds[0, p, version]:
                self._thetas[0, p, version] = theta, {}
        for r, payload in start.in_flight:
            key = (0, learner_of(r.process), r.fragment, r.round, r.step)
            self._payloads[key].append(_ReplayedPayload(r, payload, True))
        self._recorded |= {number: _SyncerCheckpoint(*stored, {}) for number, stored in start.syncers.items()}

    def _version_of(self, fold: ProgramStep) -> tuple[int, int, int]:
        return self.epoch_of(fold.event), fold.record.fragment, fold.record.version

    @property
    def versions(self) -> list[int]:
        """Newest merged version of each fragment."""
        return self._newest[-1]

    @property
    def epoch(self) -> int:
        """Number of returns to a checkpoint so far."""
        return len(self._newest) - 1

    def epoch_of(self, event: int) -> int:
        """Return the epoch of an event: records after a return to a checkpoint belong to the next one."""
        return bisect_left(self._cuts, event)

    def take_theta(self, fold: ProgramStep) -> np.ndarray:
        """Return the version of a fragment for one fold; the last fold releases it."""
        key = self._version_of(fold)
        self._folds[key] -= 1
        theta, rows = self._thetas[key]
        if not self._folds[key]:
            del self._thetas[key]
        # Under gossip each learner of the merge has a row of its own; the others continue from Theta.
        return rows.get(learner_of(fold.record.process), theta)

    def merged_in(self, acknowledged: ProgramStep) -> int:
        """Return the version that holds an acknowledged copy.

        That is the newest with work of this learner, up to the acknowledged version; -1 if it holds another copy.
        """
        r = acknowledged.record
        merged = self._merged[self.epoch_of(acknowledged.event)][learner_of(r.process), r.fragment]
        version, n = next((entry for entry in reversed(merged) if entry[0] <= r.version), (-1, -1))
        return version if n == r.step else -1

    def _key(self, merge: ProgramStep, c: RecordedContribution) -> ContributionKey:
        return self.epoch_of(merge.event), c.learner, merge.record.fragment, pulled_for(merge, c), c.n

    def _keep_bases(self, p: int) -> None:
        """Keep the versions of a fragment on which a contribution to this merge or a later one rests."""
        version = self.versions[p]
        last_uses = self._last_uses[self.epoch, p]
        self._kept[p] = [base for base in (*self._kept[p], version) if last_uses.get(base, -1) > version]
        self.arithmetic.keep_bases(p, self._kept[p])

    def ready(self, step: ProgramStep) -> bool:
        """Return whether everything is there that a step needs."""
        r = step.record
        if r.kind == Kind.MERGED:
            return all(self._key(step, c) in self._payloads for c in step.contributions)
        if r.kind in (Kind.UPDATE_FOLDED, Kind.CONTRIBUTION_ACKNOWLEDGED):
            epoch = self.epoch_of(step.event)
            known = self._newest[epoch] if epoch <= self.epoch else [-1] * len(self.versions)
            return 0 <= r.fragment < len(known) and 0 <= r.version <= known[r.fragment]
        if r.kind == Kind.STATE_ADOPTED and r.reason == "peer":
            return self.states.taken(r) is not None
        return True  # all other steps depend only on earlier ones of their own process

    def missing(self, step: ProgramStep) -> str:
        """Return what a step waits for."""
        r = step.record
        if r.kind == Kind.MERGED:
            lacking = [c for c in step.contributions if self._key(step, c) not in self._payloads]
            names = ", ".join(f"{label_of(process_of(c.learner))} after local step {c.n}" for c in lacking)
            return f"nothing was captured for round {r.round} by {names}"
        if r.kind == Kind.STATE_ADOPTED:
            return f"nothing was copied at record {r.version} of {label_of(max(r.peer, 0))}"
        if not 0 <= r.fragment < len(self.versions):
            return f"there are {len(self.versions)} fragments"
        return f"version {r.version} was not merged, the newest is {self.versions[r.fragment]}"

    def captured(self, step: ProgramStep, payload: Any, same: bool) -> None:
        """Take a contribution if some merge will use it."""
        r = step.record
        key = (self.epoch_of(step.event), learner_of(r.process), r.fragment, r.round, r.step)
        if key in self._wanted:
            self._payloads[key].append(_ReplayedPayload(r, payload, same))

    def execute(self, step: ProgramStep) -> None:
        """Make a merge, keep a checkpoint, or return to one; raises `UnreplayableStep` if it cannot be done."""
        if step.record.kind == Kind.CHECKPOINT_RECORDED:
            self._checkpoint(step.record)
        elif step.record.kind == Kind.RESTORED:
            self._go_back(step)
        else:
            try:
                self._merge(step)
            except UNFIT as error:
                raise self.findings.impossible(step, "merge", error) from error

    def _checkpoint(self, r: Record) -> None:
        """Keep Theta and outer state if the run returns to this checkpoint."""
        if r.value in self._goes_back_to:
            merged = {key: list(entries) for key, entries in self._merged[-1].items()}
            places = range(len(self.versions))
            thetas = [self.arithmetic.theta(p).copy() for p in places]
            part = SyncerArrays(thetas, [self.arithmetic.outer_state(p) for p in places])
            self._recorded[r.value] = _SyncerCheckpoint(part, list(self.versions), merged)

    def _go_back(self, step: ProgramStep) -> None:
        """Restore the syncer from a checkpoint, and start another epoch."""
        number = step.record.value
        checkpoint = self._recorded.get(number)
        if checkpoint is None:
            raise self.findings.impossible(step, "tape", f"nothing was recorded for checkpoint {number:g}")
        self._kept.clear()
        self._newest.append(list(checkpoint.versions))
        self._merged.append(defaultdict(list, {key: list(entries) for key, entries in checkpoint.merged.items()}))
        for p, version in enumerate(checkpoint.versions):
            self.arithmetic.install(p, version, checkpoint.part.thetas[p], checkpoint.part.outers[p])
            self._keep_theta(p, version)
        what = "hash of the restored weights and outer state"
        self.findings.digests(step, "merge", what, step.record.digest, checkpoint.part.digest)

    def _merge(self, step: ProgramStep) -> None:
        """Merge, commit, and compare contributions, weights and results."""
        r = step.record
        d = cast("MergeDetail", step.record.detail)
        p = r.fragment
        if r.version != self.versions[p] + 1:
            why = f"version {r.version} cannot follow version {self.versions[p]}"
            raise self.findings.impossible(step, "tape", why)
        if d["fresh_outer"]:
            self.arithmetic.reset_outer(p)
        self._keep_bases(p)
        values = [self._decoded(step, c) for c in step.contributions]
        rows = [
            MergeRow(c.learner, theta, self._weight(step, c), c.base_version, c.steps)
            for c, theta in zip(step.contributions, values, strict=True)
        ]
        # From the record, not the configuration: settings change live. Options are recorded only where they act.
        settings = MergeSettings(
            r.reason,
            d["outer"],
            d["outer_rate"],
            d["outer_momentum"],
            anchor=d.get("anchor", self.config.anchor),
            correct=d.get("correct", "none"),
            scale=d.get("scale", 1.0),
            shaped=d.get("shaped", False),
            seed=self.config.seed,
            round=r.round,
            rate_scale=d.get("rate_scale", 1.0),
            mixing=d.get("mixing", ()),
            progress=d.get("progress", ()),
            step=d.get("step"),
            elapsed=d.get("elapsed"),
            keeps_eval_params="eval_digest" in d,
            time_s=d.get("time_s"),
            tells_row_learner="time_s" in d,  # one revision brought both
            schedule_step=d.get("schedule_step"),
            decay_steps=d.get("decay_steps", 0.0),
        )
        if self.before_merge is not None:
            self.before_merge(step, rows, settings)
        with LogCollector() as collector:
            info = self.arithmetic.merge(p, r.version, rows, settings)
        self.arithmetic.commit(p, r.version)
        compare_merge(self.findings, step, info)
        self.findings.logged(step, "merge", get_entries(d), collector.entries)
        self.versions[p] = r.version
        self.merges += 1
        self._keep_theta(p, r.version)
        for contribution in step.contributions:
            self._payloads.pop(self._key(step, contribution), None)
            self._merged[-1][contribution.learner, p].append((r.version, contribution.n))

    def _weight(self, step: ProgramStep, c: RecordedContribution) -> float:
        """Return the weight of a contribution by the run's rule, compared with the recorded one."""
        if not weighs_by_counts(step.record.detail["weights_rule"]):  # the second run of the machines checks these
            return c.weight
        age = step.record.version - 1 - c.base_version
        weight = weight_rule(step.record.detail["weights_rule"])(c.steps, c.tokens, age)
        self.findings.numbers(step, "merge", f"weight of {label_of(process_of(c.learner))}", c.weight, weight)
        return weight

    def _decoded(self, step: ProgramStep, c: RecordedContribution) -> np.ndarray:
        """Return a contribution's decoded parameters, compared with the tape."""
        candidates: list[tuple[_ReplayedPayload, np.ndarray, int]] = []
        for sent in self._payloads[self._key(step, c)]:
            r = sent.captured
            values = self.arithmetic.decode(r.fragment, sent.payload, r.reason, r.base_version)
            candidates.append((sent, values, digest(values)))
        # a copy may have been sent twice for one round, once with a fault on it
        sent, values, decoded = next((entry for entry in candidates if entry[2] == c.digest), candidates[0])
        who = label_of(process_of(c.learner))
        r = sent.captured
        for what, recorded, computed in (
            ("inner steps", c.steps, r.steps),
            ("tokens", c.tokens, r.tokens),
            ("base version", c.base_version, r.base_version),
        ):
            self.findings.values(step, "tape", f"{what} in the contribution of {who}", recorded, computed)
        what = f"hash of the contribution of {who} as decoded"
        # If the learner sent the recorded bytes and they decode to other values, they changed on the way.
        self.findings.digests(step, "wire" if sent.same else "learner", what, c.digest, decoded)
        return values

    def _keep_theta(self, p: int, version: int) -> None:
        if self._folds[self.epoch, p, version]:
            self._thetas[self.epoch, p, version] = (self.arithmetic.theta(p).copy(), self.arithmetic.rows(p))
