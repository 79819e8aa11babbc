"""Folding of the syncer's fragments into a learner's params."""

import numpy as np

from workbench.algorithms.custom_folds import FoldContext, apply_fold
from workbench.algorithms.custom_parts import RuleFailed
from workbench.algorithms.folds import FOLDS
from workbench.algorithms.logged.collector import LogCollector
from workbench.algorithms.logged.entries import LogEntry
from workbench.algorithms.merging import read_only
from workbench.algorithms.time_limit import TimeLimitExceeded
from workbench.errors import ConfigError
from workbench.training.learner.bases import FragmentBases
from workbench.training.learner.contexts import PartContexts
from workbench.training.learner.contributions import ContributionEncoder
from workbench.training.learner.fragment_copies import IncomingFragment, copy_aligned, copy_incoming
from workbench.training.learner.params import LearnerParams
from workbench.training.learner.publisher import FragmentPublisher


class FoldApplier:
    """Caller of built-in and custom folds, between two steps.

    Attributes
    ----------
    states
        The packed state of a custom fold, by fragment.
    logged
        What custom folds have logged since the last step.
    """

    def __init__(
        self,
        params: LearnerParams,
        bases: FragmentBases,
        publisher: FragmentPublisher,
        contributions: ContributionEncoder,
        contexts: PartContexts,
    ) -> None:
        self._params = params
        self._bases = bases
        self._publisher = publisher
        self._contributions = contributions
        self._contexts = contexts

        self.states: dict[int, bytes] = {}
        self.logged: list[LogEntry] = []
        self._error_message: str | None = None

    def fold(
        self,
        fragment: int,
        theta: np.ndarray | IncomingFragment,
        version: int,
        rule: str,
        alpha: float,
        reference_step: int | None,
        global_step: int = 0,
        time_s: float | None = None,
        elapsed: float | None = None,
    ) -> None:
        """Fold the syncer's fragment into the params, keep it as the new base, and publish the result.

        The opt_state stays as it is. With the learner's params ``local``, the built-in rules give:

        - ``overwrite``: theta, as in the paper's Algorithm 1 (arXiv 2604.21428);
        - ``blend``: alpha local + (1 - alpha) theta;
        - ``delay_corrected``: theta + (local - reference), but theta for a statistic.

        Parameters
        ----------
        fragment
            Index of the fragment.
        theta, version
            The syncer's values, float32 (size,), and their version. A plain array is copied first.
        rule
            One of the rules above, or a custom fold.
        alpha
            The share that a blend keeps. For a custom fold, 0 means to overwrite without calling it.
        reference_step
            Local step of the contribution that is the reference; `LookupError` if that is needed and not kept.
            With None the reference is the version folded last, or ``local`` before the first fold.
        global_step, time_s, elapsed
            The learner's global step, the run's time [s] and the spent share of its budget, for a custom fold.
        """
        incoming = theta if isinstance(theta, IncomingFragment) else copy_incoming(theta)
        update = incoming.theta

        fold_state = self.states.pop(fragment, b"")  # a built-in rule discards the state of a custom fold
        if rule == "overwrite":
            folded = update
        elif rule in FOLDS:
            local = self._params.read_fragment(fragment)
            folded = FOLDS[rule](local, update, self._get_reference(fragment, local, reference_step), alpha)
            if (
                rule == "delay_corrected"
            ):  # the learner and the others have closed the same gap, which would count twice
                for span in self._params.statistic_spans[fragment]:
                    folded[span] = update[span]
        elif alpha == 0:
            folded = update
            self.states[fragment] = fold_state
        else:
            ctx = self._make_fold_context(fragment, global_step, version, reference_step, time_s, elapsed)
            with LogCollector() as collector:
                folded, self.states[fragment] = self._call_custom_fold(rule, update, ctx, fold_state)
            self.logged += [{**entry, "fold": [fragment, version]} for entry in collector.entries]
        self._params.write_fragment(fragment, folded)
        self._params.trainer.remember_fold(self._params.layouts[fragment].names)

        self._bases.set_base(fragment, update, version)
        self._publisher.drop_due_copies(fragment)
        self._params.pending_gradient.clear()
        self._publisher.publish_fragment(fragment)

    def pop_logged(self) -> list[LogEntry]:
        """Return what custom folds have logged since the last call."""
        entries = self.logged
        self.logged = []
        return entries

    def pop_error_message(self) -> str | None:
        """Return the newest error of a custom fold since the last call, or None."""
        message = self._error_message
        self._error_message = None
        return message

    def _get_reference(self, fragment: int, local: np.ndarray, reference_step: int | None) -> np.ndarray:
        """Return the values (size,) from which a fold counts the learner's progress to its params ``local``.

        They are the params that it contributed after local step ``reference_step``, or else the version folded last.
        """
        if reference_step is not None:
            return self._contributions.get_captured(fragment, reference_step)
        base = self._bases.values[fragment]
        if base is None:  # no progress counts before the first fold
            return local
        return base

    def _make_fold_context(
        self,
        fragment: int,
        global_step: int,
        version: int,
        reference_step: int | None,
        time_s: float | None,
        elapsed: float | None,
    ) -> FoldContext:
        """Return the ``ctx`` of a custom fold. ``reference_step`` is the merged contribution's local step, if any."""
        base = self._bases.values[fragment]  # the syncer's version that was folded last
        if base is None:
            raise LookupError(f"fragment {fragment} has no base; a process takes in its first update by an overwrite")

        sent = None
        delay_steps = None
        if reference_step is not None:
            sent = read_only(self._contributions.get_captured(fragment, reference_step))
            delay_steps = self._params.local_step - reference_step

        part_context = self._contexts.make_for_fold(fragment, global_step, version, time_s, elapsed)
        return FoldContext(**vars(part_context), base=read_only(base), sent=sent, delay=delay_steps)

    def _call_custom_fold(
        self, rule: str, update: np.ndarray, ctx: FoldContext, fold_state: bytes
    ) -> tuple[np.ndarray, bytes]:
        """Return the folded fragment (size,) and the fold's next packed state.

        ``update`` is the syncer's params, not a difference.
        If the function fails, the result is the update and the old state, and the next step records the error. But
        `RuleFailed` is raised if it cannot be loaded or takes too long, since a replay would not fail in the same way.
        """
        try:
            # The copy of the params gets no name, so that it is freed before the result is copied.
            folded, next_state = apply_fold(
                rule, self._params.read_fragment(ctx.fragment), read_only(update), ctx, fold_state
            )
        except RuleFailed as error:
            if isinstance(error.__cause__, ConfigError | TimeLimitExceeded):
                raise
            self._error_message = str(error)
            return update, fold_state

        # A copy, since a device may use the array in place, and the function may write its own again.
        return copy_aligned(folded), next_state
