"""Checks on a recorded run, which recompute it by exact replay."""

from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench.algorithms.context import MergeContext
from workbench.algorithms.merging import MergeJob, RuleCall, call_merge_rule
from workbench.config.combinations import has_rows
from workbench.errors import ReplayDiffers, TapeError
from workbench.replay.exact import Replay, open_with_programs, replay
from workbench.replay.extent import count_steps_in_cut, merge_number, resolve_cut
from workbench.tape.run_files import folder_of
from workbench.testing.failures import CheckFailed
from workbench.training.programs import open_program
from workbench.utils.call_scope import call_scope
from workbench.utils.paths import PathArgument


class RecordedMerge(NamedTuple):
    """The inputs and the result of the merge rule in one merge: ``v``, ``w``, ``state``, ``ctx`` and ``delta``.

    Attributes
    ----------
    v : ndarray, float32 (learner, n)
        The outer gradients, after the codec and any correction. ``ctx.learners`` has the learner of each row.
    w : ndarray, float32 (learner,)
        Their weights, with sum 1.
    state : object
        The rule's state before the merge; None if it had returned none.
    ctx : MergeContext
        The rule's context.
    delta : ndarray, float32 (n,)
        The merged outer gradient that the rule returned, before any discount for staleness.
    """

    v: np.ndarray
    w: np.ndarray
    state: Any
    ctx: MergeContext
    delta: np.ndarray


@call_scope()
def recorded_merge(
    run: PathArgument | xr.DataTree, merge: int, *, trust: Any = False, data: str | Path | None = None
) -> RecordedMerge:
    """Return the real inputs and the result of the merge rule in one merge of a run.

    A tape holds no arrays, so the run is replayed up to that merge, and must agree with the tape bit for bit.

    Parameters
    ----------
    run : path or xarray.DataTree
        A run of real processes or in virtual time, or its tape.
    merge : int
        Row of the tape's table of merges, from 0; a negative one counts from the end.
    trust : bool, function or list of functions
        Allows the run's custom parts to be executed; see `workbench.replay`.
    data : path, optional
        Location of the run's corpus, if it has moved, or of the standard library that it trained on.

    Returns
    -------
    RecordedMerge
        The outer gradients ``v`` (learner, n), their weights ``w`` (learner,), the ``state`` and ``ctx`` that the rule
        was given, and its result ``delta`` (n,).

    Raises
    ------
    CheckFailed
        The replay differs from the tape.
    TapeError
        There is no such merge, or the run's topology mixes the learners without a merge rule.

    Examples
    --------
    >>> merge = wb.testing.recorded_merge("runs/first", 5)  # doctest: +SKIP
    >>> np.testing.assert_allclose(merge.w @ merge.v, merge.delta, atol=1e-6)  # doctest: +SKIP
    """
    __tracebackhide__ = True
    tape, config, corpus, programs = open_with_programs(run, trust, data)
    if has_rows(config.topology):
        raise TapeError(f"no merge rule is called under topology = {config.topology}: a matrix mixes the learners")
    merge = merge_number(programs, merge)

    execution = Replay(config, open_program(config, corpus, source=folder_of(tape)), programs)
    calls: list[RuleCall] = []

    def keep_call(job: MergeJob) -> None:
        if execution.syncer.merges == merge:
            calls.append(call_merge_rule(job))

    execution.syncer.arithmetic.before_job = keep_call
    with closing(execution):
        execution.run(upto=count_steps_in_cut(programs, resolve_cut(tape, programs, merge)))

    inputs = f"the run in {folder_of(tape)}, up to merge {merge}"
    difference = execution.findings.first
    if difference is not None:
        raise CheckFailed(f"the replay differs from the tape: {difference.text()}", "replay", inputs)

    # The replay has compared its own call of the rule with the tape. This compares the call that is returned.
    (call,) = calls
    recorded_norm = programs.merges[merge].record.detail["norm"]
    if call.norm != recorded_norm:
        problem = f"the rule's result has the norm {call.norm!r} in a second call, and {recorded_norm!r} on the tape"
        raise CheckFailed(problem, "replay", inputs, "keep in the state all that a call changes")
    return RecordedMerge(v=call.v, w=call.w, state=call.state, ctx=call.ctx, delta=call.delta)


def assert_replays(run: PathArgument | xr.DataTree, *, trust: Any = False, data: str | Path | None = None) -> None:
    """Assert that a replay of a run computes every recorded value again, bit for bit.

    Parameters
    ----------
    run : path or xarray.DataTree
        A run of real processes or in virtual time, or its tape.
    trust : bool, function or list of functions
        Allows the run's custom parts to be executed; see `workbench.replay`.
    data : path, optional
        Location of the run's corpus, if it has moved, or of the standard library that it trained on.

    Raises
    ------
    CheckFailed
        A value differs, or the tape holds nothing to compare. The message has the first difference, and the custom
        parts that computed it.
    """
    __tracebackhide__ = True
    try:
        replay(run, trust=trust, data=data).verify()
    except ReplayDiffers as error:
        folder = folder_of(run) if isinstance(run, xr.DataTree) else Path(run)
        raise CheckFailed(str(error), "replay", f"the run in {folder}") from None
