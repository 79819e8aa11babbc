"""A fork from which new copies of a script go on, and the check that they compute what the run's own copies did.

They get params, opt_state and what the script carries. Any other state is missing, which only their steps can show.

1. Each worker recomputes the run from the last checkpoint before the fork, and keeps the learners' states.
2. A new copy of the script repeats its learner's last two steps, so that it has any batch drawn in advance. It then
   gets the params, the opt_state and the objects of ``carry=``.
3. Once for the effect, such copies must reproduce every recorded step and merge up to the horizon: bit for bit, or to
   0.1 % in another environment. On Ray each pair repeats this check.

The check needs a copy that made four more steps after the fork, and costs as much as one arm. With the checkpoints of
``script.checkpoints``, which sweeps, baselines and runs that end only by a budget lack, the way to the fork costs no
more.

In one worker, the default five pairs then train 1.1 to 1.3 times the steps of their arms. Each further worker repeats
the way to the fork, which adds up to 0.1. The multiple is larger for fewer pairs, for a ``horizon`` before the run's
end, and for arms of fewer than 20 steps.
"""

from __future__ import annotations

from workbench.errors import ReplayDiffers
from workbench.replay.what_if.past import ROUNDING_MAX, STEPS_MIN, PastCheck, end_of
from workbench.replay.what_if.routes import Fork
from workbench.training.script.trainer import ScriptTrainer
from workbench.virtual.jax_backend import JaxBackend


def check_restored_copies(fork: Fork, horizon_ns: int) -> None:
    """Raise `ReplayDiffers` unless copies restored from a suspended fork reproduce the tape up to a time.

    A few steps would not do: a counter that a copy lacks may act only much later.
    """
    assert fork.replay is not None and fork.branch is not None
    parent = fork.plan.parent
    last_event = end_of(parent.records, len(fork.replay.records), STEPS_MIN * parent.config.learners, merges=1) - 1
    past = PastCheck(parent, len(parent.records), is_restored=True)
    replay = fork.replay.continued(fork.branch, past, max(horizon_ns, parent.records[last_event].time_ns) + 1)
    restored = _trainers(replay.numbers)
    branch = replay.run()
    if branch is not None and branch.time_ns < horizon_ns:
        raise ReplayDiffers("with restored copies the syncer does not make the recorded decisions")
    if past.largest_gap > ROUNDING_MAX:
        raise ReplayDiffers(f"the steps of restored copies are {past.approximation}")
    if restored and max(trainer.steps_made for trainer in restored) < STEPS_MIN:
        raise ReplayDiffers(f"no copy made {STEPS_MIN} recorded steps after the fork, by which to check a restored one")


def _trainers(backend: JaxBackend) -> list[ScriptTrainer]:
    return [learner.trainer for learner in backend.learners.values() if isinstance(learner.trainer, ScriptTrainer)]
