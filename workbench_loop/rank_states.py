"""State that differs between the ranks of a learner, as that of an optimiser which each rank keeps for its own rows.

The ranks compare digests whenever their state is asked for, since it may begin to differ at any step. If all agree,
the state is that of rank 0, and fits any number of ranks. Otherwise it has each distinct leaf once, and its description
is ``{"ranks": [[description, indices of its leaves], ...]}``, with an entry for each rank.
"""

from __future__ import annotations

import hashlib
import json
from typing import TYPE_CHECKING, Any

import numpy as np

from workbench_loop.carried_state import extract_opt_state
from workbench_loop.state import FlatState, Leaves, LoopRefusal, ScriptState, opt_state_refusal

if TYPE_CHECKING:
    from workbench_loop.torch_ranks import TorchRanks


def compute_leaf_digest(leaf: np.ndarray) -> str:
    hasher = hashlib.sha256(f"{leaf.dtype.name} {leaf.shape}".encode())
    hasher.update(np.ascontiguousarray(leaf).reshape(-1).view(np.uint8).data)
    return hasher.hexdigest()[:32]


def gather_states(ranks: TorchRanks, description: Any, leaves: Leaves) -> FlatState:
    """Return on rank 0 the state of all ranks, all of which must call this.

    Parameters
    ----------
    ranks
        The learner's ranks.
    description, leaves
        This rank's result of `CarriedState.flatten`.
    """
    summaries = ranks.all_gather([description, [compute_leaf_digest(leaf) for leaf in leaves]])
    if _are_all_equal(summaries):
        return description, leaves

    gathered: Leaves = []
    index_by_digest: dict[str, int] = {}  # into the gathered leaves
    entries = []
    for rank, (rank_description, digests) in enumerate(summaries):
        new_leaves = []
        for position, digest in enumerate(digests):
            if digest not in index_by_digest:
                index_by_digest[digest] = len(index_by_digest)
                if rank == ranks.rank:
                    new_leaves.append(leaves[position])
        gathered += ranks.send_to_rank_0(rank, new_leaves)
        entries.append([rank_description, [index_by_digest[digest] for digest in digests]])
    return {"ranks": entries}, gathered


def select_rank_state(description: Any, leaves: Leaves, rank: int = 0) -> FlatState:
    """Return one rank's state.

    Parameters
    ----------
    description, leaves
        A result of `gather_states`.
    rank
        The rank. If the state has fewer ranks, it is taken modulo their number.
    """
    if not _is_by_rank(description):
        return description, leaves
    entries = description["ranks"]
    rank_description, indices = entries[rank % len(entries)]
    return rank_description, [leaves[index] for index in indices]


def require_rank_count(description: Any, world_size: int) -> None:
    """Refuse the state of an optimiser that is divided among another number of ranks.

    ``description`` is from `gather_states`. If only the carried state differs between its ranks, any number fits.
    """
    if not _is_by_rank(description):
        return
    entries = description["ranks"]
    if len(entries) != world_size and not _are_all_equal([extract_opt_state(*entry) for entry in entries]):
        raise opt_state_refusal(
            f"it is divided among {len(entries)} ranks, and this copy has {world_size}; "
            "start all learners with the same number of ranks"
        )


def require_equal_params(ranks: TorchRanks, state: ScriptState) -> None:
    """Refuse a trained tensor that differs between the ranks, all of which must call this."""
    names = sorted(state.listing.shapes.keys() - set(state.listing.statistics))
    digests_by_rank = ranks.all_gather([compute_leaf_digest(state.read_tensor(name)) for name in names])
    for name, *digests in zip(names, *digests_by_rank):
        if len(set(digests)) > 1:
            raise LoopRefusal(
                "unequal_ranks",
                f"the ranks have different values in {name}, but merges and restarts give all of them those of rank 0; "
                "keep the params equal, as DDP does, or shard them with FSDP2",
            )


def _is_by_rank(description: Any) -> bool:
    """Return whether a result of `gather_states` has an entry for each rank, since their states differed."""
    return isinstance(description, dict) and "ranks" in description


def _are_all_equal(values: list[Any]) -> bool:
    return len({json.dumps(value, sort_keys=True) for value in values}) == 1  # as text, NaN equals itself
