"""The syncer's versions of each fragment: the current one, earlier ones as bases, and those of checkpoints.

`workbench.algorithms.syncer_arithmetic` merges new versions into the same slots, and says what may run concurrently.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import numpy as np

from workbench.algorithms.digest import digest
from workbench.algorithms.eval_memory import eval_tag, split_eval_params
from workbench.algorithms.fragment_slots import (
    EVAL,
    RULE,
    STEPS,
    VERSION,
    FragmentSlots,
    RuleMemory,
    allocate_slots,
    fence,
    read_eval_params,
    rule_tag,
)
from workbench.algorithms.fragments import Fragmentation
from workbench.algorithms.gossip import unpack_outer_state, unpack_rows
from workbench.algorithms.merging import read_only
from workbench.algorithms.outer import OUTER_OPTIMIZERS, count_state_vectors
from workbench.algorithms.packed_states import read_state_owner, split_states
from workbench.algorithms.recent_differences import DIFFERENCE_HEAD_BYTES
from workbench.algorithms.released_rows import ReleasedRows
from workbench.algorithms.update_coding import frame_difference, read_newest_difference, split_memory
from workbench.config.requirements import WHOLE

OUTER_VECTORS = max(optimizer.vectors for optimizer in OUTER_OPTIMIZERS.values())
"""Rows of outer state in a slot: enough for every outer optimiser, since that may change during a run."""


class OuterState(NamedTuple):
    """Everything besides Theta that a checkpoint stores of a fragment."""

    rule: str  # name of the outer optimiser; stored as "" while the state is fresh
    steps: int  # outer steps made with this state
    vectors: np.ndarray  # float32 (vector, size): state of a compiled optimiser, such as its momentum
    memory: bytes = b""  # all other state: see `workbench.algorithms.packed_states`


class FragmentVersions:
    """The params (Theta) and outer state of all fragments, in slots: buffers that hold one version each.

    Parameters
    ----------
    fragmentation : Fragmentation
        The tensors of each fragment.
    initial : sequence of ndarray
        Version 0 of each fragment, float32 (size,). It is unused where ``slots`` have content: call `restore` then.
        A shard gives none, and restores or installs the fragments that it holds.
    slots : sequence of FragmentSlots, optional
        Storage for each fragment, such as a mapped file. By default it is allocated here.
    slot_count : int
        Slots to allocate for each fragment if ``slots`` is not given. See `slots_needed`.
    memory : RuleMemory, optional
        Store for the packed states of parts. By default they stay in this process.
    has_rows : bool
        Whether each learner has params of its own, whose mean is Theta (`workbench.algorithms.gossip`).
    update_codec : str
        Codec that compresses the difference between two versions (`workbench.algorithms.update_coding`).
    gathered : RuleMemory, optional
        Under an all-gather, the store for the last merges' contributions (`workbench.algorithms.gathered_updates`).
    """

    def __init__(
        self,
        fragmentation: Fragmentation,
        initial: Sequence[np.ndarray],
        slots: Sequence[FragmentSlots] | None,
        slot_count: int,
        memory: RuleMemory | None,
        has_rows: bool,
        update_codec: str,
        gathered: RuleMemory | None,
    ) -> None:
        self.has_rows = has_rows
        self.update_codec = update_codec
        self._gathered = gathered
        self._memory = memory or RuleMemory()
        self._released = ReleasedRows(self._memory.folder)

        # Everything below is indexed by fragment.
        sizes = fragmentation.sizes
        self._layouts = [fragmentation.layout(fragment) for fragment in range(fragmentation.fragments)]
        self._current_slots: list[int | None] = [None] * len(sizes)
        self._bases: list[dict[int, np.ndarray]] = [{} for _ in sizes]  # copies by version: see `keep_bases`
        self._cached_rows: dict[int, tuple[int, dict[int, np.ndarray]]] = {}  # a version, and its `rows`
        if slots:
            self._slots = list(slots)
        else:
            self._slots = [allocate_slots(size, slot_count, OUTER_VECTORS) for size in sizes]

        for fragment, theta in enumerate(initial):
            _check_slot_shapes(fragment, sizes[fragment], self._slots[fragment])
            is_blank = not self._slots[fragment].header.any()
            if is_blank:
                self.install(fragment, version=0, theta=theta)

    def commit(self, fragment: int, version: int) -> None:
        """Make a merged version current. Raise `LookupError` if no slot holds it, or if a newer one is current."""
        slots = self._slots[fragment]
        slot = slots.find(version)
        current_version = self.version(fragment)
        if slot is None or version < current_version:
            raise LookupError(f"version {version} of fragment {fragment} was not merged; current is {current_version}")

        previous_slot = self._get_current_slot(fragment)
        self._current_slots[fragment] = slot
        if previous_slot != slot:
            slots.release_pages(previous_slot)
        if self.has_rows:
            self._released.discard(fragment, version)

    # The current version.

    def version(self, fragment: int) -> int:
        """Return the number of the fragment's current version."""
        slot = self._get_current_slot(fragment)
        return self._slots[fragment].version(slot)

    def theta(self, fragment: int) -> np.ndarray:
        """Return the fragment's current params, as a read-only view (size,)."""
        slot = self._get_current_slot(fragment)
        return read_only(self._slots[fragment].theta[slot])

    def rows(self, fragment: int) -> dict[int, np.ndarray]:
        """Return each learner's own current params (size,) under gossip, and else none. The arrays never change."""
        if not self.has_rows:
            return {}
        version = self.version(fragment)
        cached = self._cached_rows.get(fragment)
        if cached is not None:
            cached_version, rows = cached
            if cached_version == version:
                return rows

        memory = bytes(self._view_training_memory(fragment, version))
        rows = unpack_rows(memory)
        self._cached_rows[fragment] = (version, rows)
        return rows

    def params_for(self, fragment: int, learner: int) -> np.ndarray:
        """Return the current params that a learner is sent, read-only (size,): Theta, or its own under gossip."""
        row = self.rows(fragment).get(learner)
        if row is None:
            return self.theta(fragment)
        return row

    def find_row(self, fragment: int, version: int, learner: int) -> np.ndarray | None:
        """Return a learner's own params (size,): the released ones of the next ``version``, or else its current ones.

        The array never changes. It is None for a learner that has none, or that is unknown (-1).
        """
        if self.has_rows and learner >= 0 and version > self.version(fragment):
            return read_only(self._released.get(fragment, version, learner).row.params)
        return self.rows(fragment).get(learner)

    def build_recipe_payload(self, fragment: int, version: int, learner: int, nbytes: int) -> np.ndarray:
        """Return the payload, uint8 (nbytes,), of an UPDATE from which a learner makes its own row of ``version``.

        It is a difference with that row's hash. Its body, if ``nbytes`` leave room, is the outer state before the step.
        """
        row = self.find_row(fragment, version, learner)
        assert row is not None
        body = b""
        if nbytes > DIFFERENCE_HEAD_BYTES:
            body = unpack_outer_state(bytes(self._view_training_memory(fragment, version - 1)), learner).tobytes()
        return np.frombuffer(frame_difference(version, digest(row), body), np.uint8)

    def eval_params(self, fragment: int) -> np.ndarray | None:
        """Return a copy (size,) of the current evaluation params, or None if the outer optimiser has none.

        Raises `LookupError` if their file is missing or damaged.
        """
        slots = self._slots[fragment]
        slot = self._get_current_slot(fragment)
        if not slots.header[slot, EVAL]:
            return None

        version = self.version(fragment)
        eval_params = read_eval_params(slots, self._memory, fragment, version)
        if eval_params is None:
            raise LookupError(f"the evaluation params of version {version} of fragment {fragment} are damaged")
        return eval_params

    def copy_params_to_evaluate(self, fragment: int) -> np.ndarray:
        """Return a copy (size,) of the current evaluation params, or of Theta if the outer optimiser has none."""
        eval_params = self.eval_params(fragment)
        if eval_params is None:
            return self.theta(fragment).copy()
        return eval_params

    @property
    def has_differences(self) -> bool:
        """Whether a merge may leave a `difference`, which an UPDATE can carry in place of the whole fragment."""
        return self.update_codec != WHOLE or self._gathered is not None

    def difference(self, fragment: int) -> np.ndarray:
        """Return the encoded difference from the previous version to the current one, uint8; empty if there is none."""
        version = self.version(fragment)
        if self._gathered is not None:
            return np.frombuffer(self._gathered.get(fragment, version), np.uint8)
        memory = self._view_training_memory(fragment, version)
        return read_newest_difference(memory, self._layouts[fragment].size)

    # Bases, from which outer gradients are measured.

    def anchor(self, fragment: int, version: int) -> np.ndarray:
        """Return the params of the current or an earlier version, read-only (size,). `LookupError` if it is gone."""
        return self._find_theta(fragment, version)

    def keep_bases(self, fragment: int, versions: Iterable[int]) -> None:
        """Keep copies of these versions, from which stale contributions were trained, and drop all other copies.

        Raises `LookupError` if a version is already gone.
        """
        old_bases = self._bases[fragment]
        new_bases = {}
        for version in versions:
            if version in old_bases:
                new_bases[version] = old_bases[version]
            else:
                theta = self.anchor(fragment, version)
                new_bases[version] = read_only(theta.copy())
        self._bases[fragment] = new_bases

    def add_base(self, fragment: int, version: int, theta: np.ndarray) -> None:
        """Keep an earlier version from a checkpoint for stale contributions, until `keep_bases` leaves it out.

        Parameters
        ----------
        fragment, version : int
            The fragment, and the number of its version.
        theta : ndarray
            The params, float32 (size,). The caller must not change them afterwards.
        """
        theta = self._require_vector(fragment, theta)
        self._bases[fragment][version] = read_only(theta)

    def _find_theta(self, fragment: int, version: int, excluded_slot: int | None = None) -> np.ndarray:
        """Return a committed version's params, read-only (size,), from a kept base or a slot; or raise `LookupError`.

        ``excluded_slot`` does not count, because a merge is about to overwrite it.
        """
        base = self._bases[fragment].get(version)
        if base is not None:
            return base

        slots = self._slots[fragment]
        current_version = self.version(fragment)
        slot = slots.find(version)
        if slot is not None and slot != excluded_slot and version <= current_version:
            return read_only(slots.theta[slot])

        kept_versions = []
        for other_slot in range(len(slots.header)):
            other_version = slots.version(other_slot)
            if other_slot != excluded_slot and 0 <= other_version <= current_version:
                kept_versions.append(other_version)
        raise LookupError(
            f"version {version} of fragment {fragment} is not kept; "
            f"kept are {sorted(kept_versions)}, current is {current_version}"
        )

    # Checkpoints and restarts.

    def install(
        self,
        fragment: int,
        version: int,
        theta: np.ndarray,
        outer: OuterState | None = None,
        keeps_earlier: bool = False,
    ) -> None:
        """Replace all versions of a fragment by the initial one, or by one from a checkpoint or from another process.

        Parameters
        ----------
        fragment, version : int
            The fragment, and the number of the version that becomes current.
        theta : ndarray
            Its params, float32 (size,), which are copied.
        outer : OuterState, optional
            Its outer state. By default a fresh one.
        keeps_earlier : bool
            Whether earlier versions stay as far as there are slots, since others may be reading them.
        """
        slots = self._slots[fragment]
        kept_below = version if keeps_earlier else 0
        slots.header[slots.header[:, VERSION] > kept_below] = 0  # blanks those slots; an entry is its version + 1

        slot = int(slots.header[:, VERSION].argmin())  # the first blank one, or else the oldest
        slots.header[slot] = 0
        fence()
        slots.theta[slot] = self._require_vector(fragment, theta)
        if outer is not None and outer.rule:  # the optimiser's name, which is empty for a fresh state
            slots.outer[slot, : len(outer.vectors)] = outer.vectors
            slots.header[slot, RULE] = rule_tag(outer.rule)
            slots.header[slot, STEPS] = outer.steps

        memory = b"" if outer is None else outer.memory
        self._memory.put(fragment, version, memory)
        eval_params, _training_memory = split_eval_params(memory)
        slots.header[slot, EVAL] = eval_tag(eval_params)
        fence()
        slots.header[slot, VERSION] = version + 1  # offset by 1, since 0 is `UNPUBLISHED`
        self._restart_from_slot(fragment, slot)
        if keeps_earlier:  # this process will not merge on top of it
            slots.release_pages(slot)

    def restore(self, fragment: int, version: int, expected_digest: int | None = None) -> bool:
        """Make a version that is already in a slot current, and blank the slots of newer versions.

        Parameters
        ----------
        fragment, version : int
            The fragment, and the version to continue from.
        expected_digest : int, optional
            The xxh3-64 of that version's params according to the journal.

        Returns
        -------
        bool
            False, with nothing changed, if no slot has that version or its digest differs.
        """
        slots = self._slots[fragment]
        slot = slots.find(version)
        if slot is None:
            return False
        if expected_digest is not None and digest(slots.theta[slot]) != expected_digest:
            return False

        for other_slot in range(len(slots.header)):
            if slots.version(other_slot) > version:
                slots.header[other_slot] = 0
        self._restart_from_slot(fragment, slot)
        return True

    def _restart_from_slot(self, fragment: int, slot: int) -> None:
        """Make a slot current, and drop the copies of old versions and of gossip params, which may now be wrong."""
        self._current_slots[fragment] = slot
        self._bases[fragment] = {}
        self._cached_rows.pop(fragment, None)

    def outer_state(self, fragment: int) -> OuterState:
        """Return a copy of the fragment's current outer state, for a checkpoint."""
        state = self.view_outer_state(fragment)
        return state._replace(vectors=state.vectors.copy())

    def view_outer_state(self, fragment: int) -> OuterState:
        """Return the fragment's current outer state. Its vectors are a view of the current slot."""
        return self._view_outer_state(fragment, self._get_current_slot(fragment), self.version(fragment))

    def view_versions(self, versions: Sequence[int]) -> tuple[list[np.ndarray], list[OuterState]] | None:
        """Return views of each fragment's params and outer state at ``versions[fragment]``; None if any is gone.

        Another thread may copy the views while merges go on. Its copy is intact if a second call still finds them.
        """
        fence()
        slot_by_fragment = []
        for slots, version in zip(self._slots, versions, strict=True):
            slot = slots.find(version)
            if slot is None:
                return None
            slot_by_fragment.append(slot)

        thetas = []
        outer_states = []
        for fragment, slot in enumerate(slot_by_fragment):
            thetas.append(self._slots[fragment].theta[slot])
            outer_states.append(self._view_outer_state(fragment, slot, versions[fragment]))
        return thetas, outer_states

    def _view_outer_state(self, fragment: int, slot: int, version: int) -> OuterState:
        """Return the outer state of the ``version`` in ``slot``. Its vectors are a view of that slot."""
        slots = self._slots[fragment]
        memory = self._memory.get(fragment, version)
        optimizer_tag = int(slots.header[slot, RULE])
        optimizer_name = _identify_outer_optimizer(optimizer_tag, memory)
        if optimizer_name is None:
            optimizer_name = ""  # as checkpoints store a fresh state
        vector_count = count_state_vectors(optimizer_name)
        return OuterState(
            rule=optimizer_name,
            steps=int(slots.header[slot, STEPS]),
            vectors=slots.outer[slot, :vector_count],
            memory=memory,
        )

    # Storage.

    def _get_current_slot(self, fragment: int) -> int:
        """Return the index of the slot that holds the fragment's current version."""
        slot = self._current_slots[fragment]
        if slot is None:
            raise RuntimeError(
                f"fragment {fragment} lies in slots of an earlier process; call restore or install first"
            )
        return slot

    def _view_training_memory(self, fragment: int, version: int) -> bytes | memoryview:
        """Return a view of a version's serialised states, without the evaluation params, which no merge reads."""
        memory = self._memory.view(fragment, version)
        _eval_params, training_memory = split_eval_params(memory)
        return training_memory

    def _require_vector(self, fragment: int, array: np.ndarray) -> np.ndarray:
        """Return ``array`` in contiguous memory. Raise `ValueError` unless it is float32 of the fragment's size."""
        size = self._layouts[fragment].size
        if array.shape != (size,) or array.dtype != np.float32:
            raise ValueError(
                f"fragment {fragment} came as {array.dtype} of shape {array.shape}; expected float32 of shape ({size},)"
            )
        return np.ascontiguousarray(array)


def _identify_outer_optimizer(tag: int, memory: bytes) -> str | None:
    """Return the name of the outer optimiser whose `rule_tag` is ``tag``; None if none matches, as for a fresh state.

    The candidates are the compiled optimisers, and the one whose state is in the fragment's packed ``memory``.
    """
    _eval_params, training_memory = split_eval_params(memory)
    part_states, _codec_state = split_memory(training_memory)
    merge_rule_state, outer_state = split_states(part_states)
    del merge_rule_state  # under gossip, a copy of every learner's params
    state_owner = read_state_owner(outer_state)

    for name in (*OUTER_OPTIMIZERS, state_owner):
        if name is not None and rule_tag(name) == tag:
            return name
    return None


def _check_slot_shapes(fragment: int, size: int, slots: FragmentSlots) -> None:
    """Raise `ValueError` unless there are at least two slots, each for ``size`` parameters."""
    slot_count = len(slots.header)
    theta_fits = slots.theta.shape == (slot_count, size)
    outer_fits = slots.outer.shape[::2] == (slot_count, size)  # with any number of vectors in between
    if not theta_fits or not outer_fits or slot_count < 2:
        raise ValueError(
            f"slots of fragment {fragment} have shapes {slots.theta.shape} and {slots.outer.shape}; expected "
            f"({slot_count}, {size}) and ({slot_count}, vectors, {size}) with at least 2 slots"
        )
