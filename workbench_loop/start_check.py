"""The check that a copy begins where the run's first copy began.

Every copy gets the run's weights and its place in the loop. It makes or loads its first opt_state and its schedules
itself, so these are compared.
"""

from __future__ import annotations

import hashlib
import json
import math
from typing import TYPE_CHECKING, Any

import numpy as np

from workbench_loop.carried_state import CarriedState
from workbench_loop.loaded_files import digest_loaded_checkpoints, find_differing_files, format_paths
from workbench_loop.local_tensors import SAMPLED_VALUES
from workbench_loop.plan import CopyPlan, StartState
from workbench_loop.rank_states import compute_leaf_digest
from workbench_loop.script_warnings import warn
from workbench_loop.state import Leaves, LoopRefusal, ScriptState

if TYPE_CHECKING:
    from workbench_loop.torch_ranks import TorchRanks


class StartCheck:
    """Compares this copy's start with the first copy's. All ranks build it together, and come to the same verdicts.

    Parameters
    ----------
    plan
        It has the first copy's start, unless this is the first copy.
    state, carried
        The script's state at ``join``.
    ranks
        The learner's ranks, if it has several.

    Attributes
    ----------
    own
        The state with which this copy has joined.
    has_own_state
        False while the copy has the opt_state of a peer or of one of the run's checkpoints.
    recount_refusal
        The refusal for a new run, if the trial's script has resumed and counts from 0 again; else None.
    """

    def __init__(self, plan: CopyPlan, state: ScriptState, carried: CarriedState, ranks: TorchRanks | None) -> None:
        self._plan = plan
        self.has_own_state = True
        self.recount_refusal: LoopRefusal | None = None
        description, leaves = state.get_opt_state()
        objects, object_leaves = carried.flatten_objects()
        rank_start = [
            _compute_digest(description=None, leaves=leaves),
            _compute_digest([description, objects], object_leaves),
            digest_loaded_checkpoints(),
        ]
        rank_starts = [rank_start] if ranks is None else ranks.all_gather(rank_start)
        opt_state_digests, other_digests, files_by_rank = zip(*rank_starts)
        self.own = StartState(
            # These are sets, since learners may have different numbers of ranks.
            moments=_compute_digest(sorted(set(opt_state_digests)), leaves=[]),
            others=_compute_digest(sorted(set(other_digests)), leaves=[]),
            schedules=state.get_schedule_starts(),
            files={path: digest for files in files_by_rank for path, digest in files.items()},
        )
        self._first = plan.start or self.own
        self._has_loaded_opt_state = plan.is_trial and bool(self.own.files) and _has_seen_gradients(leaves)

    def require_same_start(self) -> None:
        """Refuse a copy whose schedules, opt_state or carried state began otherwise than the first copy's.

        The last two count only if the copy has not taken them from a peer or a checkpoint of the run. They are refused
        only if it has also read other checkpoint files. With the same files, another opt_state gets a warning.
        """
        own = self.own
        first = self._first
        if own.schedules != first.schedules:
            raise self._other_start_refusal(
                f"its schedules begin at {own.schedules}, and the run's at {first.schedules}"
            )
        has_other_opt_state = own.opt_state_digest != first.opt_state_digest
        if not self.has_own_state or (not has_other_opt_state and own.others == first.others):
            return
        if find_differing_files(first.files, own.files):
            raise self._other_start_refusal("it begins with another opt_state or carried state than the run")
        if has_other_opt_state:
            warn(
                "unseeded_opt_state",
                "the script's opt_state at join differs from one start to the next, so its copies begin differently "
                "and a replay may differ; seed it, or load it from a file that does not change",
            )

    def check_loop_length(self, alone: float | range, unit: str) -> None:
        """Check the argument of `Learner.steps` or `Learner.epochs`; ``unit`` is the name of that method.

        A count that differs from the first copy's is refused if this copy has read other checkpoint files. The trial
        notes a script that has resumed and passes a count, which begins at 0 again. A range is not checked.
        """
        if isinstance(alone, range):  # it says where the loop begins
            return
        # A script that counts what is left adds its own offset, which the run cannot set back.
        length = getattr(self._plan.shape, unit)
        files = self.own.files
        if length not in (0, alone) and find_differing_files(self._first.files, files):
            raise self._other_start_refusal(f"its loop has {alone} {unit}, and the run's {length}")

        # Some scripts step a new scheduler once before their loop.
        is_resumed = self._has_loaded_opt_state or max(self.own.schedules, default=0) > 1
        if self._plan.is_trial and is_resumed:
            total = alone if 0 < alone < math.inf else "total"
            source = f" (it has read {format_paths(files)})" if files else ""
            self.recount_refusal = LoopRefusal(
                "counts_from_zero",
                f"the script has resumed{source}, but learner.{unit}({alone}) counts from 0 again; to go on where it "
                f"stopped, write learner.{unit}(range(done, {total})), and to begin anew, range(0, {total})",
            )

    def _other_start_refusal(self, difference: str) -> LoopRefusal:
        return LoopRefusal("other_start", f"{difference}; {format_start_advice(self._first, self.own)}")


def empty_loop_refusal(loop_name: str) -> LoopRefusal:
    """Return the refusal of an empty loop, as a script has that resumes from its final checkpoint."""
    message = f"{loop_name} has nothing left to train; make it longer"
    files = digest_loaded_checkpoints()
    if files:
        message += f", or move {format_paths(files)} away to begin anew"
    return LoopRefusal("bad_argument", message)


def format_start_advice(first: StartState, other: StartState) -> str:
    """Return what to do about a copy that begins elsewhere than the first, with the files that differ."""
    paths = find_differing_files(first.files, other.files)
    if not paths:
        return "give it the flags and the checkpoint that the first copy had, or none if that had none"
    if set(first.files).isdisjoint(paths):
        return f"it has loaded {format_paths(paths)}, which the first copy did not; move that away"
    return f"it has not found {format_paths(paths)} as the first copy did; put back what that copy loaded"


def _compute_digest(description: Any, leaves: Leaves) -> str:
    text = json.dumps([description, [compute_leaf_digest(leaf) for leaf in leaves]], sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def _has_seen_gradients(leaves: Leaves) -> bool:
    """Return whether an opt_state was trained. New moments are constants or identities, and new counts are 0."""
    counts = [leaf for leaf in leaves if leaf.dtype.kind == "i" and leaf.ndim == 0]
    if counts and not any(counts):
        return False
    # An identity matrix has two distinct values, so more than two come from training.
    return any(len(np.unique(leaf.flat[:SAMPLED_VALUES])) > 2 for leaf in leaves if leaf.dtype.kind not in "biu")
