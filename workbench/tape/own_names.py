"""The names under which the workbench's subclasses of xarray's types are shown and pickled."""

import re
from typing import Any

_XARRAY_NAME = re.compile(r"(^<|xr-obj-type'>)xarray\.\w+")
"""The type at the start of xarray's text, or in the header of its HTML."""


class _ModuleName(str):
    """The module of a class, which reads ``xarray`` on an instance: hvPlot refuses any other ``data.__module__``."""

    __slots__ = ()

    def __get__(self, instance: object, owner: type | None = None) -> str:
        return str(self) if instance is None else "xarray"

    def __reduce__(self) -> tuple[Any, ...]:
        return str, (str(self),)  # pickle finds a class only by a plain string


class OwnName:
    """First base of a subclass of a Dataset, DataArray or DataTree; xarray would print it as ``xarray.SUBCLASS``."""

    __slots__ = ()

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        cls.__module__ = _ModuleName(cls.__module__)

    def __getstate__(self) -> tuple[Any, ...]:
        """Leave out the accessors that xarray has cached: neither ``wb`` nor ``hvplot`` can be pickled."""
        state: Any = super().__getstate__()
        return tuple(part and {name: value for name, value in part.items() if name != "_cache"} for part in state)

    def __repr__(self) -> str:
        return _rename(super().__repr__(), type(self))

    def __str__(self) -> str:
        return repr(self)

    def _repr_html_(self) -> str:
        return _rename(super()._repr_html_(), type(self))  # type: ignore[misc]


def _rename(text: str, subclass: type) -> str:
    return _XARRAY_NAME.sub(rf"\g<1>{subclass.__module__}.{subclass.__name__}", text, count=1)
