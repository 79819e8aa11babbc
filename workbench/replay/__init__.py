"""Replay: the programs of a tape executed again with the executors of the run."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from workbench.utils.callable_package import CallablePackage

if TYPE_CHECKING:
    import numpy as np
    import xarray as xr

    from workbench.replay.exact import Replayed

__all__ = ["weights"]


sys.modules[__name__].__class__ = CallablePackage


def weights(tree: xr.DataTree, merge: int | None = None) -> dict[str, np.ndarray]:
    """Return the global weights just after a merge by tensor name (float32); by default those at the end of the tape.

    The final weights are read from the run's folder, if it stores them. Otherwise the first call replays from the
    nearest checkpoint up to the merge. Later calls continue from there, and go back without recomputing. In
    another environment than the run's they may be approximate; a warning then names it. Of an optimiser that
    averages they are its evaluation params.

    Parameters
    ----------
    tree : xarray.DataTree
    merge : int, optional
        Row of /merges, from 0; negative counts from the end.

    Raises
    ------
    ReplayDiffers
        The replay came to other weights than the run, in the run's own environment.
    """
    from workbench.tape.checkpoints.weights import final_params

    if merge in (None, -1) and (params := final_params(tree)) is not None:
        return params
    from workbench.replay.exact import replay

    session: Replayed = tree.wb.kept(replay)
    return session.weights(merge)
