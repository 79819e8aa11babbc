"""The setting ``data.shared``, which says who reads the same data on purpose."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from workbench.config.schema import RunConfig

SHARED_KEY = "data.shared"
NONE = "none"
LEARNERS = "learners"
VALIDATION_SET = "validation"
ALL = "all"


def shares(config: RunConfig, readers: str) -> bool:
    """Return whether `LEARNERS` may have the same batches, or the `VALIDATION_SET` training data."""
    return config.data.shared in (readers, ALL)


def advise_sharing(config: RunConfig, *readers: str) -> str:
    """Return the clause of a refusal with the value that allows these readers, and those that are allowed already."""
    needed = {config.data.shared, *readers} - {NONE}
    value = needed.pop() if len(needed) == 1 else ALL
    return f"if that is meant, set {SHARED_KEY}={value}"
