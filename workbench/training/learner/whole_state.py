"""A learner's state as a whole: at its start, for a peer, in a checkpoint, and after a corruption."""

from collections.abc import Container, Iterable, Mapping

import numpy as np

from workbench.algorithms.sound_values import is_sound
from workbench.training.checkpoints.states import OF_FOLD, OF_TRIGGER, StateArrays, StateReferences
from workbench.training.learner.bases import FragmentBases
from workbench.training.learner.contributions import ContributionEncoder
from workbench.training.learner.drift import DriftSummarizer
from workbench.training.learner.folds import FoldApplier
from workbench.training.learner.fragment_copies import copy_aligned
from workbench.training.learner.params import LearnerParams
from workbench.training.learner.publisher import FragmentPublisher


class WholeState:
    """Saver and loader of everything that a learner keeps, between two steps.

    The arrays belong to the objects that it is given. It decides which of them are saved, replaced or dropped together.
    """

    def __init__(
        self,
        params: LearnerParams,
        bases: FragmentBases,
        publisher: FragmentPublisher,
        contributions: ContributionEncoder,
        folds: FoldApplier,
        drift: DriftSummarizer,
    ) -> None:
        self._params = params
        self._bases = bases
        self._publisher = publisher
        self._contributions = contributions
        self._folds = folds
        self._drift = drift

    def load(self, flat_fragments: list[np.ndarray]) -> None:
        """Set all params to copies of fragments (size,), with a fresh opt_state. None counts as the syncer's."""
        for fragment, values in enumerate(flat_fragments):
            self.adopt(fragment, values)
        self.reset_opt_state()

    def adopt(self, fragment: int, values: np.ndarray) -> None:
        """Set a fragment to a copy of values (size,) that are not from the syncer.

        This drops the version that was folded last, the copies for pulls, and the states of codec, fold and trigger.
        """
        adopted = copy_aligned(values)
        self._bases.keep_adopted(fragment, adopted)
        self._params.write_fragment(fragment, adopted)
        self._params.trainer.remember_fold(self._params.layouts[fragment].names)

        self._bases.drop_base(fragment)
        self._contributions.drop_captures(fragment)
        self._publisher.drop_due_copies(fragment)
        self._drop_part_states(fragment)
        self._params.pending_gradient.clear()

    def adopt_peer(self, state: StateArrays, fragments: list[int]) -> None:
        """Take a peer's opt_state, and its params of these fragments, which count as no version of the syncer.

        The state of another model or optimiser raises `ValueError`.
        """
        self.load_opt_state(state.opt_state)
        for fragment in fragments:
            self.adopt(fragment, state.parameters[fragment])

    def renew(self) -> None:
        """Replace a corrupt state: each fragment goes back to the values last received, with a fresh opt_state."""
        for fragment, values in self._bases.last_received.items():
            self._params.write_fragment(fragment, values)
            self._publisher.drop_due_copies(fragment)
            self._drop_part_states(fragment)
        self._params.pending_gradient.clear()
        self.reset_opt_state()

    def reset_opt_state(self) -> None:
        self._params.trainer.set_opt_state(None)

    def read_opt_state(self) -> list[np.ndarray]:
        """Return the leaves of the opt_state on the host. The caller must not write them."""
        return [np.asarray(leaf) for leaf in self._params.trainer.opt_state()]

    def load_opt_state(self, leaves: list[np.ndarray]) -> None:
        """Copy the opt_state from a result of `read_opt_state`; `ValueError` for that of another model or optimiser."""
        # Without an opt_state, any leaves are a pending gradient, which needs its own counters: see `restore`.
        if self._params.sends_gradient:
            return
        self._params.trainer.set_opt_state(leaves)

    def is_sound(self, state: StateArrays) -> bool:
        """Return whether a state, this learner's or a peer's, shows no corruption.

        Its params must be finite and below 2^63. The trainer judges all leaves of ``state.opt_state``.
        """
        return all(map(is_sound, state.parameters)) and self._params.trainer.accepts(state.opt_state)

    def hold(self, captured: Iterable[tuple[int, int]] | None = None) -> StateReferences:
        """Return references to the learner's present state, which another thread may read while training goes on.

        Parameters
        ----------
        captured
            None for a peer, which gets only params and opt_state. For a checkpoint, the (fragment, local step) of the
            contributions that belong to it; `LookupError` is raised if one is not kept. A checkpoint also gets the
            versions folded last, the copies of due fragments, the states of codec, fold and trigger, and any pending
            gradient.
        """
        params = self._params.trainer.held_params()
        opt_state = self._params.trainer.opt_state()
        if captured is None:
            return StateReferences(tensors=params, opt_state=opt_state, bases={}, captured={})

        bases = self._bases.hold()
        captures = self._contributions.hold_captures(captured)
        part_states = self._hold_part_states(captures)
        due_copies = self._publisher.hold_due_copies()
        return StateReferences(
            tensors=params,
            opt_state=[*opt_state, *self._params.pending_gradient.leaves()],
            bases=bases,
            captured=due_copies | captures,
            coded=part_states,
        )

    def restore(self, state: StateArrays, local_step: int, base_versions: list[int]) -> None:
        """Restore and publish the learner's whole state from a checkpoint.

        Parameters
        ----------
        state
            The arrays that `hold` gave the checkpoint. Those of another model or optimiser raise `ValueError`.
        local_step
            The step after which they were taken.
        base_versions
            The version of each fragment that had been folded last, -1 for none.
        """
        # All arrays are copied, since a view would keep the checkpoint's file on the disk after its removal.
        self.load(state.parameters)
        self.load_opt_state(state.opt_state)
        if self._params.sends_gradient:
            self._params.pending_gradient.restore([leaf.copy() for leaf in state.opt_state])
        self._params.local_step = local_step

        self._bases.restore(state.bases, base_versions)
        for (fragment, step), stored_values in state.captured.items():
            values = copy_aligned(stored_values)
            self._contributions.restore_capture(fragment, step, values)
            # Only the machine knows which of them a PULL may still ask for.
            self._publisher.restore_due_copy(fragment, step, values)
        self._restore_part_states(state.coded)

        self._publisher.publish()

    def _hold_part_states(self, captured: Container[tuple[int, int]]) -> dict[tuple[int, int], bytes]:
        """Return the states of codec, fold and trigger that are not empty, with the keys of `StateArrays.coded`.

        ``captured`` has the (fragment, local step) of the contributions that belong to the checkpoint.
        """
        part_states = self._contributions.hold_codec_states(captured)
        for fragment, fold_state in self._folds.states.items():
            part_states[fragment, OF_FOLD] = fold_state
        for fragment, trigger_state in self._drift.states.items():
            part_states[fragment, OF_TRIGGER] = trigger_state
        return {key: part_state for key, part_state in part_states.items() if part_state}

    def _restore_part_states(self, part_states: Mapping[tuple[int, int], np.ndarray]) -> None:
        """Give codec, fold and trigger copies of their states, uint8 (nbytes,), from `StateArrays.coded`."""
        for (fragment, key), stored_state in part_states.items():
            part_state = stored_state.tobytes()
            if key == OF_FOLD:
                self._folds.states[fragment] = part_state
            elif key == OF_TRIGGER:
                self._drift.states[fragment] = part_state
            else:
                self._contributions.restore_codec_state(fragment, key, part_state)

    def _drop_part_states(self, fragment: int) -> None:
        """Let codec, fold and trigger begin a fragment without a state."""
        self._contributions.drop_codec_states(fragment)
        self._folds.states.pop(fragment, None)
        self._drift.states.pop(fragment, None)
