"""Variables that a function has from the factory that made it, such as a ``nonlocal`` counter.

One instance of the function cannot keep them: virtual learners would share it, and a restart would lose it. So the
factory is called anew, and the variables that have changed are kept beside the function's state.

If one of a trigger's two functions changes a variable of their factory, such as a ``nonlocal`` counter, that becomes
part of this function's state. So each fragment has its own, and the other function does not see it. A codec's factory
has no such rule, and is refused if ``encode`` changes its variables in the trial call.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from types import CellType, FunctionType
from typing import Any

from workbench.algorithms.packed_states import pack, unpack


class FactoryVariables:
    """Variables of a newly made function, and of the inner functions that it calls, as far as a state can hold them."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._cells = dict(_cells_of(function, set()))
        self._initial = dict(self._packed())

    def restore(self, memory: bytes) -> None:
        """Set the variables in an earlier result of `changed`."""
        values: Mapping[str, Any] = unpack(memory) if memory else {}
        for name in values.keys() & self._cells.keys():
            self._cells[name].cell_contents = values[name]

    def changed(self) -> bytes:
        """Return the variables that differ from what the factory gave them, packed; empty if none does."""
        names = [name for name, value in self._packed() if value != self._initial.get(name)]
        return pack({name: self._cells[name].cell_contents for name in names}) if names else b""

    def _packed(self) -> Iterator[tuple[str, bytes]]:
        for name, cell in self._cells.items():
            with suppress(TypeError, ValueError, OverflowError, RecursionError):  # no state can hold it, or it is unset
                yield name, pack(cell.cell_contents)


def _cells_of(function: Any, seen: set[int], prefix: str = "") -> Iterator[tuple[str, CellType]]:
    if not isinstance(function, FunctionType):
        return
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        if id(cell) not in seen:
            seen.add(id(cell))
            yield prefix + name, cell
            with suppress(ValueError):  # it is unset
                yield from _cells_of(cell.cell_contents, seen, f"{prefix}{name}.")
