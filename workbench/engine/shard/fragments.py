"""The fragments that a shard holds, and their copies on the way to and from the syncer."""

from pathlib import Path

import numpy as np

from workbench.algorithms.eval_memory import split_eval_params
from workbench.algorithms.fragment_slots import RuleMemory, map_slots
from workbench.algorithms.fragment_versions import OUTER_VECTORS, OuterState
from workbench.algorithms.fragments import from_manifest
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.engine.transport.shard_messages import FragmentCopy, ShardSetup
from workbench.errors import ConfigError
from workbench.host.cores import total_memory
from workbench.protocol.records import label_of_shard
from workbench.protocol.syncer.shards import select_shard_sizes
from workbench.tape.checkpoints.journal_digests import holds_version
from workbench.tape.run_folder import RunFolder
from workbench.tape.shard_folders import drop_fragments
from workbench.utils.formatting import byte_size


class ShardFragments:
    """The arithmetic of one shard, in the slots of its ``folder``.

    Attributes
    ----------
    sizes
        Parameters of each fragment of the model; 0 for those of other shards, which take no room here.
    lacking
        Its fragments whose current versions the syncer has yet to send.
    is_new
        Whether the folder had no fragments before.
    """

    def __init__(self, folder: Path, shard: int, setup: ShardSetup) -> None:
        fragmentation = from_manifest(setup.manifest, len(setup.digests))
        files = RunFolder(folder)
        self.sizes = select_shard_sizes(fragmentation.sizes, shard, setup.shards)
        _check_memory(shard, sum(self.sizes))
        self.slots_path = files.slots
        self.is_new = not files.slots.exists()
        try:
            slots = map_slots(files.slots, self.sizes, setup.slot_count, OUTER_VECTORS)
        except ConfigError:  # the file was cut short
            drop_fragments(folder)
            slots = map_slots(files.slots, self.sizes, setup.slot_count, OUTER_VECTORS)
        memory = RuleMemory(files.memory)
        self.arithmetic = SyncerArithmetic(
            fragmentation,
            initial=(),
            slots=slots,
            memory=memory,
            update_codec=setup.update_codec,
            protects_statistics=setup.protects_statistics,
            healthy_change=setup.healthy_change,
        )

        self.lacking: set[int] = set()
        for fragment in range(shard, len(self.sizes), setup.shards):
            digests = setup.digests[fragment]
            # Numbers of versions repeat after a rollback, so only the digests tell. Version 0 has none.
            if digests.version and holds_version(slots[fragment], memory, fragment, digests):
                self.arithmetic.restore(fragment, digests.version)
            else:
                self.lacking.add(fragment)

    def install(self, copy: FragmentCopy) -> None:
        self.arithmetic.install(copy.fragment, copy.version, *unpack_copy(copy))
        self.lacking.discard(copy.fragment)


def _check_memory(shard: int, num_params: int) -> None:
    """Raise `ConfigError` unless this machine holds the copy of a shard's params that a checkpoint takes."""
    needed_bytes = 4 * num_params
    if needed_bytes > total_memory():
        line = (
            f"{label_of_shard(shard)} needs at least {byte_size(needed_bytes, 'GB')} of memory, and this machine has "
            f"{byte_size(total_memory(), 'GB')}; start the run with more shards"
        )
        raise ConfigError(line, code="conflict", key="shards")


def pack_copy(arithmetic: SyncerArithmetic, fragment: int, is_whole: bool = True) -> FragmentCopy:
    """Return views of a fragment's current version, which the next merge but one overwrites.

    Unless it ``is_whole``, it lacks the outer optimiser's state, and says that no outer step was made. No version after
    a merge has such digests, so a resume cannot take it for whole.
    """
    outer = arithmetic.view_outer_state(fragment)
    is_whole = is_whole or not outer.rule  # a state that was reset has no steps to deny
    if not is_whole:
        has_eval_params = split_eval_params(outer.memory)[0] is not None
        outer = OuterState(outer.rule, 0, outer.vectors[:0], outer.memory if has_eval_params else b"")
    return FragmentCopy(
        fragment=fragment,
        version=arithmetic.version(fragment),
        theta=arithmetic.theta(fragment).data,
        rule=outer.rule,
        steps=outer.steps,
        vectors=_view_bytes(outer.vectors),
        memory=memoryview(outer.memory),
        is_whole=is_whole,
    )


def _view_bytes(vectors: np.ndarray) -> memoryview:
    return np.ascontiguousarray(vectors).reshape(-1).data


def unpack_copy(copy: FragmentCopy) -> tuple[np.ndarray, OuterState]:
    """Return the params (size,) and the outer state of a copy."""
    theta = np.frombuffer(copy.theta, np.float32)
    vectors = np.frombuffer(copy.vectors, np.float32).reshape(-1, theta.size)
    return theta, OuterState(copy.rule, copy.steps, vectors, bytes(copy.memory))
