"""State of a learner at a boundary: held by reference, written as bytes later, and read back."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

import msgspec
import numpy as np
import xxhash

from workbench.algorithms.digest import combine, digest
from workbench.algorithms.flat_tensors import flatten
from workbench.algorithms.fragment_slots import outer_digest
from workbench.algorithms.fragment_versions import OuterState
from workbench.algorithms.fragments import Fragmentation
from workbench.algorithms.outer import count_state_vectors
from workbench.training.checkpoints.disk_arrays import as_bytes, join_on_disk
from workbench.training.checkpoints.state_layout import LENGTH_BYTES, StateHeader, header_end, layout_of, views_of

TAKEN = 0
"""Own step under which the memory of a codec stands that belongs to the last contribution that was taken."""
OF_FOLD = -1
"""The same for the packed state of a custom fold."""
OF_TRIGGER = -2
"""The same for that of a trigger's summary."""


class StateArrays(NamedTuple):
    """A learner's state in arrays.

    Parameters, bases and captured copies are flat float32 (size,), and ``opt_state`` holds leaves.
    ``captured`` and ``coded`` are keyed by fragment and own step. ``coded`` (nbytes,), uint8, is what the codec
    remembers if that copy is taken; step `TAKEN`: of the last one that was. `OF_FOLD` and `OF_TRIGGER` stand for the
    learner's other parts.
    """

    parameters: list[np.ndarray]
    opt_state: list[np.ndarray]
    bases: dict[int, np.ndarray]
    captured: dict[tuple[int, int], np.ndarray]
    coded: Mapping[tuple[int, int], np.ndarray] = MappingProxyType({})

    @property
    def header(self) -> StateHeader:
        sizes = [flat.size for flat in self.parameters]
        opt_state = [(list(leaf.shape), str(leaf.dtype)) for leaf in self.opt_state]
        bases = sorted(self.bases)
        captured = sorted(self.captured)
        coded = [(p, n, memory.nbytes) for (p, n), memory in sorted(self.coded.items())]
        return StateHeader(sizes, opt_state, bases, captured, coded or msgspec.UNSET)

    @property
    def arrays(self) -> list[np.ndarray]:
        """All arrays in the order of the header."""
        return list(learner_arrays(self).values())

    @property
    def pieces(self) -> list[np.ndarray]:
        """The arrays whose bytes, end to end, are those of the state; the first is the header."""
        header = msgspec.msgpack.encode(self.header)
        return [np.frombuffer(len(header).to_bytes(LENGTH_BYTES, "little") + header, np.uint8), *self.arrays]

    @property
    def nbytes(self) -> int:
        return sum(piece.nbytes for piece in self.pieces)

    @property
    def digest(self) -> int:
        """The `state_digest` of the bytes, without making them."""
        hasher = xxhash.xxh3_64()
        for piece in self.pieces:
            hasher.update(as_bytes(piece).data)
        return hasher.intdigest()

    def without_params(self) -> StateArrays:
        """Return the state for a peer, which takes all params from the syncer."""
        return self._replace(parameters=[])

    def to_bytes(self) -> np.ndarray:
        """Return the state as read-only uint8 (nbytes,); a large one lies in a temporary file."""
        return join_on_disk(self.pieces)


def from_bytes(data: np.ndarray) -> StateArrays:
    """Return views of a state's arrays in uint8 (nbytes,); `ValueError` if the bytes are no state."""
    layout = layout_of(data, data.nbytes)
    return learner_state(views_of(data[header_end(data) :], layout))


class StateReferences(NamedTuple):
    """References to a learner's arrays at a boundary, which are never written.

    Parameters by name and the opt_state may be on the device until they are read. The rest is as in `StateArrays`, and
    empty for a peer.
    """

    tensors: Mapping[str, Any]
    opt_state: list[Any]
    bases: dict[int, np.ndarray]
    captured: dict[tuple[int, int], np.ndarray]
    coded: Mapping[tuple[int, int], bytes] = MappingProxyType({})

    def arrays(self, fragmentation: Fragmentation) -> StateArrays:
        """Return the arrays on the host; any thread may call this."""
        layouts = [fragmentation.layout(p) for p in range(fragmentation.fragments)]
        return StateArrays(
            [flatten(self.tensors, layout) for layout in layouts],
            [np.asarray(leaf) for leaf in self.opt_state],
            self.bases,
            self.captured,
            {key: np.frombuffer(memory, np.uint8) for key, memory in self.coded.items()},
        )


def state_digest(data: np.ndarray) -> int:
    """Return the xxh3-64 of a state's bytes."""
    return digest(data)


class SyncerArrays(NamedTuple):
    """Theta (size,) and outer state of each fragment, of one set of versions."""

    thetas: list[np.ndarray]
    outers: list[OuterState]

    @property
    def digest(self) -> int:
        """One digest of all arrays, in the order of the fragments."""
        states = [outer_digest(o.rule, o.steps, [digest(array) for array in _arrays(o)]) for o in self.outers]
        return combine([*(digest(theta) for theta in self.thetas), *states])

    def arrays(self) -> dict[str, np.ndarray]:
        arrays = {f"theta/{p}": theta for p, theta in enumerate(self.thetas)}
        for p, outer in enumerate(self.outers):
            arrays[f"outer/{p}/steps"] = np.array([outer.steps], np.int64)
            for index, vector in enumerate(outer.vectors):
                arrays[f"outer/{p}/vector/{index}"] = vector
            if outer.memory:
                arrays[f"outer/{p}/memory"] = np.frombuffer(outer.memory, np.uint8)
        return arrays

    @property
    def rules(self) -> list[str]:
        """Outer optimiser of each fragment's state, which the arrays do not name."""
        return [outer.rule for outer in self.outers]


def _arrays(outer: OuterState) -> list[np.ndarray]:
    return [*outer.vectors, *([np.frombuffer(outer.memory, np.uint8)] if outer.memory else [])]


def syncer_part(arrays: Mapping[str, np.ndarray], rules: list[str]) -> SyncerArrays:
    """Return the syncer's part from its arrays and rules."""
    outers = []
    for p, rule in enumerate(rules):
        count = count_state_vectors(rule)
        size = arrays[f"theta/{p}"].size
        vectors = [arrays[f"outer/{p}/vector/{index}"] for index in range(count)]
        # One vector is the usual case, and needs no copy.
        stacked = np.asarray(vectors[0] if count == 1 else vectors, np.float32).reshape(count, size)
        memory = arrays.get(f"outer/{p}/memory", np.zeros(0, np.uint8)).tobytes()
        outers.append(OuterState(rule, int(arrays[f"outer/{p}/steps"][0]), stacked, memory))
    return SyncerArrays([arrays[f"theta/{p}"] for p in range(len(rules))], outers)


def learner_arrays(state: StateArrays) -> dict[str, np.ndarray]:
    """Return a learner's state as arrays by name, in the order of `StateHeader`."""
    arrays = {f"parameters/{p}": flat for p, flat in enumerate(state.parameters)}
    arrays |= {f"moments/{index}": leaf for index, leaf in enumerate(state.opt_state)}
    arrays |= {f"bases/{p}": flat for p, flat in sorted(state.bases.items())}
    arrays |= {f"captured/{p}/{n}": state.captured[p, n] for p, n in sorted(state.captured)}
    return arrays | {f"coded/{p}/{n}": state.coded[p, n] for p, n in sorted(state.coded)}


def learner_state(arrays: Mapping[str, np.ndarray]) -> StateArrays:
    """Return a learner's state from its arrays."""
    by_kind: dict[str, dict[tuple[int, ...], np.ndarray]] = {}
    for name, array in arrays.items():
        kind, *numbers = name.split("/")
        # Behind an opt_state of odd size a view is unaligned, which the kernels of codecs do not take.
        usable = np.require(array, requirements="A") if kind in ("bases", "captured") else array
        by_kind.setdefault(kind, {})[tuple(map(int, numbers))] = usable
    return StateArrays(
        [array for _, array in sorted(by_kind.get("parameters", {}).items())],
        [array for _, array in sorted(by_kind.get("moments", {}).items())],
        {p: array for (p,), array in sorted(by_kind.get("bases", {}).items())},
        {(p, n): array for (p, n), array in sorted(by_kind.get("captured", {}).items())},
        {(p, n): array for (p, n), array in sorted(by_kind.get("coded", {}).items())},
    )
