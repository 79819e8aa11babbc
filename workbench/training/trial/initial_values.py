"""Whether a custom model's initial values are a function of the seed. Each process and each replay makes them anew."""

import numpy as np

from workbench.algorithms.rng import sub_seed
from workbench.host.cores import free_memory
from workbench.models.custom import custom_values
from workbench.models.freezing import summarise_names
from workbench.training.preflight.memory import nbytes_of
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
    names = _find_other_values(subject, config.seed)
    if not names:
        if subject.model.draws_when_built and not _find_other_values(subject, config.seed + 1):
            findings.notes.append(
                "it draws from a global generator outside init, so all seeds begin with the same weights; for other "
                "ones, draw them in init, or from the key or the rngs that the run passes"
            )
        return
    problem = f"the initial values of {summarise_names(names)} differ from call to call"
    advice = "draw them from the key or the rngs that the run passes, or seed their generator"
    if in_one_process:
        findings.notes.append(f"{problem}, so no replay or effect can repeat this run; {advice}")
    else:
        findings.problems.append(f"{problem}, so each process would begin elsewhere; {advice}")


def _find_other_values(subject: TrialSubject, seed: int) -> list[str]:
    """Return the names of the tensors whose initial values under a run's seed differ from the subject's."""
    values = custom_values(subject.config.model, sub_seed(seed, "weights"))
    return [name for name in values if name in subject.tensors and _differ(subject.tensors[name], values[name])]


def _differ(first: np.ndarray, second: np.ndarray) -> bool:
    if np.array_equal(first, second):
        return False
    first, second = (np.nan_to_num(np.asarray(tensor, np.float32), posinf=0, neginf=0) for tensor in (first, second))
    return bool(np.abs(first - second).max() > TOLERANCE * np.abs(first).max())
