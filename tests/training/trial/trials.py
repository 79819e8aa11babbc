"""The trial of a model alone, without the step and its compilation."""

from tests.training.author_models import dense
from tests.training.test_custom_models import config_of
from workbench.datasets import open_text
from workbench.training.program import TrainingProgram
from workbench.training.tensors.initial_weights import initial_weights
from workbench.training.trial.verdict import make_trial


def trial_note(model, **settings):
    """Return the note of a model's trial, by default without validation."""
    config = config_of(model, **{"data": dense, "fragments": 1, "eval_every": 0, **settings})
    program = TrainingProgram(config, open_text(config.data))
    return make_trial(program, initial_weights(config), program.batch(0, 1))
