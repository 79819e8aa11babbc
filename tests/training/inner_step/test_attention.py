"""The kernel is chosen where a learner runs."""

import pytest

from tests.training.test_custom_models import DECODER, config_of
from workbench.config import ConfigError
from workbench.datasets import open_text
from workbench.engine.learner.process import compiled_arithmetic
from workbench.training.programs import new_program


@pytest.mark.parametrize("kernel", ["cudnn", "splash"])
def test_a_named_kernel_is_refused_by_a_learner_without_it_but_not_by_its_syncer_or_evaluator(kernel):
    config = config_of(DECODER | {"attention": kernel, "dtype": "bf16"})
    corpus = open_text(config.data)
    at_syncer, weights = new_program(config, corpus, learners=0)
    assert 5 < at_syncer.scores(weights).loss < 7
    for start in (lambda: new_program(config, corpus, learners=2), lambda: compiled_arithmetic(config, 0, corpus)):
        with pytest.raises(ConfigError) as refusal:
            start()
        assert refusal.value.key == "model.attention"
