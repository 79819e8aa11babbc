"""The check, before training, that the copies of a script without ``batch=`` read different data.

A further copy makes the first steps as learner 1, and `workbench_loop.step_inputs` says what is compared. Once the run
has begun, `workbench.protocol.same_data` compares batches and losses.
"""

from contextlib import closing

from workbench.config.shared_data import LEARNERS, SHARED_KEY, advise_sharing, shares
from workbench.errors import ConfigError
from workbench.protocol.same_data import DISTINCT_DATA_ADVICE
from workbench.training.script.program import ScriptProgram
from workbench.training.script.trial import conclude_trial, make_trial_step
from workbench_loop.step_inputs import WATCHED_STEPS


def check_distinct_inputs(program: ScriptProgram) -> None:
    """Raise `ConfigError` if something that may be the batch is equal in two learners of a new run."""
    config = program.config
    if config.learners == 1 or shares(config, LEARNERS) or not program.input_digests:
        return
    with closing(program.trial_copy(config.script, False, program.trial_protection, learner=1)) as process:
        for n in range(1, WATCHED_STEPS + 1):
            make_trial_step(process, config, n)
        digests = conclude_trial(process)
    if names := [name for name, digest in digests.items() if program.input_digests.get(name) == digest]:
        raise ConfigError(
            f"learners 0 and 1 seem to read the same data, since {min(names, key=len)} changes alike in both; "
            f"{DISTINCT_DATA_ADVICE}; if their batches do differ, pass them to learner.step as batch=; "
            f"{advise_sharing(config, LEARNERS)}",
            code="conflict",
            key=SHARED_KEY,
        )
