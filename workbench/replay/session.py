"""`Replayed`, the lazy result of `replay`.

A run is recomputed only as far as its results are asked for, and from the nearest checkpoint where they allow it.
"""

import logging
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench import display
from workbench.algorithms.companions import with_eval_offsets
from workbench.algorithms.flat_tensors import add_frozen_tensors, tensors_by_name
from workbench.algorithms.logged.entries import LOGGED, get_entries
from workbench.errors import ReplayDiffers
from workbench.protocol.rules import is_earlier
from workbench.replay.approximation import ApproximationCheck
from workbench.replay.checks import ReplayChecks, complete_checks
from workbench.replay.differences import DifferenceLog
from workbench.replay.environment import environment_differences, prepare_replay
from workbench.replay.evaluations import read_logged_evaluations
from workbench.replay.execution import Execution, Progress
from workbench.replay.extent import Extent, Extents, Upto, count_steps_in_cut, find_causal_past, resolve_merge
from workbench.replay.machines import rerun_machines
from workbench.replay.program import ProgramStep
from workbench.replay.report import ReplayReport, build_report
from workbench.replay.starting_point import StartingPoint
from workbench.replay.version_cache import KEPT_BYTES, KeptVersion, VersionCache
from workbench.tape.recorded_run import verify_journal
from workbench.tape.rule_revision import read_tape_rules
from workbench.tape.slices.tape import sliced
from workbench.utils.call_scope import call_scope

logger = logging.getLogger(__name__)


class _Pass:
    """One pass over a range of the tape: an execution, which only moves forwards, and a cache of what it merged.

    Merges are numbered as the rows of the tape's /merges, wherever the pass starts.
    """

    def __init__(self, execution: Execution, kept_bytes: int) -> None:
        self.execution = execution
        self.first_merge = execution.programs.first_merge
        self.cache = VersionCache(execution.initial, execution.programs, limit_bytes=kept_bytes)
        self.is_closed = False

    @property
    def next_merge(self) -> int:
        """The first merge of the tape that this pass has yet to execute."""
        return self.first_merge + self.execution.syncer.merges

    def has_in_range(self, merge: int) -> bool:
        """Return whether a merge is in the range of this pass, be it executed already or not."""
        end_merge = self.first_merge + len(self.execution.merges)
        return self.first_merge <= merge < end_merge

    def can_reach(self, merge: int) -> bool:
        """Return whether this pass would execute a merge if it continued."""
        if self.is_closed:
            return False
        return self.has_in_range(merge) and self.next_merge <= merge

    def cache_last_merge(self) -> None:
        """Add the fragment that was just merged to the cache."""
        syncer = self.execution.syncer
        merge_step = self.execution.merges[syncer.merges - 1]
        fragment = merge_step.record.fragment
        self.cache.add_version(
            merge_step,
            params=syncer.arithmetic.theta(fragment),
            eval_params=syncer.arithmetic.eval_params(fragment),
        )

    def explain_unreachable(self, merge: int) -> str:
        """Return the message for a merge that this pass did not reach, with its first difference from the tape."""
        first_difference = self.execution.findings.first
        if first_difference is None:
            return f"merge {merge} cannot be replayed: the tape ends before it"
        return f"merge {merge} cannot be replayed: {first_difference.text()}"

    def close(self) -> None:
        """End the execution for good. The cache stays readable."""
        self.is_closed = True
        self.execution.close()


class Shortcuts(NamedTuple):
    """Means to replay from a checkpoint: ``extents`` chooses a range of the tape, ``build_execution`` sets it up."""

    extents: Extents
    build_execution: Callable[[Extent], Execution]


class Replayed:
    """Lazy replay of a run: it is recomputed as far as the results that are asked for need it.

    All attributes of its `report`, a `ReplayReport`, can be read directly: ``wb.replay(run).bit_exact``. The first one
    that is read executes the rest of the replay. `weights` executes only what leads to the merge that is asked for.

    Parameters
    ----------
    tape : xarray.DataTree
        Tape of the run.
    build_execution : callable
        Returns a fresh execution for the report.
    order, progress
        See `workbench.replay.exact.replay`.
    kept_bytes : int
        Size of the cache of merged fragments [bytes].
    shortcuts : Shortcuts, optional
        Given if the run has checkpoints from which a replay can start.
    is_whole : bool
        Whether the report covers the whole tape. It then includes the values that the state machines logged.
    since, upto : int or Cut, optional
        The range that was asked for, if it is not the whole tape.

    Attributes
    ----------
    weights_start : StartingPoint or None
        Starting point of the recomputation behind the latest request for weights after a merge.
    approximation : str
        Empty if the last weights that were returned are the run's. Otherwise it names the other environment that
        recomputed them, and the largest difference from the tape. It is also logged as a warning.

    Examples
    --------
    The merges from the nearest checkpoint to merge 41 are recomputed, then nothing more, then the whole run; `verify`
    raises where a digest differs::

        session = wb.replay("runs/first")
        session.weights(41)["embedding"].shape
        session.weights(40)
        session.verify()
    """

    def __init__(
        self,
        tape: xr.DataTree,
        build_execution: Callable[[], Execution],
        order: str | int = "journal",
        progress: Progress | None = None,
        kept_bytes: int = KEPT_BYTES,
        shortcuts: Shortcuts | None = None,
        is_whole: bool = False,
        since: Upto | None = None,
        upto: Upto | None = None,
    ) -> None:
        self._tape = tape
        self._build_execution = build_execution
        self._order = order
        self._progress = progress
        self._kept_bytes = kept_bytes
        self._shortcuts = shortcuts
        self._is_whole = is_whole
        self._since = since
        self._upto = upto

        self._main_pass: _Pass | None = None  # covers the range of the report
        self._shortcut_pass: _Pass | None = None  # leads from a checkpoint to weights that were asked for
        if shortcuts is None:
            # Every result will need the main pass. Building it now refuses an unreadable tape at once.
            self._main_pass = self._build_main_pass()

        self._report: ReplayReport | None = None
        self.weights_start: StartingPoint | None = None
        self.approximation = ""
        self._final_approximation = ""  # the value of `approximation` for the final weights
        self._approximation_check = ApproximationCheck(tape)

    @property
    def report(self) -> ReplayReport:
        """Report of the comparison with the tape. The first access executes the rest of the replay."""
        if self._report is None:
            self._report = self._execute_all()
        return self._report

    def verify(self) -> ReplayReport:
        """Execute everything and return the report if every value equals the tape's.

        Raises
        ------
        ReplayDiffers
            A value differs, or there was nothing to compare. The message has the verdict and the first difference.
        """
        return self.report.verify()

    @call_scope()
    def check_all(self, head: str | None = None, weights_only: bool = False) -> ReplayChecks:
        """Check the weights, the protocol's decisions and the journal's hash chain, as ``workbench replay`` does.

        Parameters
        ----------
        head : str, optional
            A head of the hash chain that you have noted, as ``workbench inspect`` prints it [hex].
        weights_only : bool
            Whether to leave out the protocol's decisions.

        Returns
        -------
        ReplayChecks
            ``has_failed`` is True where the command's exit code is 1. ``report``, ``protocol`` and ``journal`` have the
            result of each check, and ``not_checked`` names what was left out.

        Raises
        ------
        ConfigError
            ``head`` is given, but the tape has no journal beside it.
        """
        journal = verify_journal(self._tape, head)
        prepare_replay(self._tape)
        return complete_checks(self._tape, self.report, journal, self._since, self._upto, weights_only)

    def flat_weights(self, merge: int | None = None) -> list[np.ndarray]:
        """Return the global weights just after a merge, by fragment.

        They are recomputed from the nearest checkpoint before it, and compared with the tape from there on. In
        another environment than the run's they may be an `approximation`. With an optimiser that averages, they are its
        training params.

        Parameters
        ----------
        merge : int, optional
            Row of /merges, from 0; negative counts from the end. By default the final weights.

        Returns
        -------
        list of arrays (size,), float32
            Read-only. Earlier merges are not recomputed while their fragments are kept.

        Raises
        ------
        ReplayDiffers
            The replay differs from the tape by more than 1e-6 in the run's own environment, or could not continue.
        TapeError
            There is no such merge.
        """
        if merge is None:
            return self._replay_final_weights().final
        versions, _execution = self._replay_versions(merge)
        return [version.params for version in versions]

    def judged_after(self, merge: int) -> list[np.ndarray]:
        """Return the evaluation params just after a merge, as an array (size,) for each fragment.

        They equal `flat_weights`, unless the outer optimiser averages. ``merge`` is a row of /merges, as there.
        """
        versions, _execution = self._replay_versions(merge)
        return [version.eval_params for version in versions]

    def weights(self, merge: int | None = None) -> dict[str, np.ndarray]:
        """Return the global weights just after a merge by tensor name, float32; see `flat_weights`.

        They include frozen tensors. With an optimiser that averages, they are its evaluation params.

        Parameters
        ----------
        merge : int, optional
            Row of /merges, from 0; negative counts from the end. By default the final weights.

        Returns
        -------
        dict of str to array, float32
            Each tensor in its own shape.
        """
        if merge is None:
            report = self._replay_final_weights()
            return dict(report.weights())

        versions, execution = self._replay_versions(merge)
        eval_params = [version.eval_params for version in versions]
        tensors = tensors_by_name(execution.fragmentation, eval_params)
        tensors = with_eval_offsets(tensors)
        return add_frozen_tensors(tensors, execution.frozen)

    def close(self) -> None:
        """End worker processes, if there are any. Results stay available."""
        for replay_pass in self._passes:
            replay_pass.close()

    def __repr__(self) -> str:
        if self._report is not None:
            return repr(self._report)
        merges_done = max((replay_pass.next_merge for replay_pass in self._passes), default=0)
        return f"<Replayed: {merges_done} of {self._merge_count} merges; read .report to replay the rest>"

    def _repr_html_(self) -> str:
        if self._report is None:
            return display.html(self)  # a placeholder, since showing the object must not start the replay
        return display.html(self._report)

    def __getattr__(self, name: str) -> Any:
        """Return an attribute of the report, which executes the rest of the replay."""
        if name.startswith("_"):  # notebooks and `copy` probe for such names, which must not start the whole replay
            raise AttributeError(name)
        return getattr(self.report, name)

    @property
    def _passes(self) -> list[_Pass]:
        """The passes that have been built, open or closed, with the main one first."""
        passes = (self._main_pass, self._shortcut_pass)
        return [replay_pass for replay_pass in passes if replay_pass is not None]

    @property
    def _merge_count(self) -> int:
        """Number of merges whose weights can be asked for."""
        if self._shortcuts is not None:
            return self._shortcuts.extents.count_merges()
        assert self._main_pass is not None  # without shortcuts, the constructor builds it
        return len(self._main_pass.execution.merges)

    def _build_main_pass(self) -> _Pass:
        """Return a new pass over the range of the report, with nothing executed yet."""
        return _Pass(self._build_execution(), self._kept_bytes)

    @call_scope()
    def _execute_all(self) -> ReplayReport:
        """Run the main pass to its end, close all passes, and return the report of the comparison with the tape."""
        prepare_replay(self._tape)
        if self._main_pass is None or self._main_pass.is_closed:
            self._main_pass = self._build_main_pass()

        execution = self._main_pass.execution
        execution.evaluations = read_logged_evaluations(self._tape)
        on_merge = partial(self._on_merge, self._main_pass)
        execution.run(self._order, on_merge)
        if self._is_whole:
            _compare_values_logged_in_state_machine(execution.local_findings, self._tape)

        report = build_report(execution, environment_differences(self._tape))
        self._final_approximation = self._approximation_check.describe(execution.findings)
        self.close()
        return report

    def _replay_final_weights(self) -> ReplayReport:
        """Return the report, which holds the final weights, and make `approximation` describe those weights."""
        report = self.report
        self._set_approximation(self._final_approximation)
        return report

    @call_scope()
    def _replay_versions(self, merge: int) -> tuple[list[KeptVersion], Execution]:
        """Return each fragment's version just after a merge, cached or recomputed, and the execution that made them.

        A negative ``merge`` counts from the end. This updates `approximation` and `weights_start`, and raises as
        `flat_weights` does.
        """
        merge = resolve_merge(merge, self._merge_count)
        prepare_replay(self._tape)

        replay_pass = self._find_cached_pass(merge)
        if replay_pass is None:
            replay_pass = self._execute_up_to(merge)
        versions = replay_pass.cache.find_versions(merge)
        if versions is None:
            raise ReplayDiffers(replay_pass.explain_unreachable(merge))

        execution = replay_pass.execution
        # This raises for a difference from the tape that the environment does not explain.
        approximation = self._approximation_check.check_and_describe(execution.findings)
        self._set_approximation(approximation)
        self.weights_start = execution.start
        return versions, execution

    def _find_cached_pass(self, merge: int) -> _Pass | None:
        """Return a pass whose cache has all fragments as they were just after a merge, if there is one."""
        for replay_pass in self._passes:
            if replay_pass.has_in_range(merge) and replay_pass.cache.find_versions(merge):
                return replay_pass
        return None

    def _execute_up_to(self, merge: int) -> _Pass:
        """Execute a merge and its causal past in the nearest pass, and return that pass."""
        replay_pass = self._choose_pass(merge)
        execution = replay_pass.execution
        on_merge = partial(self._on_merge, replay_pass)
        if not replay_pass.has_in_range(merge):
            execution.run(self._order, on_merge)  # to find a difference that the error can name
            raise ReplayDiffers(replay_pass.explain_unreachable(merge))

        merge_step = execution.merges[merge - replay_pass.first_merge]
        causal_past = find_causal_past(self._tape, merge_step.event, execution.programs.first_event)
        step_limits = count_steps_in_cut(execution.programs, causal_past)
        execution.run(self._order, on_merge, step_limits)
        return replay_pass

    def _choose_pass(self, merge: int) -> _Pass:
        """Return the pass that reaches a merge soonest.

        If no open pass can reach it, or if a checkpoint is nearer, a new pass replaces an old one.
        """
        candidates = [replay_pass for replay_pass in self._passes if replay_pass.can_reach(merge)]
        nearest = max(candidates, key=lambda replay_pass: replay_pass.next_merge, default=None)

        if self._shortcuts is None:
            if nearest is not None:
                return nearest
            self.close()
            self._main_pass = self._build_main_pass()  # without checkpoints, going back means starting again
            return self._main_pass

        merges_reached = None if nearest is None else nearest.next_merge
        shorter_extent = self._shortcuts.extents.choose_for_weights(merge, merges_reached)
        if shorter_extent is None:
            assert nearest is not None
            return nearest

        if self._shortcut_pass is not None:
            self._shortcut_pass.close()
        execution = self._shortcuts.build_execution(shorter_extent)
        self._shortcut_pass = _Pass(execution, self._kept_bytes)
        return self._shortcut_pass

    def _on_merge(self, replay_pass: _Pass, merges_done: int, merges_total: int) -> None:
        """Cache the merge that a pass has just executed, and report progress unless the report is already complete."""
        replay_pass.cache_last_merge()
        if self._progress is None or self._report is not None:
            return

        if replay_pass is not self._main_pass:
            merges_total = self._merge_count  # the total of a shortcut covers only a part of the tape
        self._progress(merges_done, merges_total)

    def _set_approximation(self, approximation: str) -> None:
        """Set the text that says why weights are approximate (empty if they are not); warn if it was empty before."""
        if approximation and not self.approximation:
            logger.warning("the weights are %s", approximation)
        self.approximation = approximation


def _compare_values_logged_in_state_machine(findings: DifferenceLog, tape: xr.DataTree) -> None:
    """Check the values that were logged by parts in the syncer's machine, such as a policy or a weight rule.

    A replay of the arithmetic never calls those parts. So the machines are run again, if any such value is on the tape.
    """
    details = sliced(tape).details.search(LOGGED)
    if not any(entry.get("machine") for detail in details.values() for entry in get_entries(detail)):
        return
    if is_earlier(read_tape_rules(tape)):  # these machines would call the parts at other times
        return
    report = rerun_machines(tape)
    if report.first_difference is None:
        return
    event = min(report.compared, report.records - 1)  # the machine may have made a record beyond the tape's end
    step = ProgramStep(event, tape.wb.records()[event])
    findings.add_contradiction(step, "protocol", f"the state machines differ ({report.first_difference})")
