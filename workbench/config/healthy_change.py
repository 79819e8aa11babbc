"""A bound on the change of a healthy learner's params between two merges."""

from workbench.config.capabilities import steps_in_process
from workbench.config.registry import read_part
from workbench.config.schema import RunConfig

HIGH_LEARNING_RATE = 0.01
"""The learning rate that is assumed for a script or a custom optimiser, which may have one of its own."""
STEP_MAX = 1.5
"""Longest step of an element, in learning rates. Adam's is above 1 only while the grads grow."""


def bound_healthy_change(config: RunConfig) -> float:
    """Return the root mean square by which the inner optimiser can change the params in a sync interval."""
    learning_rate = config.inner.learning_rate
    if not steps_in_process(config):
        learning_rate = HIGH_LEARNING_RATE
    elif read_part(config.inner.optimizer).digest:
        learning_rate = max(learning_rate, HIGH_LEARNING_RATE)
    return STEP_MAX * learning_rate * config.sync_interval
