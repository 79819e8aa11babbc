"""Names of the memory estimates of earlier releases, on top of `workbench.config.footprint`."""

from workbench.config import RunConfig
from workbench.config.footprint import Work
from workbench.training.devices.room import Demand, refuse_oversized

BYTES_PER_PARAMETER = 40
HOST_BYTES_PER_PARAMETER = 8


def check_host_memory(config: RunConfig, processes: int) -> None:
    """Refuse a run that certainly does not fit this machine, on which so many learners get a process."""
    refuse_oversized(Demand(config, Work.REAL if processes else Work.SYNCER, learners=processes))
