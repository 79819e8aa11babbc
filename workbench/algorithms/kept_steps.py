"""Whether a custom fold keeps a learner's unmerged steps, which then count toward its next contribution.

A learner counts before it computes a fold, so the answer comes from trial calls on made-up params. They are a rule of
the protocol: other trials need another revision (`workbench.protocol.rules`).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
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
    """The steps that a fold keeps."""

    since_sent: bool  # those after the learner's contribution, if the update holds one
    since_base: bool  # those after its last fold, if the update holds none
    trial_error: str | None = None


_tried: dict[str, tuple[Callable[..., Any], KeptSteps]] = {}
"""By the value of ``fold``, with the function's instance. Each run has another, which may read other inputs."""


def find_kept_steps(value: str) -> KeptSteps:
    """Return what the custom fold in a setting declares to keep, or else keeps in a trial.

    It raises `ConfigError` if the fold cannot be loaded, and `RuleFailed` if it takes too long.
    """
    part = read_part(value)
    if KEEPS_STEPS in part.options:
        is_kept = bool(part.options[KEEPS_STEPS])
        return KeptSteps(since_sent=is_kept, since_base=is_kept)
    instance = function_of(FOLDER, part)
    if value not in _tried or _tried[value][0] is not instance:
        _tried[value] = (instance, _try_fold(part))
    return _tried[value][1]


def _try_fold(part: PartSpec) -> KeptSteps:
    is_kept = {True: False, False: False}  # by whether the update holds a contribution
    errors = []
    with LogCollector(), run_part(FOLDER, part), np.errstate(all="ignore"):
        fold = new_instance(part.name, part.digest)  # a trial must change no variable of the run's instance
        for has_sent in is_kept:
            try:
                is_kept[has_sent] = _measure_kept_share(fold, part, has_sent) > KEPT_SHARE_MIN
            except (Exception, SystemExit) as error:
                errors.append(line_about(error))
    # A fold that fails in one case alone does so in the run too, where the learner then overwrites its steps.
    trial_error = errors[0] if len(errors) == len(is_kept) else None
    return KeptSteps(since_sent=is_kept[True], since_base=is_kept[False], trial_error=trial_error)


def _measure_kept_share(fold: Callable[..., Any], part: PartSpec, has_sent: bool) -> float:
    """Return the share of a learner's progress that a fold adds: 1 for ``delay_corrected``, and 0 for any blend.

    The same params are folded as the end of a shorter and of a longer way.
    """
    waves = np.sin(np.outer([1, 2, 3, 5], np.arange(TRIAL_SIZE))).astype(np.float32)
    local = 0.1 * waves[0]
    progress, merged_progress, disagreement = 1e-3 * waves[1:]
    common = replace(trial_context(TRIAL_SIZE), step=1000, version=100, elapsed=0.5, time_s=100.0)

    def fold_from(start: np.ndarray) -> np.ndarray:
        if has_sent:
            ctx = FoldContext(**vars(common), base=start - merged_progress, sent=start, delay=1)
        else:
            ctx = FoldContext(**vars(common), base=start, sent=None)
        state = None
        for _ in range(2):  # the first call may only set up a state
            inputs = (local.copy(), local + disagreement)
            folded, state = call(fold, ARGUMENTS[FOLDER], inputs, ctx, state, part.options)
        return convert_to_vector(FOLDER, part, folded, TRIAL_SIZE).astype(np.float64)

    added = fold_from(local - 2 * progress) - fold_from(local - progress)
    return round(float(added @ progress / (progress @ progress)), 3)  # so that no machine's last bits decide
