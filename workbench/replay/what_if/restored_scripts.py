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

from workbench.errors import ReplayDiffers
from workbench.replay.what_if.recompute.past import ROUNDING_MAX, STEPS_MIN, PastCheck, find_end_of_work
from workbench.replay.what_if.routes import Fork
from workbench.training.script.trainer import ScriptTrainer


def check_restored_copies(fork: Fork, horizon_ns: int) -> None:
    """Raise `ReplayDiffers` unless copies of a script that are restored at a fork reproduce the tape up to a time.

    The fork's own copies must have been suspended, so that copying the fork starts new ones from their states.
    A few steps would not do: a counter that a copy lacks may act only much later.
    """
    assert fork.replay is not None
    parent = fork.plan.parent
    steps_needed = STEPS_MIN * parent.config.learners
    end = find_end_of_work(parent.records, len(fork.replay.records), steps_needed, merges=1)
    last_ns = max(horizon_ns, parent.records[end - 1].time_ns)

    past = PastCheck(parent, unchanged_events=len(parent.records), is_restored=True)
    replay = fork.replay.copy(past)
    # Learners that restart later get other trainers, which were not restored.
    trainers = [learner.trainer for learner in replay.backend.learners.values()]
    branch = replay.run(stop_ns=last_ns + 1)

    if branch is not None and branch.time_ns < horizon_ns:
        raise ReplayDiffers("with restored copies the syncer does not make the recorded decisions")
    if past.largest_gap > ROUNDING_MAX:
        raise ReplayDiffers(f"the steps of restored copies are {past.approximation}")
    steps_made = [trainer.steps_made for trainer in trainers if isinstance(trainer, ScriptTrainer)]
    if steps_made and max(steps_made) < STEPS_MIN:
        raise ReplayDiffers(f"no copy made {STEPS_MIN} recorded steps after the fork, by which to check a restored one")
