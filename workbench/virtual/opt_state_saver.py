"""Saving of learners' opt_states without a message, a record or an event, so that a world's schedule stays as it is."""

from __future__ import annotations

from typing import TYPE_CHECKING

from workbench.protocol.events import Adopted
from workbench.training.checkpoints.saved_opt_state import SavedOptState

if TYPE_CHECKING:
    from workbench.training.learner_arithmetic import LearnerArithmetic
    from workbench.virtual.processes import VirtualLearner
    from workbench.virtual.world import World


class OptStateSaver:
    """Opt_states by learner: ``wanted`` after the next step, ``held`` until that step is journalled, then ``saved``.

    No replay could reproduce the opt_state after a step that the journal lacks.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self.wanted: set[int] = set()
        self.held: dict[int, tuple[VirtualLearner, SavedOptState]] = {}
        self.saved: dict[int, SavedOptState] = {}

    def request(self, learner: int) -> None:
        self.wanted.add(learner)

    def cancel(self, learner: int) -> None:
        self.wanted.discard(learner)
        self.held.pop(learner, None)

    def hold(self, process: VirtualLearner, step: int) -> None:
        """Take the opt_state of a wanted learner, whose local ``step`` has just been computed."""
        self.wanted.remove(process.learner)
        leaves = self._executor(process.learner).state.read_opt_state()
        self.held[process.learner] = (process, SavedOptState(step, leaves))

    def confirm(self) -> None:
        """Save the held opt_states whose steps are in the journal."""
        members = self._world.syncer.machine.state.members
        for learner, (process, opt_state) in list(self.held.items()):
            if not process.alive:
                del self.held[learner]
            elif members[learner].last_step >= opt_state.step:
                self.saved[learner] = opt_state
                del self.held[learner]

    def adopt(self, learner: int) -> Adopted:
        """Give a learner its saved opt_state; return the input for its machine."""
        from workbench.training.checkpoints.states import StateArrays  # a world without arrays needs no kernels

        opt_state = self.saved.get(learner)
        executor = self._executor(learner)
        if opt_state is None or not executor.state.is_sound(StateArrays([], opt_state.leaves, {}, {})):
            return Adopted(0, whole=False, absent=opt_state is None)
        executor.state.load_opt_state(opt_state.leaves)
        return Adopted(opt_state.digest, saved_step=opt_state.step)

    def _executor(self, learner: int) -> LearnerArithmetic:
        from workbench.virtual.jax_backend import JaxBackend  # loads JAX

        assert isinstance(self._world.arithmetic, JaxBackend)
        return self._world.arithmetic.learners[learner]
