"""Whether a custom model's initial values are a function of the seed. Each process and each replay makes them anew."""

from __future__ import annotations

import numpy as np

from workbench.algorithms.rng import sub_seed
from workbench.host.cores import free_memory
from workbench.models.custom import custom_values
from workbench.models.freezing import summarise_names
from workbench.training.memory import nbytes_of
from workbench.training.trial.subject import TrialFindings, TrialSubject, check_fits

COPIES = 2
"""Copies of the weights that the check holds: those of the user's function, and the tensors made from them."""
TOLERANCE = 1e-3
"""Largest difference that counts as rounding, as a share of the largest magnitude."""


def check_same_start(subject: TrialSubject, findings: TrialFindings, in_one_process: bool) -> None:
    """Make the initial values again, and compare them with the run's.

    Learners that take turns ``in_one_process`` share one start, so such a run trains rightly, and gets only a note.
    """
    config = subject.config
    if config.model.pretrained and not config.model.from_scratch:  # they are read from a file
        return
    check_fits(COPIES * nbytes_of(subject.tensors), free_memory())
    again = custom_values(config.model, sub_seed(config.seed, "weights"))
    names = [name for name in again if name in subject.tensors and _differ(subject.tensors[name], again[name])]
    if not names:
        return
    problem = f"the initial values of {summarise_names(names)} differ from call to call"
    advice = "draw them from the key or the rngs that the run passes, or seed their generator"
    if in_one_process:
        findings.notes.append(f"{problem}, so no replay or effect can repeat this run; {advice}")
    else:
        findings.problems.append(f"{problem}, so each process would begin elsewhere; {advice}")


def _differ(first: np.ndarray, second: np.ndarray) -> bool:
    if np.array_equal(first, second):
        return False
    first, second = (np.nan_to_num(np.asarray(tensor, np.float32), posinf=0, neginf=0) for tensor in (first, second))
    return bool(np.abs(first - second).max() > TOLERANCE * np.abs(first).max())
