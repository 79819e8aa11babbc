"""The check that a copy begins where the run's first copy began.

Every copy gets the run's weights and its place in the loop. It makes or loads its first opt_state and its schedules
itself, so these are compared.
"""

from __future__ import annotations

import hashlib
import json
from typing import TYPE_CHECKING, Any

import numpy as np

from workbench_loop.carried import CarriedState
from workbench_loop.loaded_files import differing_files, files_text, loaded_files
from workbench_loop.local_tensors import SAMPLED_VALUES
from workbench_loop.notices import warn
from workbench_loop.plan import CopyPlan, StartState
from workbench_loop.rank_states import leaf_digest
from workbench_loop.state import LoopRefusal, ScriptState

if TYPE_CHECKING:
    from workbench_loop.torch_ranks import TorchRanks


class StartCheck:
    """The state with which this copy has joined, ``own``. All ranks make it together, and come to the same verdicts.

    ``has_own_state`` is false while the copy has the opt_state of a peer or of one of the run's checkpoints.
    """

    def __init__(self, plan: CopyPlan, state: ScriptState, carried: CarriedState, ranks: TorchRanks | None) -> None:
        self._plan = plan
        self.has_own_state = True
        description, leaves = state.opt_state()
        objects, object_leaves = carried.describe_objects()
        of_rank = [_digest(None, leaves), _digest([description, objects], object_leaves), loaded_files()]
        opt_state_digests, others, files = zip(*([of_rank] if ranks is None else ranks.exchange(of_rank)))
        self.own = StartState(
            # learners may have different numbers of ranks
            moments=_digest(sorted(set(opt_state_digests)), []),
            others=_digest(sorted(set(others)), []),
            schedules=state.schedule_starts(),
            files={path: digest for digests in files for path, digest in digests.items()},
        )
        self._first = plan.start or self.own
        self._has_loaded_opt_state = plan.is_trial and bool(self.own.files) and _are_trained(leaves)

    def before_step(self) -> None:
        """Refuse a step that would follow from another past than the run's."""
        first = self._first
        if self.own.schedules != first.schedules:
            raise self._refusal(f"its schedules begin at {self.own.schedules}, and the run's at {first.schedules}")
        if not self.has_own_state or (
            self.own.opt_state_digest == first.opt_state_digest and self.own.others == first.others
        ):
            return
        if differing_files(first.files, self.own.files):
            raise self._refusal("it begins with another opt_state or carried state than the run")
        if self.own.opt_state_digest != first.opt_state_digest:
            warn(
                "unseeded_opt_state",
                "the script's opt_state at join differs from one start to the next, so its copies begin differently "
                "and a replay may differ; seed it, or load it from a file that does not change",
            )

    def check_loop(self, alone: float | range, unit: str) -> None:
        """Check the argument of `Learner.steps` or `Learner.epochs`; ``unit`` is the name of that method."""
        # A script that counts what is left adds its own offset, which the run cannot set back.
        length = getattr(self._plan.shape, unit)
        is_other_count = not isinstance(alone, range) and length not in (0, alone)
        if is_other_count and differing_files(self._first.files, self.own.files):
            raise self._refusal(f"its loop has {alone} {unit}, and the run's {length}")
        # Some scripts step a new scheduler once before their loop.
        is_resumed = self._has_loaded_opt_state or max(self.own.schedules, default=0) > 1
        if self._plan.is_trial and is_resumed and not isinstance(alone, range):
            source = f" (it has read {files_text(self.own.files)})" if self.own.files else ""
            warn(
                "counts_from_zero",
                f"the script has resumed{source}, but learner.{unit}({alone}) counts from 0 again; to go on where it "
                f"stopped, write learner.{unit}(range(done, {alone})), and to begin anew, range(0, {alone})",
            )

    def _refusal(self, difference: str) -> LoopRefusal:
        return LoopRefusal("other_start", f"{difference}; {start_advice(self._first, self.own)}")


def nothing_left(loop: str) -> LoopRefusal:
    """Return the refusal of an empty loop, as a script has that resumes from its final checkpoint."""
    files = loaded_files()
    advice = f", or move {files_text(files)} away to begin anew" if files else ""
    return LoopRefusal("bad_argument", f"{loop} has nothing left to train; make it longer{advice}")


def start_advice(first: StartState, other: StartState) -> str:
    """Return what to do about a copy that begins elsewhere than the first, with the files that differ."""
    paths = differing_files(first.files, other.files)
    if not paths:
        return "give it the flags and the checkpoint that the first copy had, or none if that had none"
    if set(first.files).isdisjoint(paths):
        return f"it has loaded {files_text(paths)}, which the first copy did not; move that away"
    return f"it has not found {files_text(paths)} as the first copy did; put back what that copy loaded"


def _digest(description: Any, leaves: list[np.ndarray]) -> str:
    text = json.dumps([description, [leaf_digest(leaf) for leaf in leaves]], sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def _are_trained(leaves: list[np.ndarray]) -> bool:
    """Return whether an opt_state has seen gradients. New moments are constants or identities, and new counts 0."""
    counts = [leaf for leaf in leaves if leaf.dtype.kind == "i" and not leaf.ndim]
    if counts and not any(counts):
        return False
    return any(len(np.unique(leaf.flat[:SAMPLED_VALUES])) > 2 for leaf in leaves if leaf.dtype.kind not in "biu")
