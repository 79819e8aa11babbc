"""The learners of a replay: the run's own executor, driven by a recorded program in place of a state machine.

`ReplayedLearner` has one method for each kind of step. The functions before it are shared with the learners of a
what-if.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from copy import deepcopy, replace
from dataclasses import dataclass
from typing import Any, Protocol

import msgspec
import numpy as np

from workbench.algorithms.corruption import AFTER_CODEC
from workbench.algorithms.logged.entries import LogEntry, get_entries, without_entries
from workbench.algorithms.sequence_ranges import as_ranges
from workbench.algorithms.trigger import HAS_VARIABLES, SUMMARY, SUMMARY_ERROR, SUMMARY_OF
from workbench.config import RunConfig
from workbench.config.capabilities import builds_model, steps_in_process
from workbench.protocol.actions import StartStep
from workbench.protocol.records import (
    FOLD_ERROR,
    LOOP_END,
    PART_ELAPSED,
    PART_TIME,
    RENEWED,
    Kind,
    Record,
    adopts_autosave,
    learner_of,
)
from workbench.replay.differences import INVALID_VALUE_ERRORS, DifferenceLog
from workbench.replay.program import METHOD_BY_KIND, ProgramStep, starts_process
from workbench.replay.state_store import CopiedState, StateStore
from workbench.training.learner_arithmetic import LearnerArithmetic, StepResult
from workbench.training.script.errors import WRITES, ScriptError
from workbench.training.trainer import Program

PLACE = "learner"
"""The ``place`` of a difference in a learner's arithmetic."""


@dataclass
class ReplayedCapture:
    """A copy of a fragment that a learner captured as a contribution, and that its executor still holds.

    Attributes
    ----------
    event : int
        Event of the capture; -1 if the copy comes from the files of a checkpoint.
    round : int
        Round for which it was captured.
    n : int
        Local step after which it was captured.
    base_version : int
        Version of the fragment from which the learner had trained.
    total : int
        Tokens that the learner had trained on by then. Only a what-if sets this.
    decided : bool
        Whether the syncer has acknowledged it.
    taken : bool
        Whether that acknowledgement says that it was merged.
    """

    event: int
    round: int
    n: int
    base_version: int = -1
    total: int = 0
    decided: bool = False
    taken: bool = False


class ReplayedCaptures(defaultdict[int, list[ReplayedCapture]]):
    """A learner's captures by fragment. Its executor holds each one until the fold after its acknowledgement."""

    def __init__(self, held: dict[int, list[ReplayedCapture]] | None = None) -> None:
        super().__init__(list, held or {})

    def __deepcopy__(self, memo: dict[int, Any]) -> ReplayedCaptures:
        return ReplayedCaptures({fragment: list(map(replace, captures)) for fragment, captures in self.items()})

    def copy_before(self, event: int) -> dict[int, list[ReplayedCapture]]:
        """Return copies of the captures that were recorded before an event, by fragment."""
        return {
            fragment: [replace(capture) for capture in captures if capture.event < event]
            for fragment, captures in self.items()
        }

    def acknowledge(self, acknowledgement: Record) -> ReplayedCapture | None:
        """Mark the capture that a record acknowledges, and return it; None if no such capture is waiting."""
        for capture in self[acknowledgement.fragment]:
            if not capture.decided and capture.round == acknowledgement.round and capture.n == acknowledgement.step:
                capture.decided = True
                capture.taken = bool(acknowledgement.value)  # 1 if it was merged
                return capture
        return None

    def release(self, fragment: int, forget: Callable[[int, int, bool], None]) -> None:
        """Drop the acknowledged captures of a fragment, and call ``forget(fragment, local step, taken)`` for them.

        Captures after the same local step share their values, so these are not forgotten while one is still waiting.
        """
        decided = [capture for capture in self[fragment] if capture.decided]
        self[fragment] = [capture for capture in self[fragment] if not capture.decided]
        for capture in decided:
            if all(capture.n != waiting.n for waiting in self[fragment]):
                forget(fragment, capture.n, capture.taken)


def serialize_state(executor: LearnerArithmetic, step: ProgramStep, copies: ReplayedCaptures) -> np.ndarray:
    """Serialise a learner's state as the run did for a peer or a checkpoint.

    Parameters
    ----------
    executor : LearnerArithmetic
        The learner's executor.
    step : ProgramStep
        The step that copies the state. Its record says whether the params are included.
    copies : ReplayedCaptures
        The learner's captures. A checkpoint includes those that were recorded before it.

    Returns
    -------
    array (nbytes,), uint8
    """
    held = None  # a peer gets only the params and the opt_state
    if step.record.kind == Kind.CHECKPOINT_RECORDED:
        earlier = copies.copy_before(step.event)
        held = sorted({(fragment, capture.n) for fragment in earlier for capture in earlier[fragment]})
    arrays = executor.state.hold(held).arrays(executor.fragmentation)
    if not step.record.detail.get("has_params", True):
        arrays = arrays.without_params()
    return arrays.to_bytes()


def build_start_step(step_ended: Record, rate_scale: float) -> StartStep:
    """Return the action that repeats a recorded inner step. ``rate_scale`` is the factor on the learning rate."""
    detail = step_ended.detail
    metrics = detail.get("measures", {})
    return StartStep(
        step=step_ended.step,
        global_step=step_ended.global_step,
        batch=detail["batch"],
        accumulation=detail["accumulation"],
        rate_scale=rate_scale,
        schedule_offset=detail.get("schedule_offset", 0),
        keeps_variables=HAS_VARIABLES in metrics,
        time_s=metrics.get(PART_TIME),
        decay_steps=detail.get("decay_steps", 0.0),
        elapsed=metrics.get(PART_ELAPSED),
        dealt=as_ranges(detail.get("sequences", ())) or msgspec.UNSET,
    )


def adopt_copied_state(executor: LearnerArithmetic, r: Record, copied: CopiedState) -> list[int]:
    """Load the opt_state of a copied state, and a peer's params for the fragments that the syncer has not sent yet.

    Parameters
    ----------
    executor : LearnerArithmetic
        The executor of the learner that adopts.
    r : Record
        The record of the adoption, which says whether the state is from a peer.
    copied : CopiedState
        The state.

    Returns
    -------
    list of int
        The fragments whose params were loaded.
    """
    unsent = []
    if r.reason == "peer" and copied.arrays.parameters:
        # The version of a fragment is -1 until the learner has folded one.
        unsent = [fragment for fragment, version in enumerate(executor.bases.versions) if version < 0]
    executor.state.adopt_peer(copied.arrays, unsent)
    return unsent


def compare_step(findings: DifferenceLog, step: ProgramStep, result: StepResult) -> None:
    """Compare the sizes and the loss of a recomputed inner step with its record.

    Parameters
    ----------
    findings : DifferenceLog
        Receives the differences.
    step : ProgramStep
        The recorded inner step.
    result : StepResult
        What the executor returned for it.
    """
    record = step.record
    suffix = f" of local step {record.step}"
    findings.compare_values(step, PLACE, "tokens" + suffix, record.tokens, result.tokens)
    findings.compare_values(step, PLACE, "batch" + suffix, record.detail["batch"], result.batch)
    findings.compare_values(step, PLACE, "accumulation" + suffix, record.detail["accumulation"], result.accumulation)
    # The empty step at the end of a script's loop repeats a loss, perhaps one from before the start of the replay.
    if record.tokens or LOOP_END not in result.measures:
        findings.compare_loss(step, PLACE, result.loss)


class ReplayPeers(Protocol):
    """The syncer and the other learners, as one learner sees them.

    In one process this is the `workbench.replay.syncer.ReplayedSyncer`, which documents the methods.
    """

    states: StateStore
    first_event: int

    def find_epoch(self, event: int) -> int: ...
    def take_params(self, fold: ProgramStep) -> np.ndarray: ...
    def find_merged_version(self, acknowledgement: ProgramStep) -> int: ...
    def add_payload(self, capture: ProgramStep, payload: Any, matches_tape: bool) -> None: ...


class ReplayedLearner:
    """One learner through all of its incarnations.

    Parameters
    ----------
    config : RunConfig
        The run's configuration.
    process : int
        The learner's process number on the tape.
    program : Program
        The model, data and inner optimiser. This is the training program, not the recorded list of steps.
    initial : list of arrays (size,), float32
        Initial params by fragment.
    syncer : ReplayPeers
        Gives the fragments to fold and the states to adopt, and takes the contributions.
    findings : DifferenceLog
        Receives the differences from the tape.

    Attributes
    ----------
    local_step : int
        The last inner step that was made.
    steps_compared, captures_compared : int
        Inner steps and captures that were executed within the compared range.
    """

    def __init__(
        self,
        config: RunConfig,
        process: int,
        program: Program,
        initial: list[np.ndarray],
        syncer: ReplayPeers,
        findings: DifferenceLog,
    ) -> None:
        self.config = config
        self.process = process
        self.learner = learner_of(process)
        self.program = program
        self.initial = initial
        self.syncer = syncer
        self.findings = findings
        self.local_step = 0
        self.steps_compared = 0
        self.captures_compared = 0

        # The epoch in which `local_step` counts. In a replay from a checkpoint it is unknown until the first step.
        self._epoch = None if syncer.first_event else 0
        self._executor: LearnerArithmetic | None = None
        self._lr_scale = config.inner.lr_scale
        self._captures = ReplayedCaptures()
        self._follows_checkpoint = False  # whether the next inner step is the first after a checkpoint
        self._fragments_without_last_update: set[int] = set()

    @property
    def executor(self) -> LearnerArithmetic:
        """The executor of the current incarnation, which holds its arrays."""
        assert self._executor is not None
        return self._executor

    def execute(self, step: ProgramStep) -> None:
        """Execute the next step and compare its results. Raise `UnreplayableStep` if it cannot be executed."""
        record = step.record
        if self._executor is None and not starts_process(record):
            raise self.findings.add_unreplayable(step, PLACE, "no state was adopted before")
        try:
            getattr(self, METHOD_BY_KIND[record.kind])(step, record)
        except INVALID_VALUE_ERRORS as error:
            if isinstance(error, ScriptError) and error.code == WRITES:
                raise  # the script was refused a write, which says nothing about the tape
            raise self.findings.add_unreplayable(step, PLACE, error) from error

    # States

    def on_state_adopted(self, step: ProgramStep, record: Record) -> None:
        """Start from the initial weights, renew a corrupt state, or adopt one from a peer, checkpoint or autosave."""
        if record.reason == "initial":
            self._start_incarnation(step, record.step)
            self.executor.state.load(self.initial)
            # A standalone learner's script begins with weights of its own, on which it makes no step.
            if builds_model(self.config):
                self._compare_state(step, "adopted", self.executor.params.digest())
            return

        self.findings.compare_values(step, "tape", "local step of the adoption", record.step, self.local_step)
        if record.reason == RENEWED:
            self.executor.state.renew()
            self._compare_state(step, "renewed", self.executor.params.digest())
        elif record.reason in ("peer", "snapshot"):  # "snapshot" is stored for a checkpoint or an autosave
            self._adopt_kept_state(step, record)
        else:
            reason = f"a state from {record.reason!r}; expected 'initial', 'peer', 'snapshot' or {RENEWED!r}"
            raise self.findings.add_unreplayable(step, PLACE, reason)

    def _adopt_kept_state(self, step: ProgramStep, record: Record) -> None:
        """Adopt a state that the replay has kept, from an autosave, a peer or a checkpoint.

        Raise `UnreplayableStep` if it has not kept that state.
        """
        if adopts_autosave(record):
            saved = self.syncer.states.autosaves.find_adopted(record)
            if saved is not None:
                self._compare_state(step, "adopted", saved.digest)
                self.executor.state.load_opt_state(saved.leaves)
                return

        copied = self.syncer.states.find_adopted(record)
        if copied is None:
            reason = f"nothing was copied for this state from a {record.reason}"
            raise self.findings.add_unreplayable(step, PLACE, reason)
        self._compare_state(step, "adopted", copied.digest)
        adopt_copied_state(self.executor, record, copied)

    def on_restored(self, step: ProgramStep, record: Record) -> None:
        """Start from the learner's part of a checkpoint."""
        copied = self.syncer.states.find_adopted(record)
        if copied is None:
            raise self.findings.add_unreplayable(step, PLACE, f"nothing was recorded for checkpoint {record.value:g}")
        self._start_incarnation(step, copied.n)
        self.executor.state.restore(copied.arrays, copied.n, copied.base_versions)
        self._captures = deepcopy(ReplayedCaptures(copied.waiting))  # the run may return to this checkpoint again
        self._compare_state(step, "restored", copied.digest)

    def on_state_copied(self, step: ProgramStep, record: Record) -> None:
        """Copy the learner's state if some process will adopt it."""
        if self.syncer.states.wants(record):
            copied = CopiedState(
                data=serialize_state(self.executor, step, self._captures),
                n=self.local_step,
                base_versions=list(self.executor.bases.versions),
                waiting=self._captures.copy_before(step.event),
            )
            self.syncer.states.put(record, copied)

    def on_snapshot_recorded(self, step: ProgramStep, record: Record) -> None:
        """Take the learner's part of a checkpoint."""
        self._follows_checkpoint = True
        self.on_state_copied(step, record)

    def _start_incarnation(self, step: ProgramStep, local_step: int) -> None:
        """Replace the executor by a new one without a state, which continues after ``local_step``."""
        epoch = self.syncer.find_epoch(step.event)
        if epoch == self._epoch:  # only a return to a checkpoint interrupts the count of local steps
            self.findings.compare_values(step, "tape", "local step before the first", local_step, self.local_step)

        # If the replay starts here, the run's process simply went on. It still had the last update of each fragment,
        # which a trigger may read, and which no checkpoint holds.
        starts_replay = self._epoch is None and step.record.kind == Kind.RESTORED
        self._follows_checkpoint = starts_replay
        self._fragments_without_last_update = set(range(self.config.fragments)) if starts_replay else set()

        self._epoch = epoch
        self.local_step = local_step
        self._lr_scale = self.config.inner.lr_scale  # a new process has the first settings, and records any later ones
        self._captures = ReplayedCaptures()
        if self._executor is not None:
            self._executor.close()
        self._executor = LearnerArithmetic(
            self.config, self.learner, self.program, self.program.fragmentation, step.mesh
        )

    def _compare_state(self, step: ProgramStep, adjective: str, digest: int) -> None:
        """Compare the digest of a state with its record. ``adjective``, such as "adopted", names it in a difference."""
        self.findings.compare_digests(step, PLACE, f"hash of the {adjective} state", step.record.digest, digest)

    # Inner steps

    def on_step_ended(self, step: ProgramStep, record: Record) -> None:
        """Make an inner step, and compare its loss, its metrics and the values that it logged."""
        self.findings.compare_values(step, "tape", "local step n", record.step, self.local_step + 1)
        self.local_step = record.step
        result = self.make_step(step)
        self.syncer.states.autosaves.keep_if_wanted(record, self.executor)
        if self.findings.is_compared(step.event):
            self.steps_compared += 1

        compare_step(self.findings, step, result)
        recorded_metrics = record.detail.get("measures")
        if recorded_metrics is not None:
            self.findings.compare_metrics(
                step,
                PLACE,
                suffix=f" of local step {record.step}",
                recorded=self._drop_unverifiable_metrics(recorded_metrics),
                computed=self._drop_unverifiable_metrics(result.measures),
            )
        self._compare_logged(step, result)

    def make_step(self, step: ProgramStep) -> StepResult:
        """Have the executor make an inner step. An audit extends this."""
        return self.executor.make_step(build_start_step(step.record, self._lr_scale))

    def on_setting_applied(self, step: ProgramStep, record: Record) -> None:
        """Follow a live change of the learning rate. Other settings show in the records of the steps themselves."""
        self._lr_scale = record.detail["values"]["rate_scale"]

    def on_fault_applied(self, step: ProgramStep, record: Record) -> None:
        """Inject a numeric fault into the learner's own state."""
        assert step.poison is not None
        self.executor.faults.poison(record.fragment, step.poison, record.detail["round"])

    def _compare_logged(self, step: ProgramStep, result: StepResult) -> None:
        """Compare the values that were logged in an inner step, and in the folds before it."""
        recorded = get_entries(step.record.detail)
        computed = get_entries(result.measures)
        if self._follows_checkpoint:
            # A replay that starts at the checkpoint lacks the folds before it. So does a what-if that began there.
            recorded = _keep_common_folds(recorded, computed)
            computed = _keep_common_folds(computed, recorded)
            self._follows_checkpoint = False

        if not steps_in_process(self.config) and not recorded:
            return  # an old tape has a script's logged values among the metrics
        if not self._needs_missing_update(result.measures):
            self.findings.compare_logged(step, PLACE, recorded, computed)

    def _drop_unverifiable_metrics(self, metrics: dict[str, Any]) -> dict[str, Any]:
        """Return the metrics of an inner step, without those that may depend on events before the replay's start."""
        unverifiable = [FOLD_ERROR]  # if a fold fails in another way here, the step's loss differs anyway
        if self._needs_missing_update(metrics):
            unverifiable += [SUMMARY, SUMMARY_ERROR]
        return {name: value for name, value in without_entries(metrics).items() if name not in unverifiable}

    def _needs_missing_update(self, metrics: dict[str, Any]) -> bool:
        """Return whether a step has a trigger's summary of a fragment whose last update precedes the replay."""
        if SUMMARY_OF not in metrics:
            return False
        fragment = metrics[SUMMARY_OF][0]  # the base version follows
        return fragment in self._fragments_without_last_update

    # Contributions and folds

    def on_fragment_captured(self, step: ProgramStep, record: Record) -> None:
        """Encode a contribution, compare it, and give it to the syncer."""
        fragment = record.fragment
        base_version = self.executor.bases.versions[fragment]
        self.findings.compare_values(step, "tape", "base version of the copy", record.base_version, base_version)

        # The run published every fragment after every step. A replay copies only those that are captured.
        self.executor.publisher.publish_fragment(fragment)
        captured = self.executor.contributions.capture(
            fragment,
            local_step=record.step,
            codec=record.reason,
            poison=step.poison,
            time_s=record.detail.get("time_s"),
            elapsed=record.detail.get("elapsed"),
        )
        self._captures[fragment].append(
            ReplayedCapture(event=step.event, round=record.round, n=record.step, base_version=record.base_version)
        )
        if self.findings.is_compared(step.event):
            self.captures_compared += 1

        matches_tape = self.findings.compare_digests(step, PLACE, "hash of the payload", record.digest, captured.digest)
        self.findings.compare_logged(step, PLACE, get_entries(record.detail), captured.logged)
        # A fault after the codec made the payload unreadable, so the run's syncer did not use it.
        if step.poison is None or step.poison.kind not in AFTER_CODEC:
            self.syncer.add_payload(step, captured.payload, matches_tape)

    def on_contribution_acknowledged(self, step: ProgramStep, record: Record) -> None:
        """Note whether a capture was merged, and check that against the syncer's merges."""
        capture = self._captures.acknowledge(record)
        if capture is None:
            what = f"acknowledges a copy for round {record.round} after local step {record.step}, but none waits"
            self.findings.add_contradiction(step, "tape", what)
            return
        if capture.event < 0:  # it is from the files of a checkpoint, and its merge may precede the replay
            return
        # The version is -1 if no merge took the capture. The record's ``value`` is 1 if one did.
        was_merged = self.syncer.find_merged_version(step) > capture.base_version
        self.findings.compare_values(step, "tape", "whether it was taken", record.value, float(was_merged))

    def on_update_folded(self, step: ProgramStep, record: Record) -> None:
        """Fold a merged fragment into the learner's params, and release the captures that were acknowledged."""
        fragment = record.fragment
        self.findings.compare_values(step, "tape", "local step n of the fold", record.step, self.local_step)
        base_version = self.executor.bases.versions[fragment]
        self.findings.compare_values(step, "tape", "version folded before", record.base_version, base_version)

        reference_step = record.detail["reference"]  # -1 for none
        self.executor.folds.fold(
            fragment,
            theta=self.syncer.take_params(step),
            version=record.version,
            rule=record.reason,
            alpha=record.value,
            reference_step=reference_step if reference_step >= 0 else None,
            global_step=record.global_step,
            time_s=record.detail.get("time_s"),
            elapsed=record.detail.get("elapsed"),
        )
        self._captures.release(fragment, self.executor.contributions.forget)
        if record.version != record.base_version:  # folding the same version again brings no update
            self._fragments_without_last_update.discard(fragment)
        self._check_no_capture_is_left_behind(step, record)

    def _check_no_capture_is_left_behind(self, step: ProgramStep, fold: Record) -> None:
        """Report each waiting capture whose base is too old for any merge after a fold. Such copies would pile up."""
        oldest_usable_base = fold.version
        if self.config.anchor != "current":  # the syncer then keeps older versions to compare contributions with
            oldest_usable_base -= self.config.anchors_kept
        for capture in self._captures[fold.fragment]:
            if capture.event < step.event and capture.base_version < oldest_usable_base:
                self.findings.add_contradiction(
                    step,
                    "tape",
                    f"nothing acknowledges the copy captured after local step {capture.n}, which this fold makes "
                    "useless",
                )


def count_compared(learners: Collection[ReplayedLearner]) -> tuple[int, int]:
    """Return how many inner steps and how many captures some learners have compared."""
    return sum(learner.steps_compared for learner in learners), sum(learner.captures_compared for learner in learners)


def _keep_common_folds(entries: Sequence[LogEntry], others: Sequence[LogEntry]) -> list[LogEntry]:
    """Return the entries, without those of a fold from which the ``others`` have none."""
    other_folds = [other.get("fold") for other in others]
    return [entry for entry in entries if "fold" not in entry or entry["fold"] in other_folds]
