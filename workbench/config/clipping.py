"""The default of ``inner.max_grad_norm``, which follows the inner optimiser until the user gives a value.

A configuration always holds the norm in force, so a stored run keeps it. Whether the user gave it is kept beside the
settings, because 1 may be the default of a built-in optimiser, or a choice that must outlast a change of the optimiser.
"""

from __future__ import annotations

import dataclasses
import functools
from typing import Any

from workbench.config.declaration import ConfigT

MAX_GRAD_NORM = "inner.clip"
BUILT_IN_OPTIMIZERS = ("adamw", "sgd", "muon")
BUILT_IN_MAX_GRAD_NORM = 1.0

_CLIPPED_OPTIMIZERS = (*BUILT_IN_OPTIMIZERS, "sign_sgd")
"""DeMo clips before its codec, and then steps by ``sign_sgd``. On its own, that ignores the norm of the grads."""


def default_max_grad_norm(optimizer: str) -> float:
    """Return the norm to which grads are clipped unasked, for a stored value of ``inner.optimizer``; 0 for none.

    >>> default_max_grad_norm("sgd"), default_max_grad_norm("sgd(momentum=0.9)")
    (1.0, 0.0)
    """
    return BUILT_IN_MAX_GRAD_NORM if optimizer in _CLIPPED_OPTIMIZERS else 0.0


class ClippingOrigin:
    """Base of `InnerConfig` that knows whether the user gave ``clip``; None for a copy, which spells out every field.

    It is a slot, because callers pass ``vars(inner)`` and ``asdict(inner)`` on as settings.
    """

    __slots__ = ("_is_clip_given",)
    _is_clip_given: bool | None
    optimizer: str
    clip: float

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_is_clip_given": self._is_clip_given}

    def __setstate__(self, state: dict[str, Any]) -> None:
        for name, value in {"_is_clip_given": None, **state}.items():
            object.__setattr__(self, name, value)


def noting_given_clip(cls: type[ConfigT]) -> type[ConfigT]:
    """Let ``InnerConfig(optimizer=...)`` mean what ``set`` means. Only the call shows whether ``clip`` was given."""
    init = cls.__init__
    names = [spec.name for spec in dataclasses.fields(cls)]  # type: ignore[arg-type]

    @functools.wraps(init)
    def init_with_origin(self: ConfigT, /, *args: Any, **values: Any) -> None:
        init(self, *args, **values)
        given = {*names[: len(args)], *values}
        is_copy = len(given) == len(names)
        object.__setattr__(self, "_is_clip_given", None if is_copy else "clip" in given)

    cls.__init__ = init_with_origin  # type: ignore[method-assign, assignment]
    return cls


def has_chosen_clipping(inner: ClippingOrigin) -> bool:
    """Return whether the user chose ``inner.max_grad_norm``; of a stored or copied one, only its value can tell."""
    return bool(inner._is_clip_given) or inner.clip != default_max_grad_norm(inner.optimizer)


def settle_clipping(inner: ClippingOrigin, is_chosen: bool) -> None:
    """Give settings that are being built the default norm of their optimiser, unless the user chose theirs."""
    object.__setattr__(inner, "_is_clip_given", is_chosen)
    if not is_chosen:
        object.__setattr__(inner, "clip", default_max_grad_norm(inner.optimizer))


def lacks_clip(inner: ClippingOrigin) -> bool:
    """Return whether settings were constructed without ``clip``, so that it stands for their optimiser's default."""
    return inner._is_clip_given is False


def complete_clipping(inner: ClippingOrigin) -> None:
    """Give settings that were constructed without ``clip`` the default norm of their optimiser."""
    if lacks_clip(inner):
        settle_clipping(inner, is_chosen=False)
