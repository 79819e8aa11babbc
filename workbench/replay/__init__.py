"""Replay: compute a run again from its tape, and check that every recorded value comes out the same.

A run has two halves. State machines take its decisions, and executors do its arithmetic. A replay checks each half
on its own.

**The decisions.** The tape holds every input of the machines. `machines` feeds these inputs to new machines, which
must write the same journal. That needs no arrays.

**The arithmetic.** The journal says which operations each process made on its arrays: inner steps, captures of
contributions, merges, folds of merged fragments. `program` reads them as one *program* for each process. `learners`
and `syncer` execute the programs with the run's own executors, and compare each loss and digest with its record. No
clock is involved. An operation is ready when its inputs exist, and every order of ready operations gives the same bits.

**Where it starts.** By default a replay starts from the initial weights. If only a later part of the run is asked for,
`extent` chooses the nearest usable checkpoint. `stored_checkpoints` checks its files against the tape's digests, and
`checkpoint_start` rebuilds what was in flight when it was taken. The report's `starting_point` names the choice.

**Serial or parallel.** `execution` interleaves the programs in this process. `parallel` keeps the merges here, and
gives the learners to `worker` processes.

**The result.** `exact.replay`, which is ``wb.replay``, opens the run and returns a lazy `session.Replayed`. That
executes only as much as is asked of it. `differences` collects the values that differ from the tape, and `report` draws
the conclusion. Equal bits need equal software and hardware, so `environment` names what differs here.
`checks` joins that conclusion with those on the decisions and on the journal's hash chain.

**The audit.** `audit`, which is ``wb.audit``, is a replay that looks for faulty hardware. It names the learner, the
step and the tensor that the run computed wrongly.

The remaining modules support these:

- `state_store` and `autosaves` keep the states that a learner will adopt from a peer, a checkpoint or an autosave.
- `evaluations` repeats the evaluations that logged values.
- `version_cache` keeps merged fragments, so that earlier weights need no second replay.
- `approximation` decides whether weights that differ from the run's may be returned with a warning.

The package `what_if` builds on replay. It shares a run's past, and continues it with a change.
"""

import sys
from typing import TYPE_CHECKING

from workbench.utils.callable_package import CallablePackage

if TYPE_CHECKING:
    import numpy as np
    import xarray as xr

    from workbench.replay.exact import Replayed

__all__ = ["weights"]


sys.modules[__name__].__class__ = CallablePackage  # ``wb.replay`` is both this package and the function


def weights(tree: "xr.DataTree", merge: int | None = None) -> "dict[str, np.ndarray]":  # noqa: UP037
    """Return the global weights just after a merge by tensor name (float32); by default those at the end of the tape.

    The final weights are read from the run's folder, if it stores them. Otherwise the first call replays from the
    nearest checkpoint up to the merge. Later calls continue from there, and go back without recomputing. In
    another environment than the run's they may be approximate; a warning then names it. Of an optimiser that
    averages they are its evaluation params.

    Parameters
    ----------
    tree : xarray.DataTree
        Tape of the run.
    merge : int, optional
        Row of /merges, from 0; negative counts from the end.

    Returns
    -------
    dict of str to array, float32
        Each tensor in its own shape, including the frozen ones.

    Raises
    ------
    ReplayDiffers
        The replay came to other weights than the run, in the run's own environment.
    """
    from workbench.tape.checkpoints.weights import final_params

    if merge in (None, -1):
        stored_params = final_params(tree)
        if stored_params is not None:
            return stored_params

    from workbench.replay.exact import replay

    session: Replayed = tree.wb.kept(replay)  # one lazy replay for each tape, shared by all calls
    return session.weights(merge)
