"""Flags of ``model.numerics``: runs of earlier releases have none, new runs all."""

from dataclasses import replace

from workbench.config import ModelConfig
from workbench.models.numerics import numerics_of


def test_the_first_revision_has_no_flag_and_the_default_has_all_of_a_built_in_model():
    model = ModelConfig()
    assert set(vars(numerics_of(replace(model, numerics=1))).values()) == {False}
    assert [flag for flag, is_set in vars(numerics_of(model)).items() if not is_set] == ["records_loss_metrics"]
    assert all(vars(numerics_of(replace(model, numerics=3))).values())
