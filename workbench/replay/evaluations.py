"""Check of the values that a run's evaluations logged."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence

import numpy as np
import xarray as xr

from workbench.algorithms.logged.entries import get_entries, read_values
from workbench.protocol.records import EVALUATOR, Kind, Record, same
from workbench.replay.program import ProgramStep
from workbench.replay.report import DifferenceLog
from workbench.tape.slices.tape import sliced
from workbench.training.trainer import ValidationScores

EvaluationsByVersions = dict[tuple[int, ...], list[ProgramStep]]


def logged_evaluations(tape: xr.DataTree) -> EvaluationsByVersions:
    """Return the evaluations that logged values, by the versions of their fragments."""
    evals = tape["evals"].variables
    events = evals["event"].values
    details = sliced(tape).details.read(np.sort(events))
    evaluations = defaultdict(list)
    for row, event in enumerate(events.tolist()):
        if read_values(details.get(event, {})):
            record = Record(Kind.EVALUATED, EVALUATOR, 0, 0, 0, value=float(evals["loss"][row]), detail=details[event])
            evaluations[tuple(evals["versions"].values[row].tolist())].append(ProgramStep(event, record))
    return dict(evaluations)


def compare_evaluations(
    findings: DifferenceLog, steps: Sequence[ProgramStep], evaluate: Callable[[], ValidationScores]
) -> None:
    """Evaluate the weights of some recorded evaluations again, and compare what they logged.

    Training never reads the result, so an evaluation need not repeat: it may have run on another device, or on the next
    batches of a script's iterator. One with another loss is passed over, and so is a value that changes from call to
    call, such as a duration.
    """
    scores = evaluate()
    for step in steps:
        recorded = get_entries(step.record.detail)
        if not same(step.record.value, scores.loss) or same(recorded, scores.logged):
            continue
        repeated = evaluate().logged
        varying = {entry["name"] for entry in scores.logged if entry not in repeated}
        steady = [[entry for entry in entries if entry["name"] not in varying] for entries in (recorded, scores.logged)]
        findings.logged(step, "evaluation", *steady)
