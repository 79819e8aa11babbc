"""The ``ctx`` of one learner's codec, fold and trigger."""

from workbench.algorithms.context import EncodeContext, PartContext
from workbench.algorithms.fragments import FragmentLayout
from workbench.algorithms.rng import sub_seed
from workbench.config import RunConfig
from workbench.training.learner.part_contexts import encode_context, learner_context


class PartContexts:
    """Maker of the contexts of a learner's parts.

    In its methods, ``time_s`` is the run's time [s] and ``elapsed`` the spent share of its budget.

    Attributes
    ----------
    seed
        The source of every ``ctx.key``. It begins as the run's seed, and a continuation of the run may set another.
    """

    def __init__(self, config: RunConfig, learner: int, layouts: list[FragmentLayout]) -> None:
        self._config = config
        self._learner = learner
        self._layouts = layouts
        self.seed = config.seed

    def make_for_codec(
        self, fragment: int, local_step: int, base_version: int, time_s: float | None, elapsed: float | None
    ) -> EncodeContext:
        """Return the context in which a codec encodes the copy of a fragment after a local step."""
        layout = self._layouts[fragment]
        return encode_context(
            self._config, layout, fragment, self._learner, local_step, base_version, time_s, elapsed, run_seed=self.seed
        )

    def make_for_fold(
        self, fragment: int, global_step: int, version: int, time_s: float | None, elapsed: float | None
    ) -> PartContext:
        """Return the fields that every part is told, for the fold of a version. Each version has another key."""
        seed = sub_seed(self.seed, "fold", fragment, version)
        return self._make_part_context(fragment, seed, global_step, version, time_s, elapsed)

    def make_for_trigger(
        self, fragment: int, global_step: int, version: int, time_s: float | None, elapsed: float | None
    ) -> PartContext:
        """Return the fields that every part is told, for the round that may make a version. A fragment has one key."""
        seed = sub_seed(self.seed, "trigger", fragment)
        return self._make_part_context(fragment, seed, global_step, version, time_s, elapsed)

    def _make_part_context(
        self, fragment: int, seed: int, global_step: int, version: int, time_s: float | None, elapsed: float | None
    ) -> PartContext:
        """Return the fields of ``ctx`` that a custom fold and a trigger have in common."""
        return learner_context(
            self._config,
            self._layouts[fragment],
            fragment,
            seed=seed,
            learner=self._learner,
            step=global_step,
            version=version,
            time_s=time_s,
            elapsed=elapsed,
        )
