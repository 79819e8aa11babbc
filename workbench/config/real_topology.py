"""The topology of real processes, which all talk to their syncer."""

from workbench.config.baselines import has_default_ring
from workbench.config.changes import change_config
from workbench.config.keys import flatten
from workbench.config.methods import current_method
from workbench.config.requirements import STAR
from workbench.config.schema import RunConfig


def with_real_topology(config: RunConfig) -> RunConfig:
    """Return a configuration with a star in place of its method's default ring, so that it reports what it sends."""
    values = flatten(config)
    if has_default_ring(values, current_method(values, config.chosen_method)):
        return change_config(config, derived={"topology": STAR})
    return config
