"""Loading of the parts that settings name, so that their errors show before a run or a live change begins."""

from collections.abc import Callable, Mapping
from typing import Any

import numpy as np

from workbench.algorithms import custom_folds
from workbench.algorithms.codecs import load_codec
from workbench.algorithms.custom_parts import (
    CORRECTIONS,
    FOLDER,
    OUTER,
    WEIGHT,
    RuleFailed,
    apply_outer,
    apply_rule,
    weight_rule,
)
from workbench.algorithms.dry_run import try_coordination
from workbench.algorithms.fragments import Fragmentation, TensorSpec
from workbench.algorithms.merging import MergeRow, MergeSettings
from workbench.algorithms.outer import OUTER_OPTIMIZERS
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.config.registry import PartSpec, complete, function_of, read_part, takes_context
from workbench.errors import ConfigError

_ZEROS = np.zeros((3, 2), np.float32)
"""Input of the trial calls (learner, size)."""


def load_parts(settings: Mapping[str, Any]) -> None:
    """Load the parts that ``settings`` name, and raise `ConfigError` if one is unusable. Other settings are ignored.

    A built-in part with options is called on a few zeros, to check the options. One without options is not called,
    because the run would wait until its kernels are loaded.
    """
    for key in _TRIALS.keys() & settings.keys():
        folder, try_part = _TRIALS[key]
        part = read_part(complete(folder, key, settings[key]))
        is_custom = bool(part.digest)
        try:
            if is_custom:
                function_of(folder, part)  # executes its source
            elif part.options:
                try_part(part)
        except RuleFailed as error:
            raise ConfigError(str(error), key=key) from error

    for key in ("codec", "update_codec"):
        if key in settings:
            load_codec(settings[key], key)
    try_coordination(settings)


def _try_merge(settings: MergeSettings) -> None:
    """Merge one contribution to a fragment of two zeros. A part that refuses its options raises `RuleFailed`."""
    tensor = TensorSpec("a", shape=(2,), dtype="float32", kind="vector")
    one_fragment = Fragmentation((tensor,), (0,), fragments=1)
    row = MergeRow(learner=0, values=_ZEROS[1], weight=1.0, base_version=0)
    arithmetic = SyncerArithmetic(one_fragment, initial=[_ZEROS[0]])
    arithmetic.merge(0, new_version=1, rows=[row], settings=settings)


def _try_merge_rule(part: PartSpec) -> None:
    """Call a merge rule on zeros, to check its options."""
    rule = function_of(FOLDER, part)
    if takes_context(rule):  # only a whole merge provides one
        _try_merge(MergeSettings(merge=str(part)))
    else:
        equal_shares = np.full(3, 1 / 3, np.float32)
        apply_rule(part, _ZEROS, equal_shares, memory=b"")


def _try_outer_optimizer(part: PartSpec) -> None:
    """Make an outer step on zeros to check an optimiser's options, unless it is one of the compiled ones."""
    if part.name not in OUTER_OPTIMIZERS:
        apply_outer(part, theta=_ZEROS[0], delta=_ZEROS[1], memory=b"")


def _try_correction(part: PartSpec) -> None:
    """Merge zeros with a correction, to check its options."""
    _try_merge(MergeSettings(merge="mean", correct=str(part)))


def _try_weight_rule(part: PartSpec) -> None:
    """Weigh a contribution of one step, one token and age 0, to check the rule's options."""
    weigh = weight_rule(str(part))
    weigh(1, 1, 0)


_TRIALS: dict[str, tuple[str, Callable[[PartSpec], None]]] = {
    "merge": (FOLDER, _try_merge_rule),
    "outer": (OUTER, _try_outer_optimizer),
    "correct": (CORRECTIONS, _try_correction),
    "weights": (WEIGHT, _try_weight_rule),
    "fold": (custom_folds.FOLDER, lambda part: None),  # no built-in fold has options
}
"""For each setting, the folder of its parts and the function that tries one."""
