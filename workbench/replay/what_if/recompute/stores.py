"""Arrays that a recomputation keeps until they are used: merged versions, and copies of learners' states."""

from collections import Counter
from collections.abc import Mapping, Sequence
from copy import replace
from itertools import chain
from typing import Any, NamedTuple

import numpy as np

from workbench.protocol.messages import StateCopy
from workbench.protocol.records import Kind, Record, process_of
from workbench.replay.program import Programs
from workbench.replay.state_store import CopiedState, StateStore
from workbench.replay.what_if.parent import ParentRun
from workbench.replay.what_if.records import RecordId, get_record_id, select_records
from workbench.training.checkpoints.disk_arrays import move_to_disk
from workbench.training.checkpoints.states import state_digest
from workbench.virtual.jax_backend import JaxBackend

VERSIONS_KEPT = 3
"""Newest versions of a fragment that stay although the tape never uses them: at a branch they may be in flight."""

type FragmentVersion = tuple[int, int]
"""(fragment, version)."""


class _CopyFacts(NamedTuple):
    digest: int
    counters: dict[str, Any]  # ``c_steps`` and ``c_tokens`` of the learner at the copy


class TransferredStates:
    """The states that learners copy for a peer or a checkpoint, each by the id of the record of its copy.

    ``states`` has those that the ``programs`` will adopt. The bytes of any copy are kept while it travels: until it
    reaches the syncer, or until its learner makes the next copy for the same addressee.
    """

    def __init__(self, programs: Programs) -> None:
        self.states = StateStore(programs)
        self._facts: dict[RecordId, _CopyFacts] = {}
        self._in_flight: dict[RecordId, np.ndarray] = {}
        self._latest: dict[tuple[int, int], RecordId] = {}  # by the donor's process and the addressee's

    def put(self, record: Record, data: np.ndarray, local_step: int, counters: dict[str, Any]) -> None:
        """Keep the state that a learner copies.

        Parameters
        ----------
        record : Record
            The record of the copy.
        data : array of uint8
            The encoded state.
        local_step : int
            Steps that the learner has made.
        counters : dict
            Its ``c_steps`` and ``c_tokens``, which a checkpoint stores.
        """
        copy_id = get_record_id(record)
        route = record.process, record.peer
        self._in_flight.pop(self._latest.get(route, copy_id), None)
        self._latest[route] = copy_id
        self._in_flight[copy_id] = data
        self._facts[copy_id] = _CopyFacts(state_digest(data), counters)
        if self.states.wants(record):
            self.states.put(record, CopiedState(data, n=local_step, base_versions=[], waiting={}))

    def get_in_flight(self, copy_id: RecordId) -> np.ndarray | None:
        """Return the bytes of a copy that has not reached the syncer; None if they are gone."""
        return self._in_flight.get(copy_id)

    def deliver(self, copy_id: RecordId) -> np.ndarray | None:
        """Return the bytes of a copy that reaches the syncer, and forget them; None if they are gone."""
        return self._in_flight.pop(copy_id, None)

    def get_digest(self, copy_id: RecordId, default: int) -> int:
        """Return the digest of a copy; the ``default`` if it was made before the recomputation began."""
        if copy_id not in self._facts:
            return default
        return self._facts[copy_id].digest

    def update_message(self, message: StateCopy) -> StateCopy:
        """Return the message that carries a copy, with its new digest and counters.

        It stays as it is if the copy was made before the recomputation began.
        """
        facts = self._facts.get(get_copy_id(message))
        if facts is None:
            return message
        updated = replace(message, digest=facts.digest)
        if message.facts:  # only a copy for a checkpoint carries counters
            updated.facts = message.facts | facts.counters
        return updated


def get_copy_id(message: StateCopy) -> RecordId:
    """Return the id of the record at which a learner copied the state that a message carries."""
    return process_of(message.learner), message.copied


class VersionStore:
    """The merged versions of all fragments, each for as long as the tape will still fold or evaluate it.

    Parameters
    ----------
    parent : ParentRun
        Its records say which versions are evaluated, and what its own merges gave.
    programs : Programs
        They say which versions the learners fold.
    backend : JaxBackend
        It makes the versions.
    """

    def __init__(self, parent: ParentRun, programs: Programs, backend: JaxBackend) -> None:
        self._backend = backend
        self._epoch = 0
        # By fragment, the last version that was made before the records begin, and so is the parent's.
        self._inherited = [0] * len(backend.initial)
        # Tokens that were merged up to each version: here, and on the tape.
        self._tokens = dict.fromkeys(enumerate(self._inherited), 0)
        if parent.origin is not None:
            recovery = parent.origin.recovery
            self._epoch = parent.origin.syncer.epoch
            self._inherited = recovery.state.versions
            self._tokens = {(p, version): recovery.fragments[p].tokens for p, version in enumerate(self._inherited)}
        self._recorded_tokens = dict(self._tokens)

        # These three are by (epoch, fragment, version).
        program_records = (step.record for step in chain.from_iterable(programs.steps.values()))
        self._folds_left = Counter(map(_identify_version, select_records(program_records, Kind.UPDATE_FOLDED)))
        self._evaluations_left = Counter(
            (evaluation.epoch, p, version)
            for evaluation in parent.select(Kind.EVALUATED)
            for p, version in enumerate(evaluation.detail["versions"])
        )
        self._recorded_merges = {_identify_version(merge): merge for merge in parent.select(Kind.MERGED)}

        # Nobody writes a committed version, so these are the backend's own arrays.
        self._params = {(p, 0): flat for p, flat in enumerate(backend.initial)}
        self._eval_params: dict[FragmentVersion, np.ndarray] = {}  # only under an outer optimiser that has some
        self._is_as_recorded: dict[FragmentVersion, bool] = {}

    def take_for_fold(self, p: int, version: int) -> np.ndarray:
        """Return a version (size,) of fragment ``p``, and count one of its recorded folds as done."""
        self._folds_left[self._epoch, p, version] -= 1
        return self._params[p, version]

    def get_or_current(self, p: int, version: int) -> np.ndarray:
        """Return a version (size,) that may be in flight to a learner; the current one if it is no longer kept."""
        return self._params.get((p, version), self._backend.current[p])

    def has_version(self, p: int, version: int) -> bool:
        return (p, version) in self._params

    def keep_current(self, p: int, version: int) -> None:
        """Keep the backend's fragment as this ``version``, and drop old versions that nothing will use."""
        self._store_current(p, version)
        for fragment, old_version in list(self._params):
            if fragment != p or old_version > version - VERSIONS_KEPT:
                continue
            name = self._epoch, p, old_version
            if self._folds_left[name] <= 0 and self._evaluations_left[name] <= 0:
                del self._params[p, old_version]
                self._eval_params.pop((p, old_version), None)

    def _store_current(self, p: int, version: int) -> None:
        """Keep the backend's current fragment ``p`` as this ``version``, with its evaluation params if it has any."""
        self._params[p, version] = self._backend.current[p]
        eval_params = self._backend.syncer.eval_params(p)
        if eval_params is None:
            self._eval_params.pop((p, version), None)
        else:
            self._eval_params[p, version] = eval_params

    def begin_at_checkpoint(self, bases: Mapping[FragmentVersion, np.ndarray], versions: Sequence[int]) -> None:
        """Keep only what a checkpoint has: its current ``versions`` by fragment, and older ``bases`` for folds."""
        self._params = dict(bases)
        self._eval_params = {}
        for p, version in enumerate(versions):
            self._store_current(p, version)

    def roll_back(self, versions: Sequence[int]) -> None:
        """Begin the next epoch at these ``versions`` by fragment, and forget all later ones."""
        self._epoch += 1
        tables: Any = self._params, self._eval_params, self._is_as_recorded, self._tokens, self._recorded_tokens
        for table in tables:
            for p, version in list(table):
                if version > versions[p]:
                    del table[p, version]
        for p, version in enumerate(versions):
            self._store_current(p, version)

    def note_merge(self, merge: Record) -> None:
        """Note the tokens of a recomputed merge, and whether the parent's has the same bits."""
        name = merge.fragment, merge.version
        previous = merge.fragment, merge.version - 1
        self._tokens[name] = self._tokens[previous] + merge.tokens
        self._recorded_tokens[name] = self._recorded_tokens[previous]
        self._is_as_recorded[name] = False
        recorded = self._recorded_merges.get((self._epoch, *name))
        if recorded is not None:
            self._recorded_tokens[name] += recorded.tokens
            self._is_as_recorded[name] = _get_digests(recorded) == _get_digests(merge)

    def evaluate(self, record: Record) -> Record:
        """Return the record of an evaluation with the scores of the recomputed versions.

        It is the parent's own record if those versions have the parent's bits.
        """
        names = list(enumerate(record.detail["versions"]))
        self._evaluations_left.subtract((self._epoch, *name) for name in names)
        if all(self._is_as_recorded.get((p, version), version <= self._inherited[p]) for p, version in names):
            return record

        scores = self._backend.program.scores([self._eval_params.get(name, self._params[name]) for name in names])
        tokens = record.tokens
        # The tokens of an evaluation are the mean over the fragments, weighted by their sizes.
        if any(self._tokens[name] != self._recorded_tokens[name] for name in names):
            sizes = self._backend.fragmentation.sizes
            tokens = sum(sizes[p] * self._tokens[p, version] for p, version in names) // sum(sizes)
        return replace(record, value=scores.loss, tokens=tokens, detail={**record.detail, **scores.detail})

    def list_constants(self) -> list[object]:
        """Return the large members that never change, so that a deep copy can share them."""
        return [self._recorded_merges, *self._params.values(), *self._eval_params.values()]

    def park(self) -> None:
        """Move the kept versions of a large model to disk."""
        for arrays in (self._params, self._eval_params):
            arrays.update(zip(list(arrays), move_to_disk(list(arrays.values())), strict=True))


def _identify_version(record: Record) -> tuple[int, int, int]:
    return record.epoch, record.fragment, record.version


def _get_digests(merge: Record) -> tuple[int, int | None]:
    """Return the digests of a merge's params and of its evaluation params, which may differ alone."""
    return merge.digest, merge.detail.get("eval_digest")
