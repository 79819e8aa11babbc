"""The last word of a run whose last checkpoint failed."""

import numpy as np
import xarray as xr

from workbench.protocol.records import Kind
from workbench.protocol.syncer.checkpoint_notices import notice_of
from workbench.tape.store import to_records


def last_checkpoint_failure(tape: xr.DataTree) -> str:
    """Return why the last checkpoint since the run's start or resume failed, and what is left; "" if it did not."""
    kinds = tape["events"].dataset["kind"].values
    relevant = np.isin(kinds, (Kind.CHECKPOINT_ABANDONED, Kind.CHECKPOINT_COMPLETED, Kind.SYNCER_STARTED))
    for event in reversed(np.flatnonzero(relevant).tolist()):
        if kinds[event] == Kind.CHECKPOINT_COMPLETED:
            break
        (record,) = to_records.read_records(tape, event, event + 1)
        if record.kind == Kind.SYNCER_STARTED and record.reason == "resume":
            break
        if notice := notice_of(record):
            saved = "is that of an earlier checkpoint" if Kind.CHECKPOINT_COMPLETED in kinds else "is fresh"
            return f"{notice}; it was the last one, so after a resume the opt_state {saved}"
    return ""
