"""The keys under which files hold some settings, such as ``period`` for ``sync_interval``.

Run ids and cache keys are digests of these spellings, so they never change. Only a reader or writer of a stored format
translates; everywhere else a setting has its documented key.
"""

import dataclasses
import functools
from collections.abc import Callable, Mapping
from typing import Any

from workbench.errors import ConfigError

STORED_KEYS: Mapping[str, str] = {
    "sync_interval": "period",
    "outer_learning_rate": "outer_rate",
    "checkpoint_every": "snapshot_every",
    "checkpoint_every_s": "snapshot_every_s",
    "checkpoints_kept": "snapshots_kept",
    "model.seq_len": "model.context",
    "model.moe_top_k": "model.chosen",
    "model.aux_loss_weight": "model.balance",
    "model.custom": "model.own",
    "data.image_size": "data.pixels",
    "data.custom": "data.own",
    "inner.learning_rate": "inner.rate",
    "inner.min_lr_ratio": "inner.final_fraction",
    "inner.lr_schedule": "inner.schedule",
    "inner.warmup_steps": "inner.warmup",
    "inner.decay_steps": "inner.horizon",
    "inner.weight_decay": "inner.decay",
    "inner.max_grad_norm": "inner.clip",
    "inner.batch_size": "inner.batch",
    "inner.gradient_accumulation_steps": "inner.accumulation",
    "virtual.packet_loss": "virtual.loss",
}
_DOCUMENTED_KEYS = {stored: key for key, stored in STORED_KEYS.items()}
_STORED_NAMES = "_stored_names"
"""Attribute of a class of settings: the stored name of each field that has one."""


def stored_key(key: str) -> str:
    """Return the key under which a setting, or an option of its part, is stored.

    >>> [stored_key(key) for key in ("sync_interval", "model.custom.width", "quorum")]
    ['period', 'model.own.width', 'quorum']
    """
    return _translate(key, STORED_KEYS)


def documented_key(key: str) -> str:
    """Return the setting, or the option of a part, that a stored key stands for. Any other text stays as it is."""
    return _translate(key, _DOCUMENTED_KEYS)


def _translate(key: str, table: Mapping[str, str]) -> str:
    slot, _, option = key.rpartition(".")
    if slot in table:
        return f"{table[slot]}.{option}"
    return table.get(key, key)


def with_stored_keys[T](values: Mapping[str, T]) -> dict[str, T]:
    return {stored_key(key): value for key, value in values.items()}


def with_documented_keys[T](values: Mapping[str, T]) -> dict[str, T]:
    return {documented_key(key): value for key, value in values.items()}


def with_stored_names[T](cls: type, values: Mapping[str, T]) -> dict[str, T]:
    """Return the fields of any dataclass by name; those of a class of settings by their stored names."""
    stored_names = vars(cls).get(_STORED_NAMES, {})
    return {stored_names.get(name, name): value for name, value in values.items()}


class _OtherName:
    """Attribute for a field that an instance holds under its other name."""

    def __init__(self, other_name: str, default: Any) -> None:
        self._other_name = other_name
        self._default = default

    def __get__(self, instance: object, owner: type) -> Any:
        if instance is None:
            return self._default
        return vars(instance).get(self._other_name, self._default)


def accept_stored_names[ConfigT](group: str = "") -> Callable[[type[ConfigT]], type[ConfigT]]:
    """Let the dataclass of a group of settings, or of the whole run, take its stored keys as arguments and attributes.

    Pickles and stored custom parts hold instances whose fields have these names, and such a part reads them by these.
    """
    field_names = {}
    for key, stored in STORED_KEYS.items():
        key_group, _, name = key.rpartition(".")
        if key_group == group:
            field_names[stored.rpartition(".")[2]] = name

    def decorate(cls: type[ConfigT]) -> type[ConfigT]:
        for stored_name, name in field_names.items():
            default = getattr(cls, name)
            setattr(cls, name, _OtherName(stored_name, default))
            setattr(cls, stored_name, _OtherName(name, default))
        setattr(cls, _STORED_NAMES, {name: stored_name for stored_name, name in field_names.items()})
        init = cls.__init__
        all_names = {field.name for field in dataclasses.fields(cls)}  # type: ignore[arg-type]

        @functools.wraps(init)
        def init_with_stored_names(self: ConfigT, /, *args: Any, **values: Any) -> None:
            for stored_name in field_names.keys() & values.keys():
                name = field_names[stored_name]
                is_replace = all_names <= values.keys()  # `copy.replace` passes every field, and then the new value
                if name in values and not is_replace:
                    line = f"{stored_name} and {name} are the same setting; give one"
                    raise ConfigError(line, code="conflict", key=name)
                values[name] = values.pop(stored_name)
            init(self, *args, **values)

        cls.__init__ = init_with_stored_names  # type: ignore[method-assign, assignment]
        return cls

    return decorate
