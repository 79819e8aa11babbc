"""Comparison of recomputed values with those on the tape, and the log of the differences.

Everything is compared bit for bit. For real numbers the log also keeps how far apart they are, which tells the rounding
of another machine from a replay that has diverged.
"""

import math
from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np

from workbench.algorithms.logged.entries import LogEntry, read_array
from workbench.protocol.records import Kind, label_of
from workbench.replay.program import OutOfOrder, ProgramStep
from workbench.training.learner_arithmetic import TENSORS

TOLERANCE = 1e-6
"""Relative difference of losses and norms up to which runs on different machines count as equal."""

INVALID_VALUE_ERRORS = (ArithmeticError, LookupError, TypeError, ValueError)
"""The errors that an executor raises if a record gives it invalid values."""


class Difference(NamedTuple):
    """A recomputed value that is not the one on the tape.

    Attributes
    ----------
    event : int
        Index in the tape's /events; -1 for the initial weights.
    kind, process : str
        Kind of the event and its process as the tape names them, such as ``step_ended`` and ``L0``.
    round, fragment : int
        Those of the event; -1 if it has none.
    place : str
        Where the difference arose: ``start``, ``learner``, ``wire``, ``merge``, ``evaluation`` or ``protocol``.
        It is ``tape`` for records that are out of order or contradict each other.
    what : str
        Name of the value. If there are no values to show, it is a whole sentence.
    recorded, computed : str
        The value on the tape and the one computed here; empty if there are none to show.
    merge : int
        Row of /merges; -1 if the event is no merge.
    """

    event: int
    kind: str
    process: str
    round: int
    fragment: int
    place: str
    what: str
    recorded: str
    computed: str
    merge: int = -1

    def text(self) -> str:
        """Return one line that says where the difference is, and gives both values."""
        line = f"{self._describe_event()}: {self.what}"
        if self.recorded or self.computed:
            line += f" is {self.recorded} on the tape, {self.computed} here"
        return f"{line} (place: {self.place})"

    def _describe_event(self) -> str:
        if self.event < 0:
            return "before any event"
        text = f"event {self.event}: {self.kind} of {self.process}"
        if self.merge >= 0:
            text = f"merge {self.merge}, {text}"
        if self.round >= 0:
            text += f", round {self.round}"
        if self.fragment >= 0:
            text += f", fragment {self.fragment}"
        return text


class UnreplayableStep(Exception):
    """A step cannot be executed as recorded. The `DifferenceLog` has the reason."""


class DifferenceLog:
    """The differences of one replay from its tape.

    The ``compare_*`` methods share their arguments. ``step`` is the step that produced the value. ``place`` and
    ``what`` become the fields of a `Difference`. ``recorded`` is from the tape, and ``computed`` from the replay.

    Parameters
    ----------
    before : array (events,), bool, optional
        Events that are not compared. They are executed only because later ones need their results.
    compares_measures : bool
        Whether to compare metrics and logged values. Losses, norms and digests are always compared.

    Attributes
    ----------
    first : Difference or None
        The first difference in journal order, which need not be the order of execution.
    count : int
        Number of differences.
    largest : float
        Largest relative difference of a real number. It is infinite if a step could not be executed.
    first_loss_gap : float
        Relative difference of the first loss that is beyond `TOLERANCE`; 0 if there is none.
    """

    def __init__(self, before: np.ndarray | None = None, compares_measures: bool = True) -> None:
        self.before = before
        self._compares_measures = compares_measures
        self.first: Difference | None = None
        self.count = 0
        self.largest = 0.0
        self.first_loss_gap = 0.0

    @property
    def match(self) -> str:
        """``bit`` without any difference, ``1e-6`` if all real numbers agree within `TOLERANCE`, or ``diverged``."""
        if not self.count:
            return "bit"
        if self.largest <= TOLERANCE:
            return "1e-6"
        return "diverged"

    def is_compared(self, event: int) -> bool:
        """Return whether an event is in the compared range. Event -1 stands for the initial weights."""
        if self.before is None:
            return True
        return event >= 0 and not self.before[event]

    def compare_digests(self, step: ProgramStep, place: str, what: str, recorded: int, computed: int) -> bool:
        """Compare two digests, and return whether they are equal."""
        if recorded == computed:
            return True
        self.add(build_difference(step, place, what, f"{recorded:016x}", f"{computed:016x}"))
        return False

    def compare_values(self, step: ProgramStep, place: str, what: str, recorded: Any, computed: Any) -> bool:
        """Compare values that have no distance, such as counts, words or lists, and return whether they are equal."""
        if recorded == computed:
            return True
        self.add(build_difference(step, place, what, repr(recorded), repr(computed)))
        return False

    def compare_numbers(self, step: ProgramStep, place: str, what: str, recorded: float, computed: float) -> bool:
        """Compare two real numbers, update `largest`, and return whether they are equal."""
        if float(recorded).hex() == float(computed).hex():  # unlike ==, this equates NaNs and tells 0.0 from -0.0
            return True
        if self.is_compared(step.event):
            self.largest = max(self.largest, relative_difference(recorded, computed))
        self.add(build_difference(step, place, what, repr(float(recorded)), repr(float(computed))))
        return False

    def compare_loss(self, step: ProgramStep, place: str, computed: float) -> None:
        """Compare the loss of an inner step with its record, and update `first_loss_gap`."""
        recorded = step.record.value
        if self.compare_numbers(step, place, f"loss of local step {step.record.step}", recorded, computed):
            return
        gap = relative_difference(recorded, computed)
        if gap > TOLERANCE and not self.first_loss_gap:
            self.first_loss_gap = gap

    def compare_metrics(
        self, step: ProgramStep, place: str, suffix: str, recorded: dict[str, Any], computed: dict[str, Any]
    ) -> None:
        """Compare numbers and lists of numbers by name. Each name adds at most one difference.

        ``suffix`` follows the name in a difference, as in "grad_norm of local step 3".
        """
        if not self._compares_measures:
            return
        for name in sorted(recorded.keys() | computed.keys()):
            on_tape = np.ravel(recorded.get(name, [])).tolist()
            here = np.ravel(computed.get(name, [])).tolist()
            is_digest = name.endswith("digest") or name == TENSORS  # digests have no distance from each other
            has_text = any(isinstance(value, str) for value in on_tape + here)
            if is_digest or has_text or len(on_tape) != len(here):
                self.compare_values(step, place, name + suffix, on_tape, here)
                continue
            for pair in zip(on_tape, here, strict=True):
                if not self.compare_numbers(step, place, name + suffix, *pair):
                    break

    def compare_logged(
        self, step: ProgramStep, place: str, recorded: Sequence[LogEntry], computed: Sequence[LogEntry]
    ) -> None:
        """Compare the values that custom parts passed to ``wb.log``."""
        if recorded or computed:
            self.compare_metrics(
                step,
                place,
                suffix="",
                recorded=_collect_logged_numbers(recorded),
                computed=_collect_logged_numbers(computed),
            )

    def add(self, difference: Difference) -> None:
        """Add a difference, unless its event is outside of the compared range."""
        if self.is_compared(difference.event):
            self._add_always(difference)

    def add_contradiction(self, step: ProgramStep, place: str, what: str) -> None:
        """Add a difference without values, which the sentence ``what`` describes."""
        self.add(build_difference(step, place, what))

    def add_out_of_order(self, broken: OutOfOrder) -> None:
        """Add the record at which the programs end, even outside of the compared range."""
        difference = Difference(
            event=broken.event,
            kind=broken.kind.name.lower(),
            process=label_of(broken.process),
            round=-1,
            fragment=-1,
            place="tape",
            what="number of the record",
            recorded=str(broken.seq),
            computed=str(broken.expected),
        )
        self._add_always(difference)

    def add_unreplayable(self, step: ProgramStep, place: str, reason: object) -> UnreplayableStep:
        """Add a step that cannot be executed, even outside of the compared range, and return the error to raise.

        ``reason`` is a sentence, or the error of an executor.
        """
        self.largest = math.inf
        if isinstance(reason, KeyError | IndexError | TypeError):  # their messages say little without the type
            reason = f"{type(reason).__name__}: {reason}"
        self._add_always(build_difference(step, place, f"cannot be executed: {reason}"))
        return UnreplayableStep(str(reason))

    def _add_always(self, difference: Difference) -> None:
        """Count a difference even outside of the compared range, and keep it if it is the first in journal order."""
        self.count += 1
        if self.first is None or _rank_difference(difference) < _rank_difference(self.first):
            self.first = difference


def build_difference(step: ProgramStep, place: str, what: str, recorded: str = "", computed: str = "") -> Difference:
    """Return a difference at the event of a step. The other arguments are the fields of `Difference`."""
    record = step.record
    return Difference(
        event=step.event,
        kind=Kind(record.kind).name.lower(),
        process=label_of(record.process),
        round=record.round,
        fragment=record.fragment,
        place=place,
        what=what,
        recorded=recorded,
        computed=computed,
    )


def relative_difference(a: float, b: float) -> float:
    """Return ``|a - b| / max(|a|, |b|)``. It is 0 if both are 0, and infinite if either is not finite."""
    if not (math.isfinite(a) and math.isfinite(b)):
        return math.inf
    if a == b:
        return 0.0
    return abs(a - b) / max(abs(a), abs(b))


def _rank_difference(difference: Difference) -> tuple[int, bool]:
    """Return a sort key for journal order. Within one event, a wrong result precedes a contradiction on the tape."""
    return difference.event, difference.place == "tape"


def _collect_logged_numbers(entries: Sequence[LogEntry]) -> dict[str, list[float]]:
    """Return the numbers that the arithmetic logged, by the name that a difference gives them."""
    numbers: dict[str, list[float]] = {}
    for entry in entries:
        # A refused value has no numbers. What was logged within a state machine is compared by the machines' rerun.
        if "refused" in entry or entry.get("machine"):
            continue
        # An entry with labels has an equal share of its values for each label.
        subscripts = [f"[{label!r}]" for label in entry.get("labels", ())] or [""]
        shares = np.split(read_array(entry).ravel(), len(subscripts))
        for subscript, values in zip(subscripts, shares, strict=True):
            numbers.setdefault(f"logged value {entry['name']!r}{subscript}", []).extend(values.tolist())
    return numbers
