"""All tables of a tape in slices, shared by everyone who reads that tape."""

from collections.abc import Mapping, Sequence
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any

import numpy as np

from workbench.protocol.details import Detail
from workbench.protocol.records import Kind
from workbench.tape.slices.columns import SlicedTable
from workbench.tape.slices.details import SlicedDetails
from workbench.tape.slices.events import SlicedEvents
from workbench.tape.slices.extents import EXTENTS, Extent
from workbench.tape.slices.stored_extents import ATTRIBUTE, decode_extent, encode_extents

if TYPE_CHECKING:
    import xarray as xr

TABLES = ("events", "steps", "folds", "contributions", "merges", "details")


class SlicedTape:
    """Tables by name.

    Parameters
    ----------
    sources : mapping
        Columns by table and name, as `SlicedColumn` takes them.
    words : sequence of str, optional
        Vocabulary of the tape; None if ``reason`` holds texts already.
    stored_extents : mapping, optional
        The root attribute with the extents.
    """

    def __init__(
        self, sources: Mapping[str, Mapping[Any, Any]], words: Sequence[str] | None = None, stored_extents: Any = None
    ) -> None:
        self._sources = sources
        self._words = words
        self._stored = partial(decode_extent, stored_extents)
        self._tables: dict[str, SlicedTable] = {}
        self._extents: dict[str, Extent] = {}
        self._details_by_kind: dict[Kind, dict[int, Detail]] = {}

    @cached_property
    def events(self) -> SlicedEvents:
        return SlicedEvents(self._sources["events"], self._words, self._stored)

    def __getitem__(self, name: str) -> SlicedTable:
        if name == "events":
            return self.events
        if name not in self._tables:
            self._tables[name] = SlicedTable(self._sources[name], "event", self._words)
        return self._tables[name]

    def extent(self, name: str) -> Extent:
        """Return one of `EXTENTS`."""
        spec = EXTENTS[name]
        if spec.table == "events":
            return self.events.extents[name]
        if name not in self._extents:
            table = self[spec.table]
            self._extents[name] = Extent(table, spec, self._stored(name, table))
        return self._extents[name]

    def extents_attribute(self) -> dict[str, Any]:
        """Return all extents as a closed tape stores them."""
        return encode_extents({name: (self[spec.table], self.extent(name)) for name, spec in EXTENTS.items()})

    @cached_property
    def details(self) -> SlicedDetails:
        return SlicedDetails(self["details"], self.extent("details"))

    def detail(self, event: int) -> Detail:
        """Return the details of one event beyond its columns."""
        return self.details.read(np.array([event])).get(event, {})

    def details_of(self, kind: Kind) -> dict[int, Detail]:
        """Return the details of all events of a rare kind by event; they are kept."""
        if kind not in self._details_by_kind:
            self._details_by_kind[kind] = self.details.read(self.events.of(kind))
        return self._details_by_kind[kind]


def sliced(tree: xr.DataTree) -> SlicedTape:
    """Return the tables of a tape in slices; the result is cached."""
    tape: SlicedTape = tree.wb.kept(_sliced)
    return tape


def _sliced(tree: xr.DataTree) -> SlicedTape:
    sources = {name: tree[name].variables for name in TABLES}
    return SlicedTape(sources, tree.attrs["words"], tree.encoding.get(ATTRIBUTE))
