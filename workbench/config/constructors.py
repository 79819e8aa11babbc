"""The record of the keys that the user gave, as the constructor of a configuration class begins it.

`workbench.config.given_keys` reads the record, and `workbench.config.changes` continues it.
"""

import dataclasses
import functools
from collections.abc import Callable
from typing import Any

from workbench.config.stored_keys import documented_key, stored_key, with_stored_names


class GivenKeysRecord:
    """Base of a configuration class that knows which of its keys the user gave.

    The record is a slot, because callers pass ``vars(config)`` and ``asdict(config)`` on as settings.
    It is None if a call or a file spelled out every key. Then only the values can tell.
    """

    __slots__ = ("_given_keys",)
    _given_keys: frozenset[str] | None
    _KEY_PREFIX = ""

    def __getstate__(self) -> dict[str, Any]:
        """Return the state under stored keys, since the digest of a custom part may cover it."""
        keys = self._rename_keys(self._given_keys, stored_key)
        return {**with_stored_names(type(self), vars(self)), "_given_keys": keys}

    def __setstate__(self, state: dict[str, Any]) -> None:
        keys = self._rename_keys(state.pop("_given_keys", None), documented_key)
        if state.pop("_is_clip_given", None):  # in the pickles of earlier releases
            keys = frozenset({"max_grad_norm"})
        record_given_keys(self, keys)
        vars(self).update({self._rename_key(name, documented_key): value for name, value in state.items()})

    def _rename_key(self, name: str, rename: Callable[[str], str]) -> str:
        return rename(self._KEY_PREFIX + name).removeprefix(self._KEY_PREFIX)

    def _rename_keys(self, names: frozenset[str] | None, rename: Callable[[str], str]) -> frozenset[str] | None:
        if names is None:
            return None
        return frozenset(self._rename_key(name, rename) for name in names)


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
