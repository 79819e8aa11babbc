"""Arguments of public functions that also go by the name with which they were released."""

from workbench.errors import ConfigError


def resolve_checkpoint(checkpoint: int | None, snapshot: int | None) -> int | None:
    """Return the number of the checkpoint that a caller gave under either name; refuse two different ones."""
    for number in (checkpoint, snapshot):
        if isinstance(number, str):
            raise ConfigError(f"checkpoint = {number!r} is a text; allowed: a checkpoint's number", key="checkpoint")
    if snapshot is None:
        return checkpoint
    if checkpoint not in (None, snapshot):
        raise ConfigError("checkpoint and snapshot are the same argument; give one", code="conflict", key="checkpoint")
    return snapshot
