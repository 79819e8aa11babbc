"""Sweeps and effects as on one core. A worker spends seconds on imports and tracing, more than on a test's runs."""


def use_one_worker(patch):
    """Let a sweep start one worker and an effect none, until a `pytest.MonkeyPatch` is undone."""
    for module in ("workbench.host.worker_pool", "workbench.training.scheduler", "workbench.effects.workers"):
        patch.setattr(f"{module}.usable_cores", lambda: 1)
