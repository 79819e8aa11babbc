"""Faults for a run from a file of either kind: a scenario, or a cluster's failure log."""

from pathlib import Path
from typing import Any

from workbench.config import RunConfig
from workbench.config.typed_numbers import seconds_of
from workbench.errors import ConfigError
from workbench.faults.kinds import FaultPlan
from workbench.faults.scenario import find_fault_file, is_scenario, list_scenarios, load_faults


def read_fault_file(path: Path, config: RunConfig, length: str | None = None, **log_options: Any) -> FaultPlan:
    """Return the faults of a scenario or of a failure log.

    Parameters
    ----------
    path
        A file, or the name of a built-in scenario.
    config
        Settings of the run that gets the faults.
    length
        Duration to which a failure log is scaled, such as ``10m``. The default is the expected length of the run.
    **log_options
        Options of `read_failures`.
    """
    path = Path(find_fault_file(path))
    if not path.exists():
        names = ", ".join(list_scenarios())
        raise ConfigError(f"--faults {path} cannot be read: no such file; allowed: a file, or {names}")

    if is_scenario(path):
        if length is not None:
            raise ConfigError(f"--faults-in needs a failure log; {path} is a scenario, whose times count as written")
        return load_faults(path, config)

    from workbench.cluster_sim.failure_logs import read_failures

    try:
        length_s = None if length is None else seconds_of(length)
    except ValueError as error:
        raise ConfigError(f"--faults-in: {error}") from error
    return read_failures(path, **log_options).faults(config, length_s)
