"""The order of a CPU step's operations that saves memory."""

import pytest

from workbench.training.inner_step.cpu_options import IN_PLACE, LEAST_MEMORY, memory_options


@pytest.mark.parametrize(
    ("flags", "has_mesh", "order"),
    [
        ("--xla_backend_optimization_level=0", False, LEAST_MEMORY),
        ("", True, {}),
        ("--xla_cpu_scheduler_type=CPU_SCHEDULER_TYPE_CONCURRENCY_OPTIMIZED", False, {}),
    ],
)
def test_the_order_saves_memory_unless_the_user_chose(monkeypatch, flags, has_mesh, order):
    monkeypatch.setenv("XLA_FLAGS", flags)
    assert memory_options(has_mesh) == IN_PLACE | order
    assert memory_options(has_mesh, remat=True) == IN_PLACE, "with remat, the default order takes less memory"
