"""Flags of ``model.numerics``: runs of earlier releases have none, new runs all."""

from dataclasses import replace

from workbench.config import ModelConfig
from workbench.models.numerics import numerics_of


def test_the_first_revision_has_no_flag_and_the_default_has_all():
    model = ModelConfig()
    assert set(vars(numerics_of(replace(model, numerics=1))).values()) == {False}
    assert set(vars(numerics_of(model)).values()) == {True}
