"""Whether a custom fold keeps a learner's unmerged steps, which then count toward its next contribution.

A learner counts before it computes a fold, so the answer comes from trial calls on made-up params. They are a rule of
the protocol: other trials need another revision (`workbench.protocol.rules`).
"""

from collections.abc import Callable
from copy import replace
from typing import Any, NamedTuple

import numpy as np

from workbench.algorithms.context import trial_context
from workbench.algorithms.custom_folds import FOLDER, FoldContext
from workbench.algorithms.custom_parts import convert_to_vector, run_part
from workbench.algorithms.logged.collector import LogCollector
from workbench.config.calling import ARGUMENTS, call
from workbench.config.custom_code.loading import new_instance
from workbench.config.fold_counts import KEEPS_STEPS
from workbench.config.registry import PartSpec, function_of, line_about, read_part

TRIAL_SIZE = 4096
KEPT_SHARE_MIN = 0.5
"""Steps count if a fold keeps more than this share of their change to the params."""


class KeptSteps(NamedTuple):
    """The local steps whose change to the params survives a fold."""

    since_sent: bool  # those after the learner's contribution, if the update holds one
    since_base: bool  # those after its last fold, if the update holds none
    trial_error: str | None = None  # the first error, if the fold failed in both trials


class _FoldTrial(NamedTuple):
    fold: Callable[..., Any]  # each run has another instance of the function, which may read other inputs
    kept_steps: KeptSteps


_trials: dict[str, _FoldTrial] = {}
"""The latest trial for each value of the setting ``fold``."""


def find_kept_steps(value: str) -> KeptSteps:
    """Return which local steps a custom fold keeps: as it declares, or else as a trial shows.

    ``value`` is that of the setting ``fold``. It raises `ConfigError` if the fold cannot be loaded, and `RuleFailed` if
    it takes too long.
    """
    part = read_part(value)
    if KEEPS_STEPS in part.options:
        keeps_steps = bool(part.options[KEEPS_STEPS])
        return KeptSteps(since_sent=keeps_steps, since_base=keeps_steps)

    fold = function_of(FOLDER, part)
    trial = _trials.get(value)
    if trial is None or trial.fold is not fold:
        trial = _FoldTrial(fold=fold, kept_steps=_try_fold(part))
        _trials[value] = trial
    return trial.kept_steps


def _try_fold(part: PartSpec) -> KeptSteps:
    """Call a custom fold on made-up params, with and without a merged contribution, and return the steps it keeps."""
    errors: list[str] = []

    def keeps_steps(fold: Callable[..., Any], *, has_sent: bool) -> bool:
        try:
            return _measure_kept_share(fold, part, has_sent) > KEPT_SHARE_MIN
        except (Exception, SystemExit) as error:
            errors.append(line_about(error))
            return False

    with LogCollector(), run_part(FOLDER, part), np.errstate(all="ignore"):
        fold = new_instance(part.name, part.digest)  # a trial must change no variable of the run's instance
        since_sent = keeps_steps(fold, has_sent=True)
        since_base = keeps_steps(fold, has_sent=False)

    if len(errors) == 2:
        return KeptSteps(since_sent=False, since_base=False, trial_error=errors[0])
    # A fold that fails in one case alone does so in the run too, where the learner then overwrites its steps.
    return KeptSteps(since_sent=since_sent, since_base=since_base)


def _measure_kept_share(fold: Callable[..., Any], part: PartSpec, has_sent: bool) -> float:
    """Return the share of a learner's progress that a fold adds: 1 for ``delay_corrected``, and 0 for any blend.

    The same params and update are folded twice, as if the learner had come a longer and a shorter way. The difference
    between the results is projected onto the extra progress. The way starts at the learner's contribution if
    ``has_sent``, and otherwise at its base.
    """
    frequencies = [1, 2, 3, 5]
    phases = np.outer(frequencies, np.arange(TRIAL_SIZE))
    waves = np.sin(phases).astype(np.float32)  # four nearly orthogonal vectors
    local = 0.1 * waves[0]
    progress, merged_progress, disagreement = 1e-3 * waves[1:]
    mid_run_context = replace(trial_context(TRIAL_SIZE), step=1000, version=100, elapsed=0.5, time_s=100.0)

    def fold_from(start: np.ndarray) -> np.ndarray:
        if has_sent:
            ctx = FoldContext(**vars(mid_run_context), base=start - merged_progress, sent=start, delay=1)
        else:
            ctx = FoldContext(**vars(mid_run_context), base=start, sent=None)

        state = None
        for _ in range(2):  # the first call may only set up a state
            update = local + disagreement
            folded, state = call(fold, ARGUMENTS[FOLDER], (local.copy(), update), ctx, state, part.options)
        return convert_to_vector(FOLDER, part, folded, TRIAL_SIZE).astype(np.float64)

    after_longer_way = fold_from(local - 2 * progress)
    after_shorter_way = fold_from(local - progress)
    kept_progress = after_longer_way - after_shorter_way
    kept_share = float(kept_progress @ progress / (progress @ progress))
    return round(kept_share, 3)  # so that no machine's last bits decide
