"""Flags of ``model.numerics``: runs of earlier releases have none, new runs all."""

from copy import replace

from workbench.config import ModelConfig, load
from workbench.models.numerics import numerics_of


def test_the_first_revision_has_no_flag_and_the_default_has_all_of_a_built_in_model():
    model = ModelConfig()
    assert set(vars(numerics_of(replace(model, numerics=1))).values()) == {False}
    fourth = vars(numerics_of(replace(model, numerics=4)))
    assert [flag for flag, is_set in vars(numerics_of(model)).items() if fourth[flag] and not is_set] == [
        "records_loss_metrics",
        "keeps_written_variables",
        "weighs_batches",
        "passes_model_tree",
        "schedules_follow_run",
        "evaluates_averages",
    ]
    assert all(vars(numerics_of(replace(model, numerics=6))).values())


def test_an_optimizer_that_is_not_built_in_brings_the_newest_revision():
    lion = load(inner={"optimizer": "lion"})
    configs = [load(), lion, load().set({"inner.optimizer": "lion"}), lion.set({"inner.optimizer": "muon"})]
    assert [config.model.numerics for config in configs] == [2, 6, 6, 2]
