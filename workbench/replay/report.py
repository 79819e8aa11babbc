"""The report of a replay: whether it reproduced the run, where it first differs, and the weights that it ended with."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from workbench import display
from workbench.algorithms.companions import with_eval_offsets
from workbench.algorithms.digest import digest
from workbench.algorithms.flat_tensors import add_frozen_tensors, tensors_by_name
from workbench.algorithms.fragments import Fragmentation
from workbench.config.registry import list_custom_names
from workbench.errors import ReplayDiffers
from workbench.replay.differences import Difference
from workbench.replay.starting_point import FROM_THE_START, StartingPoint

if TYPE_CHECKING:
    from workbench.replay.execution import Execution

__all__ = ["ReplayDiffers", "ReplayReport", "build_report"]

_MATCH_TEXTS = {
    "bit": "every value is the same",
    "1e-6": "losses and norms agree within 1e-6",
    "diverged": "losses and norms differ by more than 1e-6",
}


class ReplayReport(NamedTuple):
    """Outcome of an exact replay.

    Attributes
    ----------
    bit_exact : bool or None
        Whether every step could be executed, and gave the recorded values. None if there was neither an inner step nor
        a merge to compare.
    merges : int
        Merges on the tape, up to the end of the replay.
    merges_compared : int
        Merges that were recomputed and compared.
    steps, captures : int
        Inner steps and contributions that were recomputed and compared.
    match : str
        ``bit`` if all values are equal, ``1e-6`` if all losses and norms agree within that, or ``diverged``.
    largest : float
        Largest relative difference of a loss, a norm or another metric. It is infinite if a step could not be executed.
    difference : Difference or None
        The first difference in journal order. `first_difference` has it as one line.
    environment : tuple of str
        The ways in which this process differs from those of the run, such as ``numpy 2.3.1 there, 2.4.0 here``.
    final : list of arrays (size,), float32
        Final weights, flat by fragment. With an optimiser that averages, they are the training params.
    fragmentation : Fragmentation
        The layout of the tensors in those fragments.
    functions : tuple of str
        Names of the user's functions that took part in the first difference.
    frozen : mapping of str to array
        Frozen tensors by name. They are in no fragment.
    start : StartingPoint
        The checkpoint at which the replay began, and the nearer ones that it could not use.
    eval_params : mapping of int to array (size,), float32
        Final evaluation params by fragment. It is empty unless the outer optimiser averages.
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
    eval_params: Mapping[int, np.ndarray] = {}

    @property
    def verdict(self) -> str:
        """One line with the conclusion of this replay."""
        if not self.merges:
            return f"{self._describe_comparison()}; nothing was merged"
        return self._describe_comparison()

    @property
    def first_difference(self) -> str | None:
        """One line about the first difference in journal order; None if there is none."""
        if self.difference is None:
            return None
        return self.difference.text()

    @property
    def final_digest(self) -> int:
        """xxh3-64 of the final weights in the order of the fragments."""
        return digest(np.concatenate(self.final))

    @property
    def judged(self) -> list[np.ndarray]:
        """The final params that are evaluated, as an array (size,) for each fragment."""
        return [self.eval_params.get(fragment, params) for fragment, params in enumerate(self.final)]

    def verify(self) -> ReplayReport:
        """Return this report if the replay was bit-exact.

        Raises
        ------
        ReplayDiffers
            A value differs, or there was nothing to compare. The message has the verdict and the first difference.
        """
        if self.bit_exact is None:
            raise ReplayDiffers(self.verdict)
        if not self.bit_exact:
            raise ReplayDiffers(f"{self.verdict}; first difference: {self.first_difference}")
        return self

    def weights(self) -> Mapping[str, np.ndarray]:
        """Return the final weights by tensor name, float32, including the frozen tensors.

        With an optimiser that averages, they are its evaluation params.
        """
        tensors = with_eval_offsets(tensors_by_name(self.fragmentation, self.judged))
        return add_frozen_tensors(tensors, self.frozen)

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
            "difference": None if self.difference is None else self.difference._asdict(),
            "environment": list(self.environment),
            "final_digest": f"{self.final_digest:016x}",
            "start": self.start.to_json(),
        }

    def __repr__(self) -> str:
        """Return one line, without the weights."""
        return (
            f"<ReplayReport: {self.verdict}; {self.merges_compared} of {self.merges} merges, {self.steps} inner steps, "
            f"weights {self.final_digest:016x}>"
        )

    def _repr_html_(self) -> str:
        return display.html(self)

    def _describe_comparison(self) -> str:
        """Return the verdict, without its remark on a tape that has no merge."""
        if self.bit_exact is None:
            if self.merges:
                return "nothing to compare: no inner step and no merge lies between the chosen beginning and end"
            return "nothing to compare: the tape holds no inner step"

        scope = "" if self.merges else f" in {self.steps} inner steps"
        if self.environment:
            caveat = f"environment differs: {'; '.join(self.environment)}"
            if self.bit_exact:
                return f"{caveat}; nevertheless, every value is the same{scope}"
            return f"{caveat}; {_MATCH_TEXTS[self.match]} (largest relative difference {self.largest:.3g})"
        if self.bit_exact:
            return f"bit for bit the same{scope}"

        text = "not bit-exact, although the environment is the same"
        if self.functions:
            text += (
                f"; {' or '.join(self.functions)} may draw random numbers without a seed, keep values outside of its "
                "state, or use a file or an environment variable that has changed"
            )
        return text


def build_report(done: Execution, environment: Sequence[str] = ()) -> ReplayReport:
    """Return the report of an execution that is ``done``. ``environment`` has its `environment_differences`."""
    findings = done.findings
    merge_events = [merge.event for merge in done.merges]
    merges_compared = sum(map(findings.is_compared, merge_events[: done.syncer.merges]))
    steps, captures = done.count_compared()

    bit_exact = None  # a replay that compared nothing proves nothing
    if findings.count:
        bit_exact = False
    elif steps or merges_compared:
        bit_exact = True

    difference = findings.first
    if difference is not None and difference.event in merge_events:
        difference = difference._replace(merge=done.start.merges + merge_events.index(difference.event))

    final = []
    eval_params = {}
    for fragment in range(done.fragmentation.fragments):
        final.append(done.syncer.arithmetic.theta(fragment).copy())
        averaged = done.syncer.arithmetic.eval_params(fragment)
        if averaged is not None:
            eval_params[fragment] = averaged

    return ReplayReport(
        bit_exact=bit_exact,
        merges=done.start.merges + len(merge_events),
        merges_compared=merges_compared,
        steps=steps,
        captures=captures,
        match=findings.match,
        largest=findings.largest,
        difference=difference,
        environment=tuple(environment),
        final=final,
        fragmentation=done.fragmentation,
        functions=_find_custom_functions(done, difference),
        frozen=done.frozen,
        start=done.start,
        eval_params=eval_params,
    )


def _find_custom_functions(execution: Execution, difference: Difference | None) -> tuple[str, ...]:
    """Return the user's functions that took part in a difference.

    They are those that its record names. A learner's values also depend on a custom model and on custom data.
    """
    if difference is None:
        return ()
    records = [step.record for step in execution.programs.iterate_steps() if step.event == difference.event]
    text = str([f"{record.reason} {record.detail}" for record in records])
    if difference.place == "learner":
        text += f" {execution.config.model.custom} {execution.config.data.custom}"
    return tuple(list_custom_names(text))
