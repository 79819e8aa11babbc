"""Details of events, read from the slices of /details that hold them."""

from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from itertools import pairwise

import numpy as np

from workbench.protocol.details import Detail
from workbench.tape.slices.columns import Ints, SlicedTable
from workbench.tape.slices.extents import Extent
from workbench.tape.store.to_records import LazyDetails

KEPT_SLICES = 1
"""Decoded details are dictionaries, ten times as large as a column."""
RARE_EVENTS = 256
"""An answer for up to this many events of a slice stays in memory, since reports ask for rare kinds repeatedly."""
RARE_KINDS = 32
"""Most such answers for each slice."""

type DetailsOf = Callable[[Ints], Mapping[int, Detail]]
"""Function that returns the details of some events, ascending, by event."""


class SlicedDetails:
    """Details of a tape with the methods of `LazyDetails`; ``extent`` is that of the table's column ``event``."""

    def __init__(self, table: SlicedTable, extent: Extent) -> None:
        self._table = table
        self._extent = extent
        self._in_slice = lru_cache(KEPT_SLICES)(self._read)
        self._of_few = lru_cache(RARE_KINDS * table.slices)(self._decode)

    def _read(self, number: int) -> LazyDetails:
        events, offsets, lengths = (self._table[name].part(number) for name in ("event", "offset", "bytes"))
        start = max(int(offsets.min()), 0)
        data = np.asarray(self._table.sources["data"][start : max(int((offsets + lengths).max()), start)])
        return LazyDetails({"event": events, "offset": offsets - start, "bytes": lengths}, data.tobytes())

    def _decode(self, number: int, events: bytes) -> tuple[dict[int, Detail], dict[int, str]]:
        stored = self._in_slice(number)
        numbers = np.frombuffer(events, np.int64)
        return stored.read(numbers), stored.read_long_reasons(numbers)

    def _parts(self, events: Ints) -> Iterator[tuple[dict[int, Detail], dict[int, str]]]:
        """Yield details and long reasons of some events, slice by slice."""
        if not len(events):
            return
        bounds = [0, *np.searchsorted(events, self._extent.highest[:, 0], "right").tolist()]
        for number, (start, stop) in enumerate(pairwise(bounds)):
            if start < stop:
                decode = self._of_few if stop - start <= RARE_EVENTS else self._decode
                yield decode(number, events[start:stop].astype(np.int64).tobytes())

    def read(self, events: Ints) -> dict[int, Detail]:
        """Return the details of some events, ascending, by event; without those that have none."""
        return {event: detail for details, _ in self._parts(events) for event, detail in details.items()}

    def search(self, text: str) -> dict[int, Detail]:
        """Return the details that may have a text as a key at any depth, by event; no other is decoded."""
        parts = (self._in_slice(number).search(text) for number in range(self._table.slices))
        return {event: detail for details in parts for event, detail in details.items()}

    def read_long_reasons(self, events: Ints) -> dict[int, str]:
        """Return the reasons of some events, ascending, that are no word of the tape, such as an error's text."""
        return {event: text for _, reasons in self._parts(events) for event, text in reasons.items()}
