"""State that differs between the ranks of a learner, as that of an optimiser which each rank keeps for its own rows.

The ranks compare digests whenever their state is asked for, since it may begin to differ at any step. If all agree,
the state is that of rank 0, and fits any number of ranks. Otherwise it has a description for each rank, and each
distinct leaf once.
"""

from __future__ import annotations

import hashlib
import json
from typing import TYPE_CHECKING, Any

import numpy as np

from workbench_loop.carried import optimizer_part
from workbench_loop.notices import warn
from workbench_loop.state import ALL_ROWS, ScriptState, refuse_opt_state

if TYPE_CHECKING:
    from workbench_loop.torch_ranks import TorchRanks


def leaf_digest(leaf: np.ndarray) -> str:
    state = hashlib.sha256(f"{leaf.dtype.name} {leaf.shape}".encode())
    state.update(np.ascontiguousarray(leaf).reshape(-1).view(np.uint8).data)
    return state.hexdigest()[:32]


def gather_states(ranks: TorchRanks, description: Any, leaves: list[np.ndarray]) -> tuple[Any, list[np.ndarray]]:
    """Return on rank 0 the state of all ranks; each calls this with its result of `CarriedState.describe`."""
    states = ranks.exchange([description, [leaf_digest(leaf) for leaf in leaves]])
    if _are_equal(states):
        return description, leaves
    gathered: list[np.ndarray] = []
    places: dict[str, int] = {}  # in the gathered leaves, by digest
    for rank, (_, digests) in enumerate(states):
        unseen = {digest: index for index, digest in enumerate(digests) if digest not in places}
        places.update({digest: place for place, digest in enumerate(unseen, len(places))})
        gathered += ranks.collect(rank, [leaves[index] for index in unseen.values()] if rank == ranks.rank else [])
    return {"ranks": [[own, [places[digest] for digest in digests]] for own, digests in states]}, gathered


def state_of_rank(description: Any, leaves: list[np.ndarray], rank: int = 0) -> tuple[Any, list[np.ndarray]]:
    """Return a rank's part of a result of `gather_states`. A rank that the state lacks gets that of another."""
    if not _is_by_rank(description):
        return description, leaves
    own, places = description["ranks"][rank % len(description["ranks"])]
    return own, [leaves[place] for place in places]


def require_rank_count(description: Any, count: int) -> None:
    """Refuse the state of an optimiser that is divided among another number of ranks."""
    if not _is_by_rank(description) or len(description["ranks"]) == count:
        return
    if not _are_equal([optimizer_part(*state) for state in description["ranks"]]):
        raise refuse_opt_state(
            f"it is divided among {len(description['ranks'])} ranks, and this copy has {count}; "
            "start all learners with the same number of ranks"
        )


def warn_of_unequal_params(ranks: TorchRanks, state: ScriptState) -> None:
    """Name a trained tensor that differs between the ranks, all of which must call this."""
    names = sorted(state.listing.shapes.keys() - set(state.listing.statistics))
    digests = ranks.exchange([leaf_digest(state.read(name, ALL_ROWS)) for name in names])
    for name, of_ranks in zip(names, zip(*digests)):
        if len(set(of_ranks)) > 1:
            warn(
                "unequal_ranks",
                f"the ranks have different values in {name}, but merges and restarts give all of them those of rank 0; "
                "keep the params equal, as DDP does, or shard them with FSDP2",
            )
            return


def _is_by_rank(description: Any) -> bool:
    return isinstance(description, dict) and "ranks" in description


def _are_equal(values: list[Any]) -> bool:
    return len({json.dumps(value, sort_keys=True) for value in values}) == 1  # as text, NaN equals itself
