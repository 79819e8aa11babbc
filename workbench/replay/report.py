"""Differences between a replay and its tape, and the report of a replay."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from workbench import display
from workbench.algorithms.companions import with_eval_offsets
from workbench.algorithms.digest import digest
from workbench.algorithms.flat_tensors import add_frozen_tensors, tensors_by_name
from workbench.algorithms.fragments import Fragmentation
from workbench.algorithms.logged.entries import LogEntry, read_array
from workbench.config.registry import list_custom_names
from workbench.errors import ReplayDiffers
from workbench.protocol.records import Kind, label_of
from workbench.replay.program import OutOfOrder, ProgramStep
from workbench.replay.starting_point import FROM_THE_START, StartingPoint
from workbench.training.learner_arithmetic import TENSORS

if TYPE_CHECKING:
    from workbench.replay.execution import Execution


CLOSE = 1e-6
"""Relative difference of losses and norms up to which runs on different machines count as equal."""


class Difference(NamedTuple):
    """One event whose recomputed values are not those of the tape."""

    event: int  # index in the tape's /events; -1 for the initial weights
    kind: str  # as the tape calls it, like the process
    process: str
    round: int  # -1 where the event has none, like the fragment
    fragment: int
    place: str  # tape (records out of order or contradictory), start, learner, wire, merge, evaluation or protocol
    what: str  # name of the value, or a whole sentence without values
    recorded: str
    computed: str
    merge: int = -1  # row of /merges; -1 if the event is no merge

    def text(self) -> str:
        where = "".join(
            f", {name} {value}" for name, value in (("round", self.round), ("fragment", self.fragment)) if value >= 0
        )
        number = f"merge {self.merge}, " if self.merge >= 0 else ""
        begin = (
            f"{number}event {self.event}: {self.kind} of {self.process}{where}"
            if self.event >= 0
            else "before any event"
        )
        values = f" is {self.recorded} on the tape, {self.computed} here" if self.recorded or self.computed else ""
        return f"{begin}: {self.what}{values} (place: {self.place})"


class UnreplayableStep(Exception):
    """A step that cannot be executed as recorded; `DifferenceLog` holds the difference."""


UNFIT = (ArithmeticError, LookupError, TypeError, ValueError)
"""Errors that executors raise for invalid values."""


class DifferenceLog:
    """Differences of one replay: the first in journal order, their number, and the largest relative one.

    That is infinite if a step could not be executed. Events in ``before`` (events,), bool, are executed, because what
    follows needs them, and not compared. Without ``compares_measures``, neither are the metrics beside loss and norm.
    """

    def __init__(self, before: np.ndarray | None = None, compares_measures: bool = True) -> None:
        self.before = before
        self._compares_measures = compares_measures
        self.first: Difference | None = None
        self.count = 0
        self.largest = 0.0
        self.first_loss_gap = 0.0  # relative difference of the first loss that is not `CLOSE`

    @property
    def match(self) -> str:
        """``bit``, ``1e-6`` (all losses and norms agree within that) or ``diverged``."""
        if not self.count:
            return "bit"
        return f"{CLOSE:g}".replace("e-0", "e-") if self.largest <= CLOSE else "diverged"

    def compares(self, event: int) -> bool:
        """Return whether an event (-1: the start of the run) is in the compared part."""
        return self.before is None or (event >= 0 and not self.before[event])

    def note(self, difference: Difference) -> None:
        """Add a difference; the first in journal order is kept.

        If one event has several, a different result is preferred to a contradiction on the tape.
        """
        if self.compares(difference.event):
            self._keep(difference)

    def _keep(self, difference: Difference) -> None:
        def order(difference: Difference) -> tuple[int, bool]:
            return difference.event, difference.place == "tape"

        self.count += 1
        if self.first is None or order(difference) < order(self.first):
            self.first = difference

    def digests(self, step: ProgramStep, place: str, what: str, recorded: int, computed: int) -> bool:
        """Compare two digests; return whether they are equal."""
        if recorded != computed:
            self.note(_difference(step, place, what, f"{recorded:016x}", f"{computed:016x}"))
        return recorded == computed

    def values(self, step: ProgramStep, place: str, what: str, recorded: Any, computed: Any) -> bool:
        """Compare whole numbers, words or lists; return whether they are equal."""
        if recorded != computed:
            self.note(_difference(step, place, what, repr(recorded), repr(computed)))
        return bool(recorded == computed)

    def numbers(self, step: ProgramStep, place: str, what: str, recorded: float, computed: float) -> bool:
        """Compare two real numbers bit for bit, and keep their relative difference; return whether they are equal."""
        if float(recorded).hex() == float(computed).hex():
            return True
        if self.compares(step.event):
            self.largest = max(self.largest, relative(recorded, computed))
        self.note(_difference(step, place, what, repr(float(recorded)), repr(float(computed))))
        return False

    def losses(self, step: ProgramStep, place: str, computed: float) -> None:
        """Compare the loss of an inner step."""
        recorded = step.record.value
        is_equal = self.numbers(step, place, f"loss of local step {step.record.step}", recorded, computed)
        if not is_equal and not self.first_loss_gap and (gap := relative(recorded, computed)) > CLOSE:
            self.first_loss_gap = gap

    def measures(
        self, step: ProgramStep, place: str, where: str, recorded: dict[str, Any], computed: dict[str, Any]
    ) -> None:
        """Compare numbers and lists of numbers by name, bit for bit; of a list the first that differs is noted."""
        if not self._compares_measures:
            return
        for name in sorted(recorded.keys() | computed.keys()):
            on_tape, here = (np.ravel(each.get(name, [])).tolist() for each in (recorded, computed))
            is_digest = name.endswith("digest") or name == TENSORS  # these have no distance from each other
            if is_digest or len(on_tape) != len(here) or any(isinstance(value, str) for value in (*on_tape, *here)):
                self.values(step, place, f"{name}{where}", on_tape, here)
                continue
            pairs = zip(on_tape, here, strict=True)
            unlike = next(((a, b) for a, b in pairs if float(a).hex() != float(b).hex()), None)
            if unlike is not None:
                self.numbers(step, place, f"{name}{where}", *unlike)

    def logged(self, step: ProgramStep, place: str, recorded: Sequence[LogEntry], computed: Sequence[LogEntry]) -> None:
        """Compare the values of ``wb.log``, bit for bit."""
        if recorded or computed:
            self.measures(step, place, "", _logged_numbers(recorded), _logged_numbers(computed))

    def contradiction(self, step: ProgramStep, place: str, what: str) -> None:
        """Add a contradiction on the tape."""
        self.note(_difference(step, place, what))

    def out_of_order(self, b: OutOfOrder) -> None:
        """Add the record at which the programs end."""
        place = (b.event, b.kind.name.lower(), label_of(b.process), -1, -1, "tape")
        self._keep(Difference(*place, "number of the record", str(b.seq), str(b.expected)))

    def impossible(self, step: ProgramStep, place: str, why: object) -> UnreplayableStep:
        """Add a step that cannot be executed; return the error to raise."""
        self.largest = math.inf
        if isinstance(why, KeyError | IndexError | TypeError):
            why = f"{type(why).__name__}: {why}"
        self._keep(_difference(step, place, f"cannot be executed: {why}"))
        return UnreplayableStep(str(why))


def _logged_numbers(entries: Sequence[LogEntry]) -> dict[str, list[float]]:
    """Return the numbers that the arithmetic logged, by the words for each value in a difference."""
    numbers: dict[str, list[float]] = {}
    for entry in entries:
        if "refused" in entry or entry.get("machine"):
            continue
        keys = [f"[{label!r}]" for label in entry.get("labels", ())] or [""]
        for key, values in zip(keys, np.split(read_array(entry).ravel(), len(keys)), strict=True):
            numbers.setdefault(f"logged value {entry['name']!r}{key}", []).extend(values.tolist())
    return numbers


def relative(a: float, b: float) -> float:
    """Return |a - b| over the larger of |a| and |b|; infinite if either is not finite."""
    if not (math.isfinite(a) and math.isfinite(b)):
        return math.inf
    scale = max(abs(a), abs(b))
    return abs(a - b) / scale if scale else 0.0


def _difference(step: ProgramStep, place: str, what: str, recorded: str = "", computed: str = "") -> Difference:
    r = step.record
    kind = Kind(r.kind).name.lower()
    process = label_of(r.process)
    return Difference(step.event, kind, process, r.round, r.fragment, place, what, recorded, computed)


class ReplayReport(NamedTuple):
    """Outcome of an exact replay.

    Attributes
    ----------
    bit_exact : bool or None
        Whether all values are equal and the whole tape was executed; None if it holds neither step nor merge.
    merges, merges_compared : int
        Merges on the tape, and how many of them were compared.
    steps, captures : int
        Inner steps and contributions recomputed and compared.
    match : str
        ``bit``, ``1e-6`` (only digests differ; all losses and norms agree within that) or ``diverged``.
    largest : float
        Largest relative difference of a loss or a norm.
    difference : Difference or None
        The first in journal order.
    environment : tuple of str
        Entries of the fingerprint that differ, with both values.
    functions : tuple of str
        The user's functions that computed the first difference.
    final : list of arrays (size,)
        Final weights, flat by fragment. With an optimiser that averages they are the training params.
    frozen : mapping
        Frozen tensors by name, which are in no fragment.
    start : StartingPoint
        The checkpoint at which the replay began, and those that it could not use.
    """

    bit_exact: bool | None
    merges: int
    merges_compared: int
    steps: int
    captures: int
    match: str
    largest: float
    difference: Difference | None
    environment: tuple[str, ...]
    final: list[np.ndarray]
    fragmentation: Fragmentation
    functions: tuple[str, ...] = ()
    frozen: Mapping[str, np.ndarray] = {}
    start: StartingPoint = FROM_THE_START
    eval_params: Mapping[int, np.ndarray] = {}  # final ones (size,) of an averaging outer optimiser, by fragment

    def __repr__(self) -> str:
        """Return one line, without the weights."""
        done = f"{self.merges_compared} of {self.merges} merges, {self.steps} inner steps"
        return f"<ReplayReport: {self.verdict}; {done}, weights {self.final_digest:016x}>"

    def _repr_html_(self) -> str:
        return display.html(self)

    @property
    def first_difference(self) -> str | None:
        return self.difference.text() if self.difference is not None else None

    @property
    def final_digest(self) -> int:
        """xxh3-64 of the final weights in the order of the fragments."""
        return digest(np.concatenate(self.final))

    @property
    def verdict(self) -> str:
        """One line with the conclusion of this replay."""
        return f"{self._compared()}; nothing was merged" if not self.merges else self._compared()

    def _compared(self) -> str:
        if self.bit_exact is None and self.merges:
            return "nothing to compare: no inner step and no merge lies between the chosen beginning and end"
        if self.bit_exact is None:
            return "nothing to compare: the tape holds no inner step"
        same = "" if self.merges else f" in {self.steps} inner steps"
        if self.environment:
            environment_note = f"environment differs: {'; '.join(self.environment)}"
            if self.bit_exact:
                return f"{environment_note}; nevertheless, every value is the same{same}"
            return f"{environment_note}; {_MATCHES[self.match]} (largest relative difference {self.largest:.3g})"
        if self.bit_exact:
            return f"bit for bit the same{same}"
        function_names = " or ".join(self.functions)
        causes = (
            "draw random numbers without a seed, keep values outside of its state, "
            "or use a file or an environment variable that has changed"
        )
        hint = f"; {function_names} may {causes}" if function_names else ""
        return f"not bit-exact, although the environment is the same{hint}"

    def verify(self) -> ReplayReport:
        """Return this report if the replay was bit-exact.

        Raises
        ------
        ReplayDiffers
            Else, with the verdict and the first difference, also when there was nothing to compare.
        """
        if self.bit_exact is None:
            raise ReplayDiffers(self.verdict)
        if not self.bit_exact:
            raise ReplayDiffers(f"{self.verdict}; first difference: {self.first_difference}")
        return self

    @property
    def judged(self) -> list[np.ndarray]:
        """Final fragments (size,) at which the run is evaluated."""
        return [self.eval_params.get(p, theta) for p, theta in enumerate(self.final)]

    def weights(self) -> Mapping[str, np.ndarray]:
        """Final weights by tensor name, float32; of an optimiser that averages, its evaluation params."""
        return add_frozen_tensors(with_eval_offsets(tensors_by_name(self.fragmentation, self.judged)), self.frozen)

    def to_json(self) -> dict[str, Any]:
        """Return the data of ``workbench replay --json``."""
        return {
            "bit_exact": self.bit_exact,
            "verdict": self.verdict,
            "match": self.match,
            "largest_relative_difference": self.largest,
            "merges": self.merges,
            "merges_compared": self.merges_compared,
            "steps": self.steps,
            "captures": self.captures,
            "first_difference": self.first_difference,
            "difference": self.difference._asdict() if self.difference is not None else None,
            "environment": list(self.environment),
            "final_digest": f"{self.final_digest:016x}",
            "start": self.start.to_json(),
        }


_MATCHES = {
    "bit": "every value is the same",
    "1e-6": "losses and norms agree within 1e-6",
    "diverged": "losses and norms diverge",
}


def _functions(first: Difference, done: Execution) -> tuple[str, ...]:
    """Return the user's functions that computed a value that differs."""
    config = done.syncer.config
    steps = (step.record for steps in done.programs.steps.values() for step in steps if step.event == first.event)
    texts = [f"{record.reason} {record.detail}" for record in steps]
    return tuple(
        list_custom_names(
            f"{texts} {config.model.custom} {config.data.custom}" if first.place == "learner" else str(texts)
        )
    )


def report_of(done: Execution, environment: Sequence[str] = ()) -> ReplayReport:
    """Return the report of a finished execution."""
    findings = done.findings
    syncer = done.syncer
    steps, captures = done.compared
    merges = [merge.event for merge in done.merges]
    first = findings.first
    skipped = done.start.merges
    compared = sum(map(findings.compares, merges[: syncer.merges]))
    if first is not None and first.event in merges:
        first = first._replace(merge=skipped + merges.index(first.event))
    bit_exact = None  # a replay that compared nothing proves nothing
    if findings.count:
        bit_exact = False
    elif steps + compared > 0:
        bit_exact = True
    eval_params = {p: syncer.arithmetic.eval_params(p) for p in range(done.fragmentation.fragments)}
    return ReplayReport(
        bit_exact=bit_exact,
        merges=skipped + len(merges),
        merges_compared=compared,
        steps=steps,
        captures=captures,
        match=findings.match,
        largest=findings.largest,
        difference=first,
        environment=tuple(environment),
        final=[syncer.arithmetic.theta(p).copy() for p in range(done.fragmentation.fragments)],
        fragmentation=done.fragmentation,
        functions=() if first is None else _functions(first, done),
        frozen=done.frozen,
        start=done.start,
        eval_params={p: flat for p, flat in eval_params.items() if flat is not None},
    )
