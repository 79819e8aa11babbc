"""Arms: named configurations of a sweep, which may differ in any settings and conditions at once."""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from workbench.config import RunConfig
from workbench.config.aliases import with_known_keys
from workbench.config.capabilities import steps_in_process
from workbench.config.keys import SETTINGS, convert, expand_grace, options_of, slot_of
from workbench.config.placeholders import BATCH_ADVICE, BATCH_SCALE, takes_batch
from workbench.config.typed_numbers import unquoted_numbers
from workbench.config.typed_settings import TYPED, read_settings, without_trust
from workbench.errors import ConfigError
from workbench.sweeps.conditions import CONDITIONS
from workbench.utils.files import dotted

PAPER = "paper"
"""Key of a published figure, which is shown beside the measured ones; also the coordinate that holds it."""
ALL_LEARNERS = "learners"
"""Value of an arm's ``quorum`` that stands for its number of learners."""
BATCH_KEYS = ("inner.batch_size", "inner.batch_sizes", "inner.gradient_accumulation_steps", "global_batch", BATCH_SCALE)

type ArmsSpec = Mapping[str, Mapping[str, Any]] | Sequence[str] | None


class SweepArm(NamedTuple):
    """Settings by dotted key, conditions by key, and the published figure of an arm."""

    settings: Mapping[str, Any] = {}
    conditions: Mapping[str, Any] = {}
    paper: str = ""


def split_conditions(values: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the settings among some values, and the conditions."""
    settings = {key: value for key, value in values.items() if key not in CONDITIONS}
    return settings, {key: unquoted_numbers(value) for key, value in values.items() if key in CONDITIONS}


def arms_of(tables: Any) -> dict[str, SweepArm]:
    """Return arms from their tables by name. Raises ConfigError: these are no such tables."""
    is_named = isinstance(tables, Mapping) and all(isinstance(name, str) and name for name in tables)
    if not is_named or not all(isinstance(table, Mapping) for table in tables.values()):
        raise ConfigError(
            f'arms = {tables!r:.60} is not possible; allowed: settings by name, as in {{"A": {{"merge": "mean"}}}}',
            key="arms",
        )
    return {name: read_arm(table) for name, table in tables.items()}


def read_arm(table: Mapping[str, Any]) -> SweepArm:
    """Return the settings, conditions and published figure in the table of an arm or of a point."""
    settings, conditions = split_conditions(table)
    paper = str(settings.pop(PAPER, ""))
    by_key = expand_grace(with_known_keys(dotted(settings), TYPED))
    return SweepArm(without_trust(by_key), conditions, paper)


def chosen_arms(defined: Mapping[str, SweepArm], asked: ArmsSpec) -> dict[str, SweepArm]:
    """Return the arms that ``asked`` defines, or those of a file that it names; for None all of the file's."""
    if asked is None:
        return dict(defined)
    if isinstance(asked, Mapping) or not isinstance(asked, Sequence):
        return arms_of(asked)
    names = [asked] if isinstance(asked, str) else asked
    if unknown := [name for name in names if not isinstance(name, str) or name not in defined]:
        allowed = ", ".join(map(repr, defined)) or "none, since the sweep has no arms"
        raise ConfigError(f"there is no arm {unknown[0]!r:.60}; allowed: {allowed}", code="unknown_word", key="arms")
    return {name: defined[name] for name in names}


def options_of_arms_parts(fixed: Mapping[str, Any], arms: Mapping[str, SweepArm]) -> dict[str, Any]:
    """Return the options among a sweep's settings, such as ``codec.feedback``, of parts that each arm chooses."""
    options = {}
    for key, value in fixed.items():
        slot = "" if key in SETTINGS else slot_of(key)
        if slot and all(arm.settings.get(slot) for arm in arms.values()):
            parts = (read_settings({slot: arm.settings[slot]})[slot] for arm in arms.values())
            if any(key in options_of(slot, part) for part in parts):
                options[key] = value
    return options


def arm_changes(changes: Mapping[str, Any], base: RunConfig, keep_global_batch: bool) -> dict[str, Any]:
    """Return the changes of one combination with what follows from its number of learners."""
    changes = dict(changes)
    learners = unquoted_numbers(changes.get("learners", base.learners))
    if changes.get("quorum") == ALL_LEARNERS:
        changes["quorum"] = learners
    has_own_batch = base.global_batch or any(key in changes for key in BATCH_KEYS)
    if keep_global_batch and learners != base.learners and not has_own_batch:
        changes |= _batch_shares(base, learners) if steps_in_process(base) else _script_share(base, learners)
    return changes


def _script_share(base: RunConfig, learners: Any) -> dict[str, float]:
    """Share out the global batch of a script among other learners."""
    if not takes_batch(base.script):
        raise ConfigError(
            f"this arm needs another batch size to keep the global batch of {base.learners} learners, and a training "
            f"script chooses its own; {BATCH_ADVICE}",
            code="conflict",
            key="keep_global_batch",
        )
    return {BATCH_SCALE: base.script.batch_scale * base.learners / convert("learners", learners)}


def _batch_shares(base: RunConfig, learners: Any) -> dict[str, int]:
    """Share out the global batch among other learners, in micro-batches that need no more memory than before."""
    if base.inner.batch_sizes:
        line = "keep_global_batch cannot share out unequal batches; give each arm its own inner.batch_sizes"
        raise ConfigError(line, code="conflict", key="keep_global_batch")
    global_batch = base.learners * base.inner.batch_size * base.inner.gradient_accumulation_steps
    if type(learners) is not int or learners < 1 or global_batch % learners:
        raise ConfigError(
            f"{learners} learners cannot share a global batch of {global_batch} sequences equally",
            code="conflict",
            key="learners",
        )
    sequences = global_batch // learners
    micro_batch = next(size for size in range(min(sequences, base.inner.batch_size), 0, -1) if not sequences % size)
    return {"inner.batch_size": micro_batch, "inner.gradient_accumulation_steps": sequences // micro_batch}
