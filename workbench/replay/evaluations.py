"""The check of the values that a run's evaluations logged.

An evaluation is in no program, since training never reads its result. A replay repeats only those that logged values.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence

import numpy as np
import xarray as xr

from workbench.algorithms.logged.entries import get_entries, read_values
from workbench.protocol.records import EVALUATOR, Kind, Record, same
from workbench.replay.differences import DifferenceLog
from workbench.replay.program import ProgramStep
from workbench.tape.slices.tape import sliced
from workbench.training.trainer import ValidationScores

type EvaluationsByVersions = dict[tuple[int, ...], list[ProgramStep]]
"""Recorded evaluations, by the version of each fragment in the weights that they evaluated."""


def read_logged_evaluations(tape: xr.DataTree) -> EvaluationsByVersions:
    """Return the evaluations that logged values. Their records have only the loss and the ``detail``."""
    evals = tape["evals"].variables
    events = evals["event"].values
    details = sliced(tape).details.read(np.sort(events))
    evaluations = defaultdict(list)
    for row, event in enumerate(events.tolist()):
        if read_values(details.get(event, {})):
            record = Record(
                kind=Kind.EVALUATED,
                process=EVALUATOR,
                incarnation=0,
                seq=0,
                time_ns=0,
                value=float(evals["loss"][row]),
                detail=details[event],
            )
            versions = tuple(evals["versions"].values[row].tolist())
            evaluations[versions].append(ProgramStep(event, record))
    return dict(evaluations)


def compare_evaluations(
    findings: DifferenceLog, steps: Sequence[ProgramStep], evaluate: Callable[[], ValidationScores]
) -> None:
    """Evaluate some weights again, and compare the logged values with those of their recorded evaluations.

    An evaluation need not be reproducible: it may have run on another device, or on the next batches of a script's
    iterator. So one with another loss is not compared. Neither is a value that changes from call to call, such as a
    duration.

    Parameters
    ----------
    findings : DifferenceLog
        Receives the differences.
    steps : sequence of ProgramStep
        The recorded evaluations, all of the same weights.
    evaluate : callable
        Evaluates those weights. It is called again if a logged value differs, to see whether that value is stable.
    """
    scores = evaluate()
    for step in steps:
        recorded = get_entries(step.record.detail)
        if not same(step.record.value, scores.loss) or same(recorded, scores.logged):
            continue
        repeated = evaluate().logged
        unstable_names = {entry["name"] for entry in scores.logged if entry not in repeated}
        findings.compare_logged(
            step,
            "evaluation",
            recorded=[entry for entry in recorded if entry["name"] not in unstable_names],
            computed=[entry for entry in scores.logged if entry["name"] not in unstable_names],
        )
