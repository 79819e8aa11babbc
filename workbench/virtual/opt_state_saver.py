"""Saving of learners' opt_states without a message, a record or an event, so that a world's schedule stays as it is.

An autosave writes them to disk. A what-if saves them again where its parent's autosave did.
"""

from typing import TYPE_CHECKING

from workbench.protocol.events import Adopted
from workbench.training.checkpoints.saved_opt_state import SavedOptState

if TYPE_CHECKING:
    from workbench.training.learner_arithmetic import LearnerArithmetic
    from workbench.virtual.processes import VirtualLearner
    from workbench.virtual.world import World


class OptStateSaver:
    """Copies of the learners' opt_states, each of which passes three stages.

    Attributes
    ----------
    wanted : set of int
        Learners whose opt_state is copied after their next step.
    held : dict
        By learner, its process and the copy, until the journal has that step. No replay could reproduce the opt_state
        after a step that the journal lacks.
    saved : dict of int to SavedOptState
        By learner, the copy whose step is in the journal.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self.wanted: set[int] = set()
        self.held: dict[int, tuple[VirtualLearner, SavedOptState]] = {}
        self.saved: dict[int, SavedOptState] = {}

    def request(self, learner: int) -> None:
        """Ask for a learner's opt_state after its next step."""
        self.wanted.add(learner)

    def cancel(self, learner: int) -> None:
        """Give up a request that has not led to a saved copy yet."""
        self.wanted.discard(learner)
        self.held.pop(learner, None)

    def hold(self, process: VirtualLearner, step: int) -> None:
        """Copy the opt_state of a wanted learner, whose local ``step`` has just been computed."""
        self.wanted.remove(process.learner)
        leaves = self._get_arithmetic(process.learner).state.read_opt_state()
        self.held[process.learner] = (process, SavedOptState(step=step, leaves=leaves))

    def save_journalled(self) -> None:
        """Save the held opt_states whose steps are in the journal, and drop those of processes that have died."""
        members = self._world.syncer_state.members
        for learner, (process, opt_state) in list(self.held.items()):
            if not process.alive:
                del self.held[learner]
            elif members[learner].last_step >= opt_state.step:
                self.saved[learner] = opt_state
                del self.held[learner]

    def adopt(self, learner: int) -> Adopted:
        """Give a learner its saved opt_state, if there is one and it is finite. Return the input for its machine."""
        from workbench.training.checkpoints.states import StateArrays  # a world without arrays needs no kernels

        opt_state = self.saved.get(learner)
        if opt_state is None:
            return Adopted(digest=0, whole=False, absent=True)

        state = self._get_arithmetic(learner).state
        if not state.is_sound(StateArrays(parameters=[], opt_state=opt_state.leaves, bases={}, captured={})):
            return Adopted(digest=0, whole=False)
        state.load_opt_state(opt_state.leaves)
        return Adopted(digest=opt_state.digest, saved_step=opt_state.step)

    def _get_arithmetic(self, learner: int) -> LearnerArithmetic:
        from workbench.virtual.jax_backend import JaxBackend  # loads JAX

        assert isinstance(self._world.arithmetic, JaxBackend)
        return self._world.arithmetic.learners[learner]
