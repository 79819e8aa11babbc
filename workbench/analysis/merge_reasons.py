"""Explanation of a merge as data and as a sentence: its contributors, the others, and by how much these missed it."""

import functools
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple, overload

import numpy as np
import xarray as xr

from workbench import display
from workbench.algorithms.statistic_tensors import is_robust_rule
from workbench.analysis.fault_times import all_faults
from workbench.analysis.merge_round import MergeRound, merge_round
from workbench.analysis.merge_selection import read_merges
from workbench.analysis.tables import NS, Tables, at_rows, once, or_none, tables_of
from workbench.config.registry import read_part
from workbench.faults.kinds import ENDING_KINDS
from workbench.protocol.merged_work import ZERO_WEIGHT
from workbench.protocol.records import SYNCER, Kind, process_of
from workbench.tape import TapeError
from workbench.tape.causality.state_at import LearnerStanding, TapeStateIndex, index_tape_states
from workbench.tape.outage_table import DEATH, HANG, PARTITION, PREEMPTION, SILENCE, SUSPENSION
from workbench.tape.slices.merged_work import read_included, read_rule_weights
from workbench.utils.array_type import Array
from workbench.utils.formatting import plural
from workbench.utils.scalars import plain_scalar

NAN = float("nan")
SHOWN_AT_EACH_END = 5
"""Merges at the start and at the end of `Explanations` that a cell shows."""
LATE = ("late", "pull_limit")
UNREADY = ("not_fresh", "not_ready")
WANTS_STEP = (*UNREADY, "no_steps", "rejoined")
WANTS_FOLD = ("base_behind", "base_differs", "update_unfolded", "stale")
"""Reasons of exclusions that another step, or another fold, would have avoided."""
FAULT_PHRASES = {
    "kill": "it was killed",
    "exit": "it crashed",
    "preempt": "it was preempted",
    "stall": "it was stalled",
    "slow": "it was slowed down",
    "cut": "it was partitioned from the syncer",
    "cut_up": "its uplink was cut",
    "cut_down": "its downlink was cut",
    "delay": "its link was delayed",
    "loss": "its link began to lose packets",
    "bandwidth": "its bandwidth was limited",
    DEATH: "its process ended",
    PREEMPTION: "it was preempted",
    HANG: "its step hung",
    SUSPENSION: "it was suspended",
    PARTITION: "the syncer lost touch with it",
    SILENCE: "it fell silent",
}
"""Clauses for the kinds of injected fault, and of outage from outside."""
DEATH_KINDS = (*ENDING_KINDS, DEATH, PREEMPTION)
"""Kinds of fault and of outage that explain absences beyond their end, until the learner's next process is in sync."""
EARLY_PULL = "pulled early, as slow and far learners are, and so did not depend on the grace window"
"""Clause about a contributor that the syncer asked ahead of the round; it follows "was" or "were"."""


class Missed(NamedTuple):
    """A learner that is not in a merge.

    ``reason`` is the word of the drop, the refusal or GRACE_ENDED; ``unanswered``; ``zero_weight``; ``down``,
    ``disconnected`` or ``healing``. ``said`` is the reason as a clause, with the amount. It missed the merge by
    ``by_s`` seconds (NaN if that was not recorded), and lacked ``by_steps`` global steps to be ready (0 if that was not
    the reason). Its own ``step`` was too late, -1 if none is recorded. ``faults`` acted on it at the merge.

    It was excluded at the event ``decided``, when the syncer knew its records up to the number ``heard``. Its event
    ``came`` was too late, the record ``came_seq``; -1 for none. ``cause`` names the faults and outages that it was
    under or recovering from, with their times.
    """

    learner: int
    reason: str
    said: str
    by_s: float = NAN
    by_steps: int = 0
    step: int = -1
    faults: tuple[str, ...] = ()
    decided: int = -1
    heard: int = 0
    came: int = -1
    came_seq: int = -1
    cause: str = ""

    @property
    def explanation(self) -> str:
        """The cause and the reason as clauses."""
        return "; ".join(filter(None, (self.cause, self.said)))


def missed(merged: MergeRound, learner: int, states: TapeStateIndex) -> Missed:
    """Explain why a learner is not in a merge.

    Its times are compared with the syncer's: on one machine they have one clock.
    """
    peer = process_of(learner)
    tape_events = merged.tape_events
    dropped = [e for e in merged.of(Kind.FRAGMENT_DROPPED, peer=peer).tolist() if merged.reason(e) != "duplicate"]
    refused = merged.of(Kind.REFUSAL_ARRIVED, peer=peer).tolist()
    pulled = merged.last(Kind.PULL_SENT, peer=peer)
    grace = merged.last(Kind.GRACE_ENDED)
    left_out = merged.tape.detail(grace).get("left_out", {}) if grace >= 0 else {}
    named = {int(key): str(why) for key, why in left_out.items()}
    buffered = merged.of(Kind.FRAGMENT_BUFFERED, peer=peer).tolist()
    pace = "steps" if states.config is None else states.config.pace
    if named.get(learner) == "not_its_turn":
        absence = _lacked(merged, learner, named[learner], grace)
    elif dropped:
        absence = _dropped(merged, learner, dropped[-1])
    elif refused:
        absence = _lacked(merged, learner, merged.reason(refused[-1]), refused[-1])
    elif buffered:
        absence = _buffered(merged, learner, buffered[-1])
    elif pulled >= 0:
        absence = _unanswered(merged, learner, pulled, pace)
    elif learner in named:
        absence = _lacked(merged, learner, named[learner], grace, any_step=pace == "any_step")
    else:
        absence = _absent(merged, learner, states.learners.standing(learner, merged.event + 1))
    step_of = dropped[-1] if dropped else absence.came
    return absence._replace(
        step=int(tape_events["step"][step_of]) if step_of >= 0 else -1,
        heard=merged.clock_entry(absence.decided, learner),
        came_seq=int(tape_events["seq"][absence.came]) if absence.came >= 0 else -1,
    )


def _dropped(merged: MergeRound, learner: int, event: int) -> Missed:
    """Explain a fragment that came and was not used."""
    reason = merged.reason(event)
    arrival = int(merged.tape_events["cause"][event])
    grace = merged.last(Kind.GRACE_ENDED)
    decided = grace if reason in LATE and grace >= 0 else event
    if reason not in LATE or merged.closed_ns < 0:
        return Missed(learner, reason, f"its fragment was not used ({reason})", decided=decided, came=arrival)
    captured = merged.time_ns(arrival) if arrival >= 0 else -1
    if 0 <= merged.grace_ns < captured:
        by_s = (captured - merged.grace_ns) * NS
        explanation = f"its fragment was sent {_s(by_s)} after {_end_of_wait(merged)}"
    else:
        by_s = max(0, merged.time_ns(event) - merged.closed_ns) * NS
        explanation = f"its fragment arrived {_s(by_s)} after the round had closed"
    return Missed(learner, reason, explanation, by_s, decided=decided, came=arrival)


def _end_of_wait(merged: MergeRound) -> str:
    """Return the moment at which a round stopped admitting learners, as a clause."""
    has_waited = merged.grace_ns != merged.quorum_ns or merged.grace_ns < 0
    return "the grace window closed" if has_waited else "the quorum was reached (the round did not wait)"


def _buffered(merged: MergeRound, learner: int, event: int) -> Missed:
    """Explain a fragment that missed its round and waited for the next."""
    by_s = max(0, merged.time_ns(event) - merged.closed_ns) * NS
    explanation = f"its fragment arrived {_s(by_s)} after the round had closed, and was kept for a later merge"
    return Missed(
        learner, "late", explanation, by_s, decided=merged.event, came=int(merged.tape_events["cause"][event])
    )


def _unanswered(merged: MergeRound, learner: int, pulled: int, pace: str) -> Missed:
    """Explain a pull without any recorded answer."""
    known_seq = merged.clock_entry(pulled, learner)
    asked_ns = merged.time_ns(pulled)
    captured = merged.next_capture(learner, known_seq)
    lost = merged.lost(learner)
    pull = "early pull" if is_early_pull(merged.tape_events["steps"][pulled], pace) else "pull"
    if lost > pulled:
        by_s = (merged.time_ns(lost) - asked_ns) * NS
        explanation = f"it was lost {_s(by_s)} after the syncer's {pull}"
        return Missed(learner, "gone", explanation, by_s, decided=lost, came=captured)
    by_s = ((merged.closed_ns if merged.closed_ns >= 0 else merged.time_ns(merged.event)) - asked_ns) * NS
    sent = "" if captured < 0 else ", though it had sent its fragment"
    explanation = f"it had not answered {_s(by_s)} after the syncer's {pull}{sent}"
    return Missed(learner, "unanswered", explanation, by_s, decided=pulled, came=captured)


def _lacked(merged: MergeRound, learner: int, reason: str, decided: int, any_step: bool = False) -> Missed:
    """Explain a refusal, or a missing admission: the unmet condition, and the time at which it was met.

    With ``any_step`` the run has that pace, under which one step makes any learner ready.
    """
    known_seq = merged.clock_entry(decided, learner)
    late_event = -1
    if reason in WANTS_FOLD:
        late_event = _fold_of(merged, learner, known_seq)
    elif reason in WANTS_STEP:
        late_event = merged.next_of(learner, Kind.STEP_ENDED, known_seq)
    by_steps = 0
    if reason in UNREADY:
        by_steps = 1 if any_step else _steps_short(merged, learner, known_seq)
    explanation = _explain_exclusion(reason, by_steps)
    if late_event < 0:
        return Missed(learner, reason, explanation, by_steps=by_steps, decided=decided)
    what, by_s = _too_late(merged, late_event, decided)
    return Missed(learner, reason, f"{explanation}; {what}", by_s, by_steps, decided=decided, came=late_event)


def _too_late(merged: MergeRound, late_event: int, decided: int) -> tuple[str, float]:
    """Return the delay of an event of a learner that was too late: it happened later, or the syncer knew it later."""
    tape_events = merged.tape_events
    then = merged.time_ns(decided)
    fold = tape_events["kind"][late_event] == Kind.UPDATE_FOLDED
    version = int(tape_events["version"][late_event])
    after = _end_of_wait(merged) if tape_events["kind"][decided] == Kind.GRACE_ENDED else "it was refused"
    by_s = (merged.time_ns(late_event) - then) * NS
    if by_s > 0:
        what = f"it applied version {version}," if fold else "its next step ended"
        return f"{what} {_s(by_s)} after {after}", by_s
    what = f"it had applied version {version}" if fold else "its next step had ended"
    syncer = tape_events.of_process(SYNCER)
    place = merged.causal.count_unaware(SYNCER, late_event)
    if place >= len(syncer):
        return f"{what}, but the syncer never got the report", NAN
    by_s = (merged.time_ns(syncer[place]) - then) * NS
    return f"{what}, but the report reached the syncer {_s(by_s)} after {after}", by_s


def _explain_exclusion(reason: str, steps_behind: int) -> str:
    """Return a clause on why a learner was not admitted to a round, given the reason on the tape."""
    if reason in WANTS_FOLD:
        return "it had not yet applied the fragment's latest version"

    steps = f"{steps_behind} steps" if steps_behind > 1 else "a step"
    explanations = {
        "not_fresh": f"it was {steps} behind, and had not reported since the first learner was ready",
        "not_ready": f"it was {steps} behind",
        "no_steps": "it had taken no step since its last update",
        "pull_limit": "its reply to an earlier pull was still in flight",
        "not_its_turn": "the quorum was full before its next contribution arrived",
        "rejoined": "it had just rejoined",
        "quarantined": "it was quarantined",
    }
    return explanations.get(reason, f"it was excluded ({reason})")


def _fold_of(merged: MergeRound, learner: int, known_seq: int) -> int:
    """Return the learner's next fold of the fragment with the version at the start of the merge."""
    fold = merged.next_of(learner, Kind.UPDATE_FOLDED, known_seq, fragment=merged.fragment)
    while fold >= 0 and merged.tape_events["version"][fold] < merged.version - 1:
        fold = merged.tape_events.first(
            Kind.UPDATE_FOLDED, fold + 1, process=process_of(learner), fragment=merged.fragment
        )
    return fold


def _steps_short(merged: MergeRound, learner: int, known_seq: int) -> int:
    """Return the global steps from the last known one to the round, at least 1."""
    step = merged.tape_events.last(
        Kind.STEP_ENDED, merged.last_known(learner, known_seq) + 1, process=process_of(learner)
    )
    g = 0 if step < 0 else int(merged.tape_events["global_step"][step]) + 1
    return max(1, merged.global_step - g)


def _absent(merged: MergeRound, learner: int, was: LearnerStanding) -> Missed:
    """Explain the absence of a learner that was not asked: no process, no connection, or not healed."""
    lost = merged.lost(learner)
    if was.incarnation == 0:
        return _returned(merged, learner, "down", "it had not joined", Kind.LEARNER_JOINED)
    if not was.connected:
        ago = "" if lost < 0 else f" for {_s((merged.time_ns(merged.event) - merged.time_ns(lost)) * NS)}"
        may_live = was.alive or _is_out_of_reach(merged, learner, lost)
        word, gone = ("disconnected", "it had been disconnected") if may_live else ("down", "it had been down")
        return _returned(merged, learner, word, f"{gone}{ago}", Kind.LEARNER_JOINED)
    if not was.healed:
        return _returned(merged, learner, "healing", "it was still recovering", Kind.LEARNER_HEALED)
    return Missed(learner, "healing", "it was recovering while the round was open", decided=merged.event)


def _is_out_of_reach(merged: MergeRound, learner: int, lost: int) -> bool:
    """Return whether a standalone learner has only fallen silent, or has not found a new syncer yet."""
    events = merged.tape_events
    peer = process_of(learner)
    if events.last(Kind.PROCESS_STARTED, merged.event, peer=peer) >= 0:  # its supervisor knows better
        return False
    if lost < events.last(Kind.LEARNER_JOINED, merged.event, peer=peer):
        return events.last(Kind.LEARNER_LOST, merged.event, peer=peer) == lost  # an importer records its own losses
    return merged.reason(lost) in ("heartbeat", "unanswered")


def _returned(merged: MergeRound, learner: int, reason: str, explanation: str, kind: Kind) -> Missed:
    """Return the absence of a learner until the syncer records its return after the merge."""
    later = merged.tape_events.first(kind, merged.event + 1, process=SYNCER, peer=process_of(learner))
    if later < 0:
        return Missed(learner, reason, explanation, decided=merged.event)
    by_s = (merged.time_ns(later) - merged.time_ns(merged.event)) * NS
    back = "was in sync" if kind == Kind.LEARNER_HEALED else "joined"
    return Missed(learner, reason, f"{explanation}, and {back} {_s(by_s)} after the merge", by_s, decided=merged.event)


def _s(seconds: float) -> str:
    return f"{seconds:.2g} s" if seconds < 10 else f"{seconds:,.0f} s"


class Taken(NamedTuple):
    """A learner that is in a merge.

    Its contribution was captured after own step ``step``, at the event ``captured`` (-1 if not recorded), and holds
    ``steps`` and ``tokens`` since ``base_version``. The weights of a merge add up to 1. ``lag_s`` is merge - capture.
    ``heard`` is its clock entry at the merge. ``weight`` is what the merge rule was given, and ``rule_weight`` what it
    has reported: 0 if it left the contribution out, None without a report. If ``is_pulled_early``, the syncer asked
    for it ahead of the round.
    """

    learner: int
    step: int
    steps: int
    tokens: int
    base_version: int
    weight: float
    lag_s: float
    heard: int
    captured: int
    rule_weight: float | None = None
    is_pulled_early: bool = False


class Why(NamedTuple):
    """Explanation of a merge, which is a row of /merges: the learners that are in it, and those that are not.

    ``taken`` has all whose contributions reached the merge rule, also those that it `left_out`. If ``is_rule_silent``,
    the rule may have left some out without reporting it.
    """

    merge: int
    event: int
    round: int
    fragment: int
    version: int
    taken: tuple[Taken, ...]
    missed: tuple[Missed, ...]
    global_step: int  # at which the round was due
    is_rule_silent: bool = False

    @property
    def left_out(self) -> tuple[Taken, ...]:
        """The contributions that arrived, and to which the merge rule reported a weight of 0."""
        return tuple(contribution for contribution in self.taken if contribution.rule_weight == 0)

    @property
    def pulled_early(self) -> tuple[int, ...]:
        """The contributors that the syncer asked ahead of the round."""
        return tuple(contribution.learner for contribution in self.taken if contribution.is_pulled_early)

    @property
    def sentence(self) -> str:
        """The reason for each absence, and then the contributors, each with its last local step."""
        faulty_first = sorted(self.missed, key=lambda absence: not absence.cause)
        explanations = [_sentence(absence, self.merge) for absence in faulty_first]
        if self.left_out:
            left_out = _listed([f"L{contribution.learner}" for contribution in self.left_out])
            explanations.append(f"{left_out} arrived in time, but the merge rule left {_pronoun(self.left_out)} out.")

        used = [contribution for contribution in self.taken if contribution.rule_weight != 0]
        names = _listed([_describe_contribution(contribution) for contribution in used]) or "no learner"
        subject = f"Merge {self.merge} (global step {self.global_step}, fragment {self.fragment})"
        if self.is_rule_silent:
            summary = f"{subject} passed {names} to a merge rule that did not report whom it used."
        elif explanations:
            summary = f"{subject} includes {names}."
        else:
            summary = f"{subject} includes {names}; no learner is missing."
        if self.pulled_early:
            explanations.append(describe_early_pull(self.pulled_early))
        return " ".join([*explanations, summary])

    def sentence_of(self, missed: Missed) -> str:
        """Return the part of the sentence about one absent learner."""
        return _sentence(missed, self.merge)

    def to_dict(self) -> dict[str, Any]:
        """Return everything as plain values."""
        rows = {name: [row._asdict() for row in getattr(self, name)] for name in ("taken", "missed", "left_out")}
        return {**self._asdict(), **rows, "sentence": self.sentence}

    def __str__(self) -> str:
        return self.sentence

    def _repr_html_(self) -> str:
        return display.html(self)


class Explanations(tuple[Why, ...]):
    """The `Why` of several merges. With a ``learner``, they are those that it missed, and the text is about it.

    ``left_out`` are the further merges that this learner reached, and from which the merge rule left it out.
    """

    learner: int | None = None
    left_out: tuple[int, ...] = ()

    @property
    def merges(self) -> list[int]:
        """Numbers of the merges."""
        return [explanation.merge for explanation in self]

    @property
    def sentences(self) -> list[str]:
        """One text for each merge."""
        if self.learner is None:
            return [explanation.sentence for explanation in self]
        return [
            explanation.sentence_of(absence)
            for explanation in self
            for absence in explanation.missed
            if absence.learner == self.learner
        ]

    def __str__(self) -> str:
        return self._join(self.sentences)

    def __repr__(self) -> str:
        lines = self.sentences
        if len(lines) > 2 * SHOWN_AT_EACH_END:
            omitted = f"… {len(lines) - 2 * SHOWN_AT_EACH_END:,} more; print() shows all"
            lines[SHOWN_AT_EACH_END:-SHOWN_AT_EACH_END] = [omitted]
        return self._join(lines)

    def _join(self, lines: list[str]) -> str:
        if self.left_out:
            merges = plural(len(self.left_out), "merge")
            lines = [*lines, f"L{self.learner} arrived in time for {merges} from which the merge rule left it out."]
        if lines:
            return "\n".join(lines)
        return "No merge is selected." if self.learner is None else f"L{self.learner} missed none of these merges."


def describe_early_pull(learners: Sequence[int]) -> str:
    """Return the sentence about contributors that were pulled early."""
    verb = "was" if len(learners) == 1 else "were"
    return f"{_listed([f'L{learner}' for learner in learners])} {verb} {EARLY_PULL}."


def _pronoun(contributions: tuple[Taken, ...]) -> str:
    return "it" if len(contributions) == 1 else "them"


def _describe_contribution(contribution: Taken) -> str:
    """Return a contributor with its last local step, and with its weight if the merge rule has reported one."""
    facts = f"step {contribution.step}"
    if contribution.rule_weight is not None:
        facts += f", weight {contribution.rule_weight:.2g}"
    return f"L{contribution.learner} ({facts})"


@functools.lru_cache(maxsize=256)  # a live page asks at every merge
def may_leave_out(rule: str) -> bool:
    """Return whether a merge rule, as the record of a merge names it, may ignore a contribution that it is given.

    >>> may_leave_out("rda"), may_leave_out("median"), may_leave_out("krum@3f2a90bc12345678")
    (False, True, True)
    """
    try:
        is_custom = bool(read_part(rule).digest)
    except ValueError:  # an imported log may name no rule
        return False
    return is_custom or is_robust_rule(rule)


@overload
def why(tape: xr.DataTree, merge: int) -> Why: ...


@overload
def why(tape: xr.DataTree, merge: Any = None, *, learner: Any = None) -> Any: ...


def why(tape: xr.DataTree, merge: Any = None, *, learner: Any = None) -> Why | Explanations:
    """Explain merges: what each learner contributed, or why and by how much it missed them.

    If the merge rule reports its weights, the result also says whom it left out.

    Parameters
    ----------
    tape : xarray.DataTree
        Omit it when you call this as a method of ``tape.wb``.
    merge : int or selection, optional
        Row of /merges, from 0; negative counts from the end. Several are a list, a slice that includes both ends, a
        mask, or any table or column that has the coordinate ``merge``. By default all.
    learner : int or str, optional
        Explain only those of the merges that this learner missed; 3 or ``"L3"``.

    Returns
    -------
    Why or tuple of Why
        One merge without ``learner`` gives a ``Why``, which prints as sentences. Its ``taken`` has a record for each
        learner that contributed, and ``missed`` one for each that did not, with the ``reason``. Otherwise the result is
        a tuple of them, which prints a line for each, and has their numbers as ``merges``.

    Raises
    ------
    TapeError
        When there is no such merge or learner.

    Examples
    --------
    >>> from importlib.resources import files
    >>> import workbench as wb
    >>> tape = wb.open_tape(files("workbench") / "examples/demo-tape")
    >>> (absent,) = tape.wb.why(60).missed
    >>> absent.learner, absent.explanation
    (1, 'it was killed at 25.0 s; it had been down for 2.6 s, and joined 8.9 s after the merge')
    >>> tape.wb.why(learner=3).merges
    [43, 44, 45, 46, 47, 48, 49, 50, 51]
    """
    tables = tables_of(tape).sliced
    count = tables["merges"].count
    merges = list(range(count)) if merge is None else read_merges(merge, count)
    if not isinstance(merges, list):
        if learner is None:
            return _explain_merge(tape, merge_round(tape, merges))
        merges = [merges]
    rounds = (merge_round(tape, number) for number in merges)
    if learner is None:
        return Explanations(_explain_merge(tape, merged) for merged in rounds)

    learner = _read_learner(tape, learner)
    is_included = read_included(tables, np.arange(count))[:, learner : learner + 1].any(axis=1)
    included: list[int] = []
    absences = []
    for merged in rounds:
        if is_included[merged.merge]:
            included.append(merged.merge)
        else:
            absences.append(_explain_merge(tape, merged))
    explanations = Explanations(c for c in absences if any(row.learner == learner for row in c.missed))
    explanations.learner = learner
    explanations.left_out = _find_left_out_by_rule(tape, learner, among=included)
    return explanations


def _find_left_out_by_rule(tape: xr.DataTree, learner: int, among: list[int]) -> tuple[int, ...]:
    """Return those of some merges in which the merge rule reported a weight of 0 for a learner."""
    tables = tables_of(tape)
    contributions = tables["contributions"]
    rows = np.flatnonzero(contributions["learner"] == learner)
    left_out = contributions["merge"][rows[read_rule_weights(tables.sliced, rows) == 0]]
    return tuple(sorted(set(left_out.tolist()).intersection(among)))


def _read_learner(tape: xr.DataTree, learner: Any) -> int:
    """Return the id of a learner that is given by its id or its label."""
    learner = plain_scalar(learner)
    known: list[int] = tape.wb.learners
    for candidate in known:
        if np.isscalar(learner) and learner in (candidate, f"L{candidate}") and not isinstance(learner, bool):
            return candidate
    raise TapeError(f"there is no learner {learner!r}; the tape has {len(known)}, from 0")


def is_early_pull(min_steps: Any, pace: str) -> Any:
    """Return whether PULLs went to a lagging learner ahead of their round, given the column ``steps`` of their records.

    Only such a PULL names the steps that it waits for. With the pace by arrivals all do, and none stands out.
    """
    return (min_steps > 0) & (pace != "arrivals")


def find_early_pulls(tape: xr.DataTree, rows: Array) -> Array:
    """Return which of some rows of /contributions answer an early PULL, (row,) bool."""
    tables = tables_of(tape)
    events = tables.events
    captures = at_rows(events["cause"], tables.sliced["contributions"]["event"][rows], -1)
    pulls = at_rows(events["cause"], captures, -1)
    is_pull = at_rows(events["kind"], pulls, -1) == Kind.PULL_SENT
    return np.asarray(is_pull & is_early_pull(at_rows(events["steps"], pulls, 0), tables.config.pace))


def list_members(tape: xr.DataTree, event: int, among: Iterable[int]) -> list[int]:
    """Return those of some learners that belonged to the run just after an event."""
    learners = index_tape_states(tape).learners
    return [m for m in among if learners.is_expected(m, event + 1) and not learners.is_removed(m, event + 1)]


def explain_absences(tape: xr.DataTree, merged: MergeRound, learners: Sequence[int]) -> list[Missed]:
    """Explain why no work of some members of the run entered a merge. `why` and `merge_learner` both ask here."""
    if not learners:
        return []
    states = index_tape_states(tape)
    listed = {row.learner: row for row in _list_contributions(tape, merged)}
    early = [row.learner for row in listed.values() if row.is_pulled_early and row.weight != 0]
    acting = states.faults(merged.event)
    absences = []
    for learner in learners:
        if learner in listed:
            absences.append(_explain_zero_weight(merged, listed[learner]))
            continue
        absence = missed(merged, learner, states)
        if early and absence.reason in UNREADY:  # else it would seem that the syncer prefers the slower learner
            names = _listed([f"L{contributor}" for contributor in early])
            absence = absence._replace(said=f"{absence.said}; unlike {names}, it was not pulled early")
        faults = acting.get(process_of(learner), ())
        absences.append(absence._replace(faults=faults, cause=_cause(tape, merged, learner)))
    return absences


def _explain_merge(tape: xr.DataTree, merged: MergeRound) -> Why:
    listed = _list_contributions(tape, merged)
    taken = tuple(row for row in listed if row.weight != 0)
    weightless = [row.learner for row in listed if row.weight == 0]
    unlisted = set(index_tape_states(tape).learner_ids) - {row.learner for row in listed}
    absences = explain_absences(tape, merged, sorted([*weightless, *list_members(tape, merged.event, unlisted)]))
    has_report = any(contribution.rule_weight is not None for contribution in taken)
    return Why(
        merge=merged.merge,
        event=merged.event,
        round=merged.round,
        fragment=merged.fragment,
        version=merged.version,
        taken=taken,
        missed=tuple(absences),
        global_step=merged.global_step,
        is_rule_silent=not has_report and may_leave_out(_read_rule(merged)),
    )


def _read_rule(merged: MergeRound) -> str:
    """Return the rule of a merge with its options, which may be too long for the tape's vocabulary."""
    long_reasons = merged.tape.details.read_long_reasons(np.array([merged.event]))
    return long_reasons.get(merged.event, merged.reason(merged.event))


def _explain_zero_weight(merged: MergeRound, contribution: Taken) -> Missed:
    """Explain a contribution that came in time, and that the weight rule left out."""
    return Missed(
        learner=contribution.learner,
        reason=ZERO_WEIGHT,
        said="its contribution had weight 0",
        decided=merged.event,
        heard=contribution.heard,
    )


def _list_contributions(tape: xr.DataTree, merged: MergeRound) -> tuple[Taken, ...]:
    """Return the contributions that a merge lists, also those of weight 0."""
    rows = merged.tape["contributions"]
    merge_rows = merged.tape.extent("merged").rows_between(merged.merge, merged.merge)
    merge_rows = merge_rows[np.argsort(rows["learner"][merge_rows], kind="stable")]
    names = ("learner", "step", "c_steps", "c_tokens", "base_version", "weight", "event", "captured_ns")
    columns = [rows[name][merge_rows] for name in names]
    columns.append(read_rule_weights(merged.tape, merge_rows))
    columns.append(find_early_pulls(tape, merge_rows))
    total_weight = float(columns[names.index("weight")].sum()) or 1.0
    merged_ns = merged.time_ns(merged.event)
    causes = merged.tape_events["cause"]
    return tuple(
        Taken(
            learner,
            step,
            steps,
            tokens,
            base,
            weight / total_weight,
            (merged_ns - captured_ns) * NS if captured_ns >= 0 else float("nan"),
            merged.clock_entry(merged.event, learner),
            int(causes[event]) if event != merged.event else -1,
            or_none(rule_weight),
            is_early,
        )
        for learner, step, steps, tokens, base, weight, event, captured_ns, rule_weight, is_early in zip(
            *(column.tolist() for column in columns), strict=True
        )
    )


def _cause(tape: xr.DataTree, merged: MergeRound, learner: int) -> str:
    """Name a learner's faults and outages during a round, and a death that was not healed when it opened."""
    tables = tables_of(tape)
    faults = all_faults(tables)
    merged_ns = merged.time_ns(merged.event)
    opened = merged.last(Kind.ROUND_OPENED)
    is_target = (faults.process == process_of(learner)) & (faults.start_ns <= merged_ns)
    acting = is_target & (faults.end_ns >= (merged.time_ns(opened) if opened >= 0 else merged_ns))
    is_ending = is_target & _mark_deaths(tables)
    if is_ending.any():
        # The logs of another trainer record no healing, but a contribution shows it too.
        healed = merged.tape_events.last(Kind.LEARNER_HEALED, max(opened, 0), peer=process_of(learner))
        healed_ns = merged.time_ns(healed) if healed >= 0 else -1
        unrecovered = is_ending & (faults.start_ns >= max(healed_ns, _last_capture_ns(merged, learner)))
        acting &= ~(is_ending & (faults.start_ns < healed_ns))  # also one that was planned to last for ever
        acting[np.flatnonzero(unrecovered)[-1:]] = True
    phrases = []
    for kind, start_ns in zip(faults.kind[acting], faults.start_ns[acting], strict=True):
        phrase = FAULT_PHRASES.get(kind, f"the fault {kind} was injected")
        time_s = tables.since_began(start_ns)
        phrases.append(f"{phrase} at {time_s:.1f} s" if time_s >= 0 else f"{phrase} before training began")
    return _listed(phrases)


@once
def _mark_deaths(tables: Tables) -> Array:
    """Return which of `all_faults` are of `DEATH_KINDS`, (fault,) bool."""
    return np.isin(all_faults(tables).kind.astype(str), DEATH_KINDS)


def _last_capture_ns(merged: MergeRound, learner: int) -> int:
    """Return the latest capture among a learner's contributions to earlier merges [ns]; -1 for none."""
    rows = merged.tape["contributions"]
    merges = merged.tape.extent("merged")
    own = slice(learner, learner + 1)
    is_earlier = merges.highest[:, own] < merged.merge
    latest_ns = int(merged.tape.extent("captured").highest[:, own][is_earlier].max(initial=-1))
    for number in np.flatnonzero(~is_earlier & (merges.lowest[:, own] < merged.merge)).tolist():
        earlier = (merges.groups_in(number) == learner) & (rows["merge"].part(number) < merged.merge)
        latest_ns = int(rows["captured_ns"].part(number)[earlier].max(initial=latest_ns))
    return latest_ns


def _sentence(missed: Missed, merge: int) -> str:
    return f"L{missed.learner} missed merge {merge}: {missed.explanation}."


def _listed(words: list[str]) -> str:
    return " and ".join([", ".join(words[:-1]), words[-1]] if len(words) > 1 else words)
