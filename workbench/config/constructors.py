"""The record of the keys that the user gave, as the constructor of a configuration class begins it.

`workbench.config.given_keys` reads the record, and `workbench.config.changes` continues it.
"""

import dataclasses
import functools
from typing import Any

from workbench.config.stored_keys import documented_key


class GivenKeysRecord:
    """Base of a configuration class that knows which of its keys the user gave.

    The record is a slot, because callers pass ``vars(config)`` and ``asdict(config)`` on as settings.
    It is None if a call or a file spelled out every key. Then only the values can tell.
    """

    __slots__ = ("_given_keys",)
    _given_keys: frozenset[str] | None
    _KEY_PREFIX = ""

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_given_keys": self._given_keys}

    def __setstate__(self, state: dict[str, Any]) -> None:
        keys = state.pop("_given_keys", None)
        if state.pop("_is_clip_given", None):  # in the pickles of earlier releases, which also have the stored keys
            keys = {"max_grad_norm"}
        if keys is not None:
            keys = frozenset(documented_key(self._KEY_PREFIX + key).removeprefix(self._KEY_PREFIX) for key in keys)
        record_given_keys(self, keys)
        vars(self).update(state)


def record_given_keys(config: GivenKeysRecord, keys: frozenset[str] | None) -> None:
    """Write the record of a configuration that is being built."""
    object.__setattr__(config, "_given_keys", keys)


def recording_arguments[ConfigT](cls: type[ConfigT]) -> type[ConfigT]:
    """Let the constructor of a dataclass record its arguments, since only the call shows which of them were given."""
    init = cls.__init__
    names = [spec.name for spec in dataclasses.fields(cls)]  # type: ignore[arg-type]

    @functools.wraps(init)
    def init_with_record(self: Any, /, *args: Any, **values: Any) -> None:
        arguments = frozenset({*names[: len(args)], *values})
        record_given_keys(self, None if arguments.issuperset(names) else arguments)
        init(self, *args, **values)

    cls.__init__ = init_with_record  # type: ignore[method-assign, assignment]
    return cls
