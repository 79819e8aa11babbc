"""The random draws of one pair: the run's own up to the fork, and from there on those of the pair's seed.

Both arms of a pair share their draws, so that most noise cancels in their difference. No two pairs share any, since
an interval over the pairs would take the luck of a shared draw for an effect.
"""

from workbench.algorithms.rng import sub_seed
from workbench.datasets.sampling import FreshData
from workbench.effects.design import Design
from workbench.replay.what_if.routes import Fork
from workbench.replay.what_if.timing.durations import RecordedDurations
from workbench.virtual.durations import build_configured_durations
from workbench.virtual.jax_backend import JaxBackend
from workbench.virtual.world import World


class PairDraws:
    """The draws of one arm of the pair with this number."""

    def __init__(self, fork: Fork, design: Design, pair_number: int) -> None:
        self._fork = fork
        self._design = design
        # Below 2**31, since a custom loader may pass it to any generator.
        self.seed = sub_seed(fork.plan.parent.config.seed, "pair", pair_number) % 2**31
        self._is_reseeded = False

    @property
    def fresh_data(self) -> FreshData:
        """The seed of each later step: of its batch, its dropout, its inner optimiser's key and a script."""
        return FreshData(self.seed, self._design.fresh_steps)

    def reseed_at_fork(self, world: World) -> None:
        """Reseed all other draws if the world's next event is the first from the fork on; call it before each event."""
        if self._is_reseeded or not world.heap:
            return
        next_event_ns, _order, _call, _arguments = world.heap[0]
        if next_event_ns < self._fork.plan.fork_ns:
            return
        self._is_reseeded = True
        self._reseed_world(world)

    def _reseed_world(self, world: World) -> None:
        """Give the pair's seed to the faults, to the keys of the parts, and to the durations of steps and messages."""
        assert isinstance(world.arithmetic, JaxBackend)
        assert isinstance(world.durations, RecordedDurations)
        assert self._fork.measured is not None
        world.reseed(self.seed)
        world.arithmetic.reseed(self.seed)

        model_of_time = None  # the durations of real processes were measured, and no model could draw them again
        if not self._fork.measured.is_real:
            model_of_time = build_configured_durations(self._fork.plan.parent.config, self.seed)
        world.durations.reseed(self.seed, model_of_time)
