"""One ``inner.max_grad_norm`` for the runs of a sweep, although its default follows the inner optimiser."""

from collections.abc import Sequence

from workbench.config.given_keys import given_keys
from workbench.sweeps.training import SweepCell

_KEY = "inner.max_grad_norm"


def with_equal_clipping(cells: Sequence[SweepCell]) -> list[SweepCell]:
    """Return the runs with their grads clipped alike, if only some are clipped by default. A given norm stays."""
    defaults = {cell.place: cell.config.inner.max_grad_norm for cell in cells if _KEY not in given_keys(cell.config)}
    norm = max(defaults.values(), default=0.0)
    return [
        cell._replace(config=cell.config.set({_KEY: norm})) if defaults.get(cell.place, norm) != norm else cell
        for cell in cells
    ]
