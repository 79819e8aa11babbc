"""The outages of a tape, read without its records."""

import xarray as xr

from workbench.config import RunConfig
from workbench.tape.outage_table.observations import Observations
from workbench.tape.outage_table.outage import Outage
from workbench.tape.outage_table.table import find_outages
from workbench.tape.slices.tape import sliced


def outages_of_tape(tape: xr.DataTree, config: RunConfig, events: int | None = None) -> list[Outage]:
    """Return `find_outages` of a tape, or of its first ``events``, which stay the same while it grows."""
    tables = sliced(tape)
    observations = Observations.of_tables(tables.events, tables["steps"], tables.details.read)
    if events is not None:
        observations = observations.before(events)
    return find_outages(observations, config)
