"""The cluster that a training runs under: a simulated one, or a recorded run."""

from typing import NamedTuple

from workbench.config import RunConfig
from workbench.faults.kinds import Fault


class SimulatedCluster(NamedTuple):
    """A simulated cluster: name of its folder, id, configuration, own steps of a learner, and outages.

    ``alone`` are those of one learner of all chips. A training run can stand for a cluster: it then has a count of
    ``recorded_outages``, and its faults count from the start of training.
    """

    name: str
    run_id: str
    config: RunConfig
    steps: int
    faults: tuple[Fault, ...]
    alone: tuple[Fault, ...]
    recorded_outages: int | None = None

    @property
    def length_s(self) -> float:
        """Time of its steps without outages [s]."""
        return self.steps * self.config.virtual.step_s
