"""A learner of a recomputation: its recorded steps, captures and folds, executed again with other settings."""

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence
from copy import replace
from operator import itemgetter
from typing import Any, NamedTuple

import numpy as np

from workbench.algorithms.logged.entries import LogEntry, get_entries, with_entries, without_entries
from workbench.config.registry import read_part
from workbench.errors import ConfigError
from workbench.protocol.actions import Adopt
from workbench.protocol.learner.folding import choose_fold_rule, count_kept_work
from workbench.protocol.learner.state import DueCopy
from workbench.protocol.learner.state_copy import due_copies_in
from workbench.protocol.records import (
    FOLD_ERROR,
    LOOP_END,
    RENEWED,
    Kind,
    Record,
    RecordColumns,
    adopts_autosave,
    first_unlike,
    learner_of,
)
from workbench.protocol.settings import LearnerSettings, seconds_since
from workbench.replay.learners import (
    ReplayedCapture,
    ReplayedCaptures,
    adopt_copied_state,
    build_start_step,
    serialize_state,
)
from workbench.replay.program import METHOD_BY_KIND, ProgramStep
from workbench.replay.what_if.parent import ParentRun
from workbench.replay.what_if.plan import NeedsSimulation
from workbench.replay.what_if.recompute.past import PastCheck
from workbench.replay.what_if.recompute.renumbering import Renumbering, SettingsChangeStep
from workbench.replay.what_if.recompute.stores import TransferredStates, VersionStore
from workbench.training.learner_arithmetic import LearnerArithmetic
from workbench.virtual.jax_backend import JaxBackend

COUNTERS_KEPT = 512
"""Number of a learner's past counters that stay, for messages that were sent some records ago."""


class Counters(NamedTuple):
    """A learner's work since the last fold of each fragment, as it stood after its record ``seq``."""

    seq: int
    steps: list[int]  # (fragment,)
    tokens: list[int]  # (fragment,)


class RecomputedLearner:
    """One learner through all its processes. Its program keeps the order of the tape, but all values are new.

    The program runs only on demand: `recompute_record` executes it up to the record that the syncer is about to get.
    Each step goes to the method ``on_<kind>``, which takes it with its record, and returns the record's new columns.

    Parameters
    ----------
    process : int
        The learner's process, as records name it.
    steps : sequence of ProgramStep
        Its program on the tape. A capture stands where its params were published, which may be before its record.
    parent : ParentRun
    backend : JaxBackend
        It has the learner's arrays, and keeps the payloads of its contributions.
    versions, transfers
        The stores of the versions that it folds, and of the states that it gives and takes.
    settings : dict of int to LearnerSettings
        The learners' settings by revision. The syncer's recomputation adds each one before a learner needs it.
    renumbering : Renumbering
    first_handle : int
        The payload that is captured at event e gets the handle ``first_handle + e``, wherever the program began.
    past : PastCheck
        It sees the result of every inner step.

    Attributes
    ----------
    handles : dict of int to int
        Handles of the payloads that have not reached the syncer, by the ``seq`` of the record of their capture.
    captures : ReplayedCaptures
        The captures that a fold may still refer to, with the syncer's decisions about them.
    """

    def __init__(
        self,
        process: int,
        steps: Sequence[ProgramStep],
        parent: ParentRun,
        backend: JaxBackend,
        versions: VersionStore,
        transfers: TransferredStates,
        settings: dict[int, LearnerSettings],
        renumbering: Renumbering,
        first_handle: int,
        past: PastCheck,
    ) -> None:
        self._learner = learner_of(process)
        self._parent = parent
        self._backend = backend
        self._versions = versions
        self._transfers = transfers
        self._settings_by_revision = settings
        self._renumbering = renumbering
        self._first_handle = first_handle
        self._past = past

        self._steps = renumbering.translate_program(steps)
        self._steps_done = 0
        # A program from a checkpoint has the last change of settings before it as its second step. That step gets
        # no index, so that asking for its record does not start the program too early.
        self._step_indices = {
            step.event: index for index, step in enumerate(self._steps) if step.event >= self._steps[0].event
        }
        self._new_columns: dict[int, RecordColumns] = {}  # by event, until its record is asked for
        self.handles: dict[int, int] = {}

        self._settings = settings[0]
        self._local_step = self._total_tokens = 0
        self._c_steps = [0] * backend.config.fragments  # by fragment, since its last fold
        self._c_tokens = self._c_steps.copy()
        self._past_counters: deque[Counters] = deque(maxlen=COUNTERS_KEPT)
        self.captures = ReplayedCaptures()
        self._restored_due: dict[int, DueCopy] = {}  # captures that were due at its checkpoint, by fragment

    @property
    def _arithmetic(self) -> LearnerArithmetic:
        return self._backend.learners[self._learner]

    def recompute_record(self, event: int) -> Record:
        """Execute the program up to the learner's record at an event, and return that record with its new values."""
        while self._steps_done <= self._step_indices.get(event, -1):
            self._execute_next_step()

        record = self._parent.records[event]
        columns = self._new_columns.pop(event, {})
        if record.kind == Kind.CHECKPOINT_RECORDED:  # the program may begin here, with the restoring of its state
            return record
        if record.kind == Kind.STATE_LEFT:  # its ``version`` is the seq of the copy
            columns["digest"] = self._transfers.get_digest((record.process, record.version), default=record.digest)
        if "detail" in columns and record.kind != Kind.UPDATE_FOLDED:  # only a fold returns its whole detail
            # The values that custom parts logged on the tape are dropped. Other keys stay, unless they are new.
            detail = columns["detail"] = {**without_entries(record.detail), **columns["detail"]}
            if detail.get("measures") == {}:  # all metrics that the step had, such as a fold's error, are gone
                del detail["measures"]

        recomputed = replace(record, **columns)
        # Equal values keep the tape's order of keys, and so its bytes, whether they were recomputed or not.
        return recomputed if first_unlike(record, recomputed) else record

    def _execute_next_step(self) -> None:
        """Execute the next step of the program, and keep the new columns of its record."""
        step = self._steps[self._steps_done]
        self._steps_done += 1
        if isinstance(step, SettingsChangeStep):
            inserted = self._renumbering.inserted
            assert inserted is not None and inserted.accepted is not None
            self._settings = inserted.accepted.settings
        else:
            execute = getattr(self, METHOD_BY_KIND[step.record.kind])
            self._new_columns[step.event] = execute(step, step.record) or RecordColumns()

    def list_constants(self) -> list[object]:
        """Return the large members that never change, so that a deep copy can share them."""
        return [self._steps, self._step_indices]

    def keep_payload(self, event: int, payload: Any) -> None:
        """Keep the payload of the capture at an event until it reaches the syncer."""
        handle = self._first_handle + event
        self.handles[self._parent.records[event].seq] = handle
        self._backend.payloads[handle] = payload

    def find_counters(self, seq: int) -> Counters | None:
        """Return the counters after the learner's record ``seq``; None if they are no longer kept."""
        earlier = bisect_right(self._past_counters, seq, key=lambda counters: counters.seq)
        if not earlier:
            return None
        return self._past_counters[earlier - 1]

    def _note_counters(self, record: Record) -> None:
        self._past_counters.append(Counters(record.seq, self._c_steps.copy(), self._c_tokens.copy()))

    # States

    def _begin_process(self, record: Record, c_steps: list[int], c_tokens: list[int], total_tokens: int) -> None:
        """Reset settings, counters and captures for a new process, whose first ``record`` this is.

        ``c_steps`` and ``c_tokens`` are its work since the last fold of each fragment.
        """
        self._settings = self._settings_by_revision[0]
        self._c_steps = list(c_steps)
        self._c_tokens = list(c_tokens)
        self._total_tokens = total_tokens
        self.captures = ReplayedCaptures()
        self._past_counters.clear()
        self._note_counters(record)

    def on_state_adopted(self, step: ProgramStep, record: Record) -> RecordColumns:
        """Take the initial weights, an opt_state from an autosave, a peer or a checkpoint, or a fresh state."""
        fragments = self._backend.config.fragments
        if record.reason == "initial":
            self._begin_process(record, c_steps=[0] * fragments, c_tokens=[0] * fragments, total_tokens=0)
            self._backend.place(self._learner, step.mesh)
            return {"digest": self._backend.adopt(self._learner, record.reason)}

        if adopts_autosave(record):
            saved = self._transfers.states.autosaves.find_adopted(record)
            assert saved is not None, "the step stands before the record that takes its opt_state"
            self._arithmetic.state.load_opt_state(saved.leaves)
            self._note_counters(record)
            return {"digest": saved.digest}

        if record.reason == RENEWED:  # it replaces a corrupt state, so all work since the last folds is lost
            digest, _is_complete = self._backend.adopt_state(self._learner, Adopt(RENEWED))
            overwritten = list(range(fragments))
        else:
            copied = self._transfers.states.find_adopted(record)
            assert copied is not None, "the record of a copy stands before that of whoever takes it"
            digest = copied.digest
            overwritten = adopt_copied_state(self._arithmetic, record, copied)

        lost_tokens = 0
        for p in overwritten:
            lost_tokens += self._c_tokens[p]
            self._c_steps[p] = self._c_tokens[p] = 0
        self._note_counters(record)
        return {"digest": digest, "tokens": lost_tokens}

    def on_restored(self, step: ProgramStep, record: Record) -> RecordColumns:
        """Restore the learner from a checkpoint: its arrays, its counters, and the captures that were still open."""
        checkpoint = int(record.value)
        self._backend.place(self._learner, step.mesh)
        digest, is_complete = self._backend.adopt_state(self._learner, Adopt("own", checkpoint=checkpoint))
        assert is_complete, "the store keeps every checkpoint to which the run returned"

        facts = self._backend.facts(checkpoint, self._learner)
        self._begin_process(record, facts["c_steps"], facts["c_tokens"], facts["total_tokens"])
        self._local_step = facts["n"]
        self._restored_due = due_copies_in(facts)
        get_fields = itemgetter("round", "step", "base_version", "total_tokens", "decided", "taken")
        no_event = -1
        for p, captures in facts["captures"].items():
            self.captures[int(p)] = [ReplayedCapture(no_event, *get_fields(capture)) for capture in captures]
        self._arithmetic.folds.logged = self._find_entries_of_earlier_folds()
        return {"digest": digest}

    def _find_entries_of_earlier_folds(self) -> list[LogEntry]:
        """Return the values that custom folds logged just before the checkpoint.

        The checkpoint lacks them, but the record of the next inner step has them, along with those of later folds.
        """
        later_folds = []
        for step in self._steps[self._steps_done :]:
            if isinstance(step, SettingsChangeStep):
                continue
            record = step.record
            if record.kind == Kind.UPDATE_FOLDED:
                later_folds.append([record.fragment, record.version])
            elif record.kind == Kind.STEP_ENDED:
                entries = get_entries(record.detail)
                return [entry for entry in entries if "fold" in entry and entry["fold"] not in later_folds]
        return []

    def on_state_copied(self, step: ProgramStep, record: Record) -> None:
        """Copy the learner's state for a peer or a checkpoint."""
        data = serialize_state(self._arithmetic, step, self.captures)
        counters = {"c_steps": self._c_steps.copy(), "c_tokens": self._c_tokens.copy()}
        self._transfers.put(record, data, self._local_step, counters)

    on_snapshot_recorded = on_state_copied

    # Steps

    def on_step_ended(self, step: ProgramStep, record: Record) -> RecordColumns:
        """Make an inner step. `NeedsSimulation` if a script now ends its loop at another step than on the tape."""
        output = self._backend.step(self._learner, build_start_step(record, self._settings.rate_scale))
        self._past.compare_step(step, output)
        self._transfers.states.autosaves.keep_if_wanted(record, self._arithmetic)

        recorded_metrics = record.detail.get("measures", {})
        has_loop_end = LOOP_END in output.measures or LOOP_END in recorded_metrics
        # The step with which a loop ends has no tokens if the script left before its update.
        if has_loop_end and bool(output.tokens) != bool(record.tokens):
            raise NeedsSimulation("the script leaves its loop at another step")

        self._local_step = record.step
        self._total_tokens += output.tokens
        self._c_steps = [steps + 1 for steps in self._c_steps]
        self._c_tokens = [tokens + output.tokens for tokens in self._c_tokens]
        self._note_counters(record)

        detail: Any = {}
        if output.measures or FOLD_ERROR in recorded_metrics or get_entries(record.detail):
            detail["measures"] = output.measures
        return {"value": output.loss, "detail": detail}

    def on_setting_applied(self, step: ProgramStep, record: Record) -> RecordColumns:
        """Take the settings of the record's revision, but keep the learner's recorded share of the work."""
        self._settings = self._settings_by_revision.get(self._renumbering.shift_revision(record), self._settings)
        recorded_values = record.detail["values"]
        share = {key: value for key, value in recorded_values.items() if key in ("accumulation", "turns")}
        if self._backend.config.inner.batch_sizes:  # no live change or what-if touches them
            share["batch"] = recorded_values["batch"]
        return {"detail": {"values": self._settings.as_values() | share}}

    def on_fault_applied(self, step: ProgramStep, record: Record) -> None:
        """Corrupt the learner's own state. A fault on a contribution is part of `on_fragment_captured` instead."""
        assert step.poison is not None
        # For such a fault, ``round`` holds a negative code for what it corrupts, such as the weights.
        self._backend.poison(self._learner, record.fragment, step.poison, part=record.detail["round"])

    # Contributions

    def on_fragment_captured(self, step: ProgramStep, record: Record) -> RecordColumns:
        """Encode a contribution, and count the work that it holds."""
        p = record.fragment
        codec = record.reason
        self._arithmetic.publisher.publish_fragment(p)
        captured = self._backend.capture(
            self._learner, p, record.step, codec, step.poison, record.detail.get("time_s"), record.detail.get("elapsed")
        )
        if captured.trouble:
            raise ConfigError(f"codec = {codec} cannot take what this run would send: {captured.trouble}")
        self.keep_payload(step.event, self._backend.payloads.pop(captured.handle))

        steps = self._c_steps[p]
        total_tokens = self._total_tokens
        if record.step < self._local_step:  # it was due before the checkpoint from which this process began
            steps -= self._local_step - record.step
            total_tokens = self._restored_due[p].total_tokens
        later_tokens = self._total_tokens - total_tokens
        self.captures[p].append(
            ReplayedCapture(step.event, record.round, record.step, record.base_version, total_tokens)
        )
        return {
            "digest": captured.digest,
            "value": captured.error,
            "detail": with_entries({"bytes": captured.nbytes}, captured.logged or ()),
            "steps": steps,
            "tokens": self._c_tokens[p] - later_tokens,
        }

    def on_contribution_acknowledged(self, step: ProgramStep, record: Record) -> None:
        self.captures.acknowledge(record)

    # Folds

    def on_update_folded(self, step: ProgramStep, record: Record) -> RecordColumns:
        """Fold a version by the rule of the new settings, and count the work that this rule keeps."""
        p = record.fragment
        detail = record.detail.copy()
        anew = int(detail.get("anew", 0))
        rule, alpha = choose_fold_rule(self._settings, base=record.base_version, anew=anew, marks=detail)
        if read_part(rule).digest:  # only a custom fold is told the time
            detail["time_s"] = seconds_since(self._parent.began_ns, record.time_ns)
        else:
            detail.pop("time_s", None)
        folded = replace(record, reason=rule, value=alpha, detail=detail)

        since_capture = None  # steps and tokens since the contribution that this version holds
        for capture in self.captures[p]:
            if capture.n == detail["reference"]:
                since_capture = self._local_step - capture.n, self._total_tokens - capture.total
                break
        self.fold(folded, self._versions.take_for_fold(p, record.version))

        steps = self._c_steps[p]
        tokens = self._c_tokens[p]
        self._c_steps[p], self._c_tokens[p] = count_kept_work(rule, steps, tokens, since_capture, alpha)
        self._note_counters(record)
        return {"reason": rule, "value": alpha, "steps": steps, "tokens": tokens, "detail": detail}

    def fold(self, record: Record, params: np.ndarray) -> None:
        """Fold the syncer's ``params`` (size,) into the learner's, by the rule and the weight that a record names."""
        reference_step = record.detail["reference"]  # local step of its contribution to this version; -1 for none
        self._arithmetic.folds.fold(
            record.fragment,
            params,
            record.version,
            record.reason,  # the rule
            record.value,  # its alpha
            reference_step if reference_step >= 0 else None,
            record.global_step,
            record.detail.get("time_s"),
            record.detail.get("elapsed"),
        )
        # Acknowledged captures are dropped now. A codec with a state goes on from that of the merged one.
        self.captures.release(record.fragment, self._arithmetic.contributions.forget)
