"""A step that is dropped, with which a copy passes through an epoch whose end it has missed.

The code between two epochs may lower a rate or change carried state, and may use the variables of the last step.
"""

from __future__ import annotations

import numpy as np

from workbench_loop.carried import CarriedState
from workbench_loop.state import ALL_ROWS, ScriptState


class Rehearsal:
    """Host copies of params, opt_state and carried state, to which `undo` returns."""

    def __init__(self, state: ScriptState, carried: CarriedState) -> None:
        self._state = state
        self._carried = carried
        self._params = {name: np.array(state.read(name, ALL_ROWS)) for name in state.listing.shapes}
        self._opt_state = carried.copy()

    def undo(self) -> None:
        for name, values in self._params.items():
            self._state.write(name, ALL_ROWS, values)
        self._carried.restore(*self._opt_state)
