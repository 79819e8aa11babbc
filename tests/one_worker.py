"""Sweeps and effects as on one core. A worker spends seconds on imports and tracing, more than on a test's runs."""

ONE_WORKER = "import pytest, tests.one_worker\ntests.one_worker.use_one_worker(pytest.MonkeyPatch())"
"""A cell that does so for the rest of a kernel's life."""


def use_one_worker(patch):
    """Let a sweep start one worker and an effect none, until a `pytest.MonkeyPatch` is undone."""
    for module in ("workbench.host.worker_pool", "workbench.training.devices.scheduler", "workbench.effects.workers"):
        patch.setattr(f"{module}.usable_cores", lambda: 1)
