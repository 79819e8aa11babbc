"""Global weights that a run has stored, checked against the digests in its journal. No step is recomputed."""

import logging
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from workbench.algorithms.companions import with_eval_offsets, without_companions
from workbench.algorithms.digest import digest, digest_of_weights
from workbench.algorithms.eval_memory import select_eval_params
from workbench.algorithms.flat_tensors import add_frozen_tensors, assemble
from workbench.algorithms.fragment_slots import read_slots
from workbench.config import RunConfig, from_toml, to_toml
from workbench.config.hf.pretrained import EXPORT_FORMAT
from workbench.errors import ConfigError
from workbench.protocol.records import Kind
from workbench.tape.checkpoints.history import RunHistory
from workbench.tape.checkpoints.history_file import stored_history
from workbench.tape.checkpoints.journal_digests import read_syncer_arrays
from workbench.tape.errors import TapeError
from workbench.tape.journal.file import read_header
from workbench.tape.journal.tail import JournalTail
from workbench.tape.local_slots import local_folder, read_link
from workbench.tape.newer_release import check_journal_is_known
from workbench.tape.run_files import folder_of, fragmentation_of_header
from workbench.tape.run_folder import RunFolder, being_written, open_run_folder
from workbench.training.checkpoints.checkpoint_files import CheckpointDamaged, list_checkpoints
from workbench.training.checkpoints.frozen_file import PartArrayDamaged, check_frozen, initial_digest, recorded_frozen
from workbench.utils.files import sync_to_disk

if TYPE_CHECKING:
    import xarray as xr

    from workbench.algorithms.fragment_slots import FragmentSlots

logger = logging.getLogger(__name__)

READS_MAX = 20
"""Attempts to copy all fragments of a running run before merges overwrite one."""
COPY_WAIT_S = 0.25
"""Time that a running run gets, in each attempt, to copy a merge from its local slots on another machine [s]."""
RECOMPUTE = "workbench export --recompute replays the tape instead"


class RunWeights(NamedTuple):
    """Global weights of a run after ``merges`` merges: float32 by name, and the digest that ``train`` prints.

    ``params`` include frozen tensors, which keep their dtype, and the further names of a script's tied ones. The digest
    is of the others.
    If an optimiser averages, ``params`` are its evaluation params, and the digest is still of the training params.
    """

    params: dict[str, np.ndarray]
    config: RunConfig
    run_id: str
    merges: int
    digest: str

    @property
    def metadata(self) -> dict[str, str]:
        """Provenance that is stored with exported weights."""
        return {
            "workbench_format": EXPORT_FORMAT,
            "run_id": self.run_id,
            "merges": str(self.merges),
            "digest": self.digest,
            "config": to_toml(self.config),
        }


def run_weights(
    header: Mapping[str, Any],
    flats: Sequence[np.ndarray],
    merges: int,
    frozen: Mapping[str, np.ndarray] | None = None,
    judged: Sequence[np.ndarray] | None = None,
) -> RunWeights:
    """Return named weights from a run's header and its flat fragments, float32 (size,) each.

    Without ``frozen``, the run's frozen tensors are made from its configuration, as a replay makes them. With
    ``judged``, the fragments at which the run is evaluated, the params are the evaluation params of its outer and inner
    optimiser. Otherwise they are the training params.
    """
    if frozen is None:
        frozen = _recomputed_frozen(header)
    if judged is None:
        tensors = without_companions(assemble(flats, header["manifest"]))
    else:
        tensors = with_eval_offsets(assemble(judged, header["manifest"]))
    params = add_frozen_tensors(tensors, frozen)
    tied = (header.get("script") or {}).get("tied", {})  # a strict load_state_dict needs a tied tensor's every name
    params = add_frozen_tensors(params, {alias: params[name] for alias, name in tied.items()})
    return RunWeights(params, from_toml(header["config"]), header["run_id"], merges, digest_of_weights(flats))


def _recomputed_frozen(header: Mapping[str, Any]) -> dict[str, np.ndarray]:
    if "frozen" not in header:
        return {}
    from workbench.training.tensors.initial_weights import frozen_values  # loads JAX

    frozen = frozen_values(from_toml(header["config"]))
    check_frozen(frozen, header)
    return frozen


def with_counters(
    weights: RunWeights,
    judged: Sequence[np.ndarray],
    header: Mapping[Any, Any],
    run: Path | None,
    checkpoint: int | None = None,
) -> RunWeights:
    """Return the weights with a learner's values of the integer buffers that a script's training changes.

    ``judged`` are the fragments (size,) with which the script left its loop, whose digest names its last buffers.
    """
    if not (names := (header.get("script") or {}).get("counters")):
        return weights
    from workbench.training.script.side_state import stored_counters

    counters = {} if run is None else stored_counters(run, digest_of_weights(judged), checkpoint)
    if not counters:
        logger.warning("%s has its first values: the run stores neither its script's end nor a checkpoint", names[0])
    aliases = {alias: counters[name] for alias, name in header["script"]["tied"].items() if name in counters}
    return weights._replace(params=weights.params | counters | aliases)


class _BeforeHistory(TapeError):
    """The run has returned to versions from before the place at which the reading of its journal began."""


class _VersionMissing(TapeError):
    """The slots lack a version that the journal names."""


class MergeLog:
    """Version and digest of each fragment according to a journal: now, and in each checkpoint.

    The reading begins after a ``history``, and ends when checkpoint ``until`` is complete.
    """

    def __init__(
        self, journal: Path, fragments: int, history: RunHistory | None = None, until: int | None = None
    ) -> None:
        self._tail = JournalTail(journal)
        self._until = until
        self.current = [(0, 0)] * fragments  # (version, digest); version 0 has no digest of its own
        if history is not None:
            self._tail.offset = history.offset
            digests = (fragment.digest for fragment in history.syncer.fragments)
            self.current = list(zip(history.syncer.state.versions, digests, strict=True))
        self.has_shards = history is not None and bool(history.syncer.state.shards)
        self._digests = [dict([entry]) for entry in self.current]
        self.checkpoints: dict[int, list[tuple[int, int]]] = {}
        self.catch_up()

    def catch_up(self) -> bool:
        """Read what the journal has gained; return whether there was anything."""
        start = self._tail.offset
        for record in self._tail.read_new_records():
            if record.kind == Kind.MERGED:
                self._digests[record.fragment][record.version] = record.digest
                self.current[record.fragment] = (record.version, record.digest)
            elif record.kind == Kind.CHECKPOINT_COMPLETED:
                self.checkpoints[int(record.value)] = self._with_digests(record.detail["versions"])
                if record.value == self._until:
                    break
            elif record.kind == Kind.SYNCER_STARTED:
                self.has_shards = "shards" in record.detail
                if cut := record.detail.get("cut"):
                    self.current = self._with_digests(cut["versions"])
        return self._tail.offset > start

    def _with_digests(self, versions: Sequence[int]) -> list[tuple[int, int]]:
        try:
            return [(version, digests[version]) for version, digests in zip(versions, self._digests, strict=True)]
        except KeyError:
            raise _BeforeHistory("the run went back to a checkpoint while its weights were read; try again") from None


def _read_merge_log(folder: RunFolder, fragments: int, checkpoint: int | None) -> MergeLog:
    """Read the journal from the newest checkpoint that allows it, to the end or until ``checkpoint`` is complete."""
    for number in reversed(list_checkpoints(folder.checkpoints)):
        if checkpoint is not None and number > checkpoint:
            continue
        with suppress(CheckpointDamaged, _BeforeHistory):
            if (history := stored_history(folder, number)) is not None:
                return MergeLog(folder.journal, fragments, history, checkpoint)
    return MergeLog(folder.journal, fragments, until=checkpoint)


def read_current_versions(folder: RunFolder) -> tuple[str, dict[int, tuple[int, int]]]:
    """Return a run's id, and the current version and digest of each fragment that was merged, from its journal."""
    header = read_header(folder.journal)
    if not header.get("config"):  # an imported log or a simulated cluster
        return str(header.get("run_id")), {}
    check_journal_is_known(folder, header)
    log = _read_merge_log(folder, from_toml(header["config"]).fragments, None)
    return header["run_id"], {fragment: entry for fragment, entry in enumerate(log.current) if entry[0]}


def stored_weights(run: str | Path, checkpoint: int | None = None, averaged: bool = True) -> RunWeights:
    """Return the weights after the last merge, or those of a checkpoint. The run may be running.

    ``averaged`` chooses the evaluation params of an optimiser that averages, and not its training params.
    `TapeError` if they are not stored, or differ from the recorded digests.
    """
    folder = open_run_folder(run)
    if not folder.journal.exists():
        raise TapeError(f"{folder.path} stores no weights: it has no journal; {RECOMPUTE}")
    header = read_header(folder.journal)
    if not header.get("config") or not header.get("initial_digest"):
        raise TapeError(f"{folder.path} has no weights: it is an imported log or a simulated cluster")
    check_journal_is_known(folder, header)  # the rules say which params are evaluated and exported
    log = _read_merge_log(folder, from_toml(header["config"]).fragments, checkpoint)
    link = read_link(folder) if checkpoint is None else None
    if link is None:
        return _checked_weights(folder, folder, header, log, checkpoint, averaged)
    if (local := local_folder(folder)) is not None:
        with suppress(TapeError):  # the run has just ended, or this is a copy of it
            return _checked_weights(folder, local, header, log, checkpoint, averaged)
    try:
        return _checked_weights(folder, folder, header, log, checkpoint, averaged)
    except _VersionMissing:
        raise TapeError(
            f"{folder.path} lacks its last merges, which were made in {link}; export it there, or export a checkpoint "
            "(--checkpoint N)"
        ) from None


def _checked_weights(
    folder: RunFolder, working: RunFolder, header: dict[str, Any], log: MergeLog, checkpoint: int | None, averaged: bool
) -> RunWeights:
    """Return the result of `stored_weights`, with ``slots`` and ``memory`` from the folder ``working``."""
    if checkpoint is None:
        flats, judged = _read_current(working, header, log)
        source = working.slots
    else:
        flats, judged = _read_checkpoint(folder, checkpoint, log)
        source = folder.checkpoints / str(checkpoint)
    if averaged and judged is None:
        raise TapeError(f"the evaluation params in {working.memory} are missing or damaged; {RECOMPUTE}")
    recorded = log.current if checkpoint is None else log.checkpoints[checkpoint]
    try:
        frozen = recorded_frozen(folder.path, header)
    except PartArrayDamaged as error:
        raise TapeError(str(error)) from error
    except ConfigError as error:
        raise TapeError(f"{error}; {RECOMPUTE}") from error
    initial = [] if all(version for version, _ in recorded) else _initial_digests(folder, header, len(flats), frozen)
    for fragment, (version, expected) in enumerate(recorded):
        if digest(flats[fragment]) != (expected if version else initial[fragment]):
            raise TapeError(f"{source} is damaged: fragment {fragment} differs from its recorded hash; {RECOMPUTE}")
    merges = sum(version for version, _ in recorded)
    weights = run_weights(header, flats, merges, frozen, judged if averaged else None)
    return with_counters(weights, judged or flats, header, folder.path, checkpoint)


def final_params(tape: xr.DataTree) -> dict[str, np.ndarray] | None:
    """Return the stored weights if they are intact, and those after the last merge of this tape; else None."""
    source = folder_of(tape)
    if source is None or not tape.attrs["closed"] or tape["events"].dataset["epoch"].values.any():
        return None  # after a rollback, the last merge may not be in the stored weights
    try:
        weights = stored_weights(source)
        unchanged = RunFolder(source).journal.stat().st_size == tape.attrs["journal_offset"]
    except ConfigError, TapeError:
        return None
    return weights.params if unchanged and weights.run_id == tape.attrs["run_id"] else None


def _open_slots(folder: RunFolder, header: dict[str, Any], fragments: int) -> list[FragmentSlots]:
    try:
        return read_slots(folder.slots, fragmentation_of_header(header, fragments).sizes)
    except FileNotFoundError as error:
        raise TapeError(f"{folder.path} stores no weights: it has no file slots; {RECOMPUTE}") from error
    except (ConfigError, OSError) as error:
        raise TapeError(f"cannot read the stored weights: {error}; {RECOMPUTE}") from error


def _copy(slots: Sequence[FragmentSlots], versions: Sequence[int]) -> list[np.ndarray] | None:
    flats = [np.empty(fragment.theta.shape[1], np.float32) for fragment in slots]
    copied = (fragment.read(version, flat) for fragment, version, flat in zip(slots, versions, flats, strict=True))
    return flats if all(copied) else None


class _StoredFragments(NamedTuple):
    """Fragments (size,) at which a run trains, and at which it is judged; the latter None if they are damaged."""

    thetas: list[np.ndarray]
    judged: list[np.ndarray] | None


def _copy_judged(
    folder: RunFolder, slots: Sequence[FragmentSlots], versions: Sequence[int], thetas: list[np.ndarray]
) -> list[np.ndarray] | None:
    """Return the fragments at which these versions are judged; None if some are gone or damaged."""
    from workbench.algorithms.fragment_slots import RuleMemory, read_eval_params

    memory = RuleMemory(folder.memory)
    judged = []
    for p, version in enumerate(versions):
        flat = read_eval_params(slots[p], memory, p, version, thetas[p])
        if flat is None:
            return None
        judged.append(flat)
    return judged


def _explain_merges_on_shards(folder: RunFolder) -> str:
    """Return why the syncer's slots lack the last merges of a run with shards, and how to get weights."""
    if being_written(folder.path):
        return (
            f"the last merges of {folder.path} are on its shards until the run ends or is stopped; export a "
            "checkpoint (--checkpoint N), which `workbench checkpoint RUN` makes of a running run"
        )
    return (
        f"{folder.path} ended without getting its last merges back from its shards; resume it and stop it, or export "
        f"a checkpoint (--checkpoint N); {RECOMPUTE}"
    )


def _read_current(folder: RunFolder, header: dict[str, Any], log: MergeLog) -> _StoredFragments:
    for _ in range(READS_MAX):
        is_behind = read_link(folder) is not None and being_written(folder.path)
        if is_behind:
            time.sleep(COPY_WAIT_S)
        slots = _open_slots(folder, header, len(log.current))  # anew: only then does NFS show another machine's writes
        versions = [version for version, _ in log.current]
        flats = _copy(slots, versions)
        judged = flats and _copy_judged(folder, slots, versions, flats)
        if flats is None and log.has_shards and header["clock"] == "real" and not is_behind:
            raise TapeError(_explain_merges_on_shards(folder))
        if not judged and (log.catch_up() or is_behind):
            continue
        if flats is None:
            raise _VersionMissing(f"{folder.slots} is damaged: it lacks a version that the journal names; {RECOMPUTE}")
        return _StoredFragments(flats, judged)
    raise _VersionMissing(
        f"{folder.path} merges faster than its weights can be copied; export a checkpoint (--checkpoint N)"
    )


def _read_checkpoint(folder: RunFolder, number: int, log: MergeLog) -> _StoredFragments:
    try:
        arrays = read_syncer_arrays(folder, number)
    except CheckpointDamaged as error:
        raise TapeError(str(error)) from error
    if number not in log.checkpoints:
        raise TapeError(f"checkpoint {number} of {folder.path} is not recorded as complete")
    thetas = [arrays[f"theta/{p}"].copy() for p in range(len(log.current))]
    memories = [arrays.get(f"outer/{p}/memory", np.zeros(0, np.uint8)).data for p in range(len(thetas))]
    return _StoredFragments(thetas, list(map(select_eval_params, thetas, memories, strict=True)))


def _initial_digests(
    folder: RunFolder, header: dict[str, Any], fragments: int, frozen: Mapping[str, np.ndarray]
) -> list[int]:
    """Return the digest of each fragment before its first merge; the header has only one for all together."""
    flats = _copy(_open_slots(folder, header, fragments), [0] * fragments) if folder.slots.exists() else None
    if flats is None:
        from workbench.training.tensors.initial_weights import initial_weights  # loads JAX

        flats = initial_weights(from_toml(header["config"]), folder.path)
    if f"{initial_digest(flats, frozen):016x}" != header["initial_digest"]:
        raise TapeError(f"the initial weights of {folder.path} differ from their recorded hash; {RECOMPUTE}")
    return [digest(flat) for flat in flats]


def save_tensors(tensors: Mapping[str, np.ndarray], path: Path, metadata: dict[str, str]) -> None:
    """Write a safetensors file; `OSError` if that fails."""
    from safetensors import SafetensorError
    from safetensors.numpy import save_file

    # safetensors writes an array's buffer as it is, without regard to its strides
    contiguous = {name: np.asarray(tensor, order="C") for name, tensor in tensors.items()}
    try:
        save_file(contiguous, path, metadata)
    except SafetensorError as error:
        raise OSError(f"cannot write {path}: {error}") from error
    sync_to_disk(path)  # the library ignores an error at close, which is where NFS reports a full quota


def write_safetensors(weights: RunWeights, path: Path) -> None:
    """Write the weights under their own names, with the run's configuration."""
    save_tensors(weights.params, path, weights.metadata)
