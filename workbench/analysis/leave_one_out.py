"""Validation loss of merges with and without each contribution, by exact replay."""

import math
from collections.abc import Collection, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import numpy as np
import xarray as xr

from workbench.algorithms.custom_parts import RuleFailed, staleness_discount, weighs_by_counts, weight_rule
from workbench.algorithms.eval_memory import select_eval_params
from workbench.algorithms.merging import MergeRow, MergeSettings
from workbench.analysis.tables import config_of, read_validation_set, tables_of
from workbench.config.combinations import has_rows
from workbench.replay.approximation import ApproximationCheck
from workbench.replay.environment import check_training
from workbench.replay.exact import open_with_programs
from workbench.replay.execution import Replay
from workbench.replay.extent import compare_merge_table, count_steps_in_cut, resolve_cut
from workbench.replay.program import ProgramStep
from workbench.replay.report import ReplayDiffers
from workbench.tape import TapeError
from workbench.tape.loss_gain_file import LossGainFile, MergeLosses
from workbench.tape.run_files import folder_of
from workbench.training.programs import open_program
from workbench.utils.call_scope import call_scope
from workbench.utils.progress import QUIET_S, ProgressCallback, reporting


def check_measurable(tape: xr.DataTree) -> None:
    """Refuse a tape on which no contribution can be left out of its merge (`TapeError`)."""
    try:
        check_training(tape)
    except TapeError as error:
        raise TapeError(f"there is no loss_gain, which is computed by replay: {error}") from error
    topology = config_of(tape).topology
    if has_rows(topology):
        raise TapeError(
            f"there is no loss_gain under topology = {topology}: each learner has params of its own, and the mixing "
            "of an exchange is defined only with all its learners; tape.wb.consensus() measures such runs"
        )


@call_scope()
def merge_losses(
    tape: xr.DataTree, merges: Collection[int], trust: Any, data: str | Path | None, progress: ProgressCallback | None
) -> dict[int, MergeLosses]:
    """Return the losses of some rows of /merges: stored ones, and the others by one replay, which stores them.

    Raises as `workbench.replay.exact.replay` does, and `ReplayDiffers` as `ApproximationCheck.check_and_describe` does.
    """
    validation_set = read_validation_set(tape)
    file = LossGainFile(folder_of(tape), str(tape.attrs["run_id"]), validation_set.digest if validation_set else "")
    # A crash may cut merges from the journal, and the resumed run then has others in their rows.
    histories = [f"{total:016x}" for total in np.cumsum(tables_of(tape)["merges"]["digest"], dtype=np.uint64).tolist()]
    wanted = {merge: histories[merge] for merge in merges}
    known = {losses.merge: losses for losses in file.read() if wanted.get(losses.merge) == losses.history}
    contributions = tables_of(tape)["contributions"]
    for merge, learner in zip(contributions["merge"].tolist(), contributions["learner"].tolist(), strict=True):
        if merge in known and learner not in known[merge].without:  # a damaged entry is computed again
            del known[merge]
    if missing := {merge: history for merge, history in wanted.items() if merge not in known}:
        replay = _LeaveOneOutReplay(tape, missing, trust, data)
        try:
            with reporting("loss gain", progress, QUIET_S) as report:
                replay.run(report)
        finally:  # also after Ctrl-C, so that the next call goes on from there
            if replay.measured:
                file.add(replay.measured.values())
        known |= replay.measured
    return known


class _LeaveOneOutReplay:
    """Replay that makes some merges once without each contribution, before it makes them as recorded.

    ``histories`` are those of the merges to measure, by row.
    """

    def __init__(self, tape: xr.DataTree, histories: dict[int, str], trust: Any, data: str | Path | None) -> None:
        tape, config, corpus, programs = open_with_programs(tape, trust, data)
        if contradictions := compare_merge_table(tape, programs.merges):
            raise ReplayDiffers(f"the tape contradicts itself: {contradictions[0].text()}")
        self._program = open_program(config, corpus, source=folder_of(tape))
        self._replay = Replay(config, self._program, programs)
        self._check = ApproximationCheck(tape)
        self._syncer = self._replay.syncer
        self._syncer.before_merge = self._leave_out
        self._histories = histories
        self._last = max(histories)
        self._limits = count_steps_in_cut(programs, resolve_cut(tape, programs, self._last))
        self._current_loss: tuple[Any, float | None] = (None, None)  # versions of the weights, and their loss
        self._before: float | None = None
        self._without: dict[int, float | None] = {}
        self.measured: dict[int, MergeLosses] = {}

    def run(self, report: ProgressCallback) -> None:
        def after_merge(done: int, total: int) -> None:
            merge = done - 1
            approximation = self._check.check_and_describe(self._replay.findings)
            if merge in self._histories:
                history = self._histories[merge]
                after = self._loss_now()
                self.measured[merge] = MergeLosses(merge, history, self._before, after, self._without, approximation)
            report(done, self._last + 1, "merges")

        with closing(self._replay):
            self._replay.run(progress=after_merge, upto=self._limits)
        if len(self.measured) < len(self._histories):
            raise self._differs()

    def _differs(self) -> ReplayDiffers:
        first = self._replay.findings.first
        return ReplayDiffers(f"the replay has other weights than the run: {first.text() if first else 'it ends early'}")

    def _leave_out(self, step: ProgramStep, rows: Sequence[MergeRow], settings: MergeSettings) -> None:
        if self._syncer.merges not in self._histories:
            return
        self._before = self._loss_now()
        self._without = {
            row.learner: self._loss_after(step, rest, rest_settings)
            for row, (rest, rest_settings) in zip(rows, _merges_without_each(step, rows, settings), strict=True)
        }

    def _loss_after(self, step: ProgramStep, rows: Sequence[MergeRow], settings: MergeSettings) -> float | None:
        """Return the loss after a merge that is not committed, so that it changes no weights and no state.

        The syncer skips a round without contributions, with a failing rule, or with a result that is not finite.
        """
        fragment = step.record.fragment
        version = step.record.version
        try:
            info = self._syncer.arithmetic.merge(fragment, version, rows, settings)
        except RuleFailed:
            return self._before
        if not info.used or not math.isfinite(info.norm):
            return self._before
        versions = list(self._syncer.versions)
        versions[fragment] = version
        return self._loss_at(versions)

    def _loss_now(self) -> float | None:
        """Return the loss of the current weights; that after a merge is the one before the next."""
        key = self._syncer.epoch, tuple(self._syncer.versions)
        if self._current_loss[0] != key:
            self._current_loss = key, self._loss_at(self._syncer.versions)
        return self._current_loss[1]

    def _loss_at(self, versions: Sequence[int]) -> float | None:
        kept = self._syncer.arithmetic.view_versions(versions)
        assert kept is not None, "current versions and the one just merged are in their slots"
        judged = [select_eval_params(theta, outer.memory) for theta, outer in zip(*kept, strict=True)]
        loss = self._program.scores(judged).loss
        return loss if math.isfinite(loss) else None


def _merges_without_each(
    step: ProgramStep, rows: Sequence[MergeRow], settings: MergeSettings
) -> Iterator[tuple[list[MergeRow], MergeSettings]]:
    """Yield the other contributions of a merge for each, with the staleness discount that they would have had."""
    detail = step.record.detail
    if weighs_by_counts(detail["weights_rule"]):
        fresh_weights = [weight_rule(detail["weights_rule"])(c.steps, c.tokens, 0) for c in step.contributions]
    else:
        fresh_weights = detail.get("fresh_weights", detail["weights"])

    def discount(places: Sequence[int]) -> float:
        return staleness_discount([rows[place].weight for place in places], [fresh_weights[place] for place in places])

    places = range(len(rows))
    is_discounted = discount(places) == settings.scale  # false under the rules of old runs, which had no discount
    for left_out in places:
        rest = [place for place in places if place != left_out]
        scale = discount(rest) if is_discounted else settings.scale
        yield [rows[place] for place in rest], settings._replace(scale=scale)
