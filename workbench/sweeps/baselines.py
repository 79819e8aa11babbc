"""The topology of a sweep's baselines: a method that all-reduces in practice pays a ring, and not a syncer's star."""

from collections.abc import Sequence

from workbench.config import RunConfig
from workbench.config.changes import change_config
from workbench.config.exchanges import all_reduces_in_practice
from workbench.config.given_keys import given_keys
from workbench.config.requirements import RING, STAR
from workbench.errors import ConfigError
from workbench.sweeps.training import SweepCell


def with_all_reduce(cells: Sequence[SweepCell]) -> list[SweepCell]:
    """Return the runs of a sweep with ``topology=ring`` for its baselines, if it compares several methods.

    A method gets it in all its runs or in none, since otherwise the topology would pass for the effect of another
    setting. It keeps the star if the user has chosen a topology for any of them, if a ring cannot work with a setting,
    such as a codec, or if the syncer's link has a limit.
    """
    methods = {cell.config.method for cell in cells}
    if len(methods) < 2:
        return list(cells)

    with_ring: dict[tuple[int, ...], SweepCell] = {}
    for method in filter(all_reduces_in_practice, methods):
        own_cells = [cell for cell in cells if cell.config.method == method]
        if any(_keeps_topology(cell.config) for cell in own_cells):
            continue
        try:
            with_ring |= {cell.place: _set_ring(cell) for cell in own_cells}
        except ConfigError:  # its verdict has the caveat `emulated_costs` then
            continue
    return [with_ring.get(cell.place, cell) for cell in cells]


def _keeps_topology(config: RunConfig) -> bool:
    return config.topology != STAR or "topology" in given_keys(config) or bool(config.virtual.syncer_bandwidth)


def _set_ring(cell: SweepCell) -> SweepCell:
    return cell._replace(config=change_config(cell.config, derived={"topology": RING}))
