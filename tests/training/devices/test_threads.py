"""Threads of a device are never silently other than those that a run asks for."""

import os

import jax
import pytest

from workbench.config import ConfigError
from workbench.training.devices.environment import VARIABLE, device_used, use_threads


def test_a_used_device_keeps_its_threads() -> None:
    jax.devices()
    assert device_used()
    here = os.environ[VARIABLE]
    use_threads(None)
    use_threads(int(here))
    with pytest.raises(ConfigError, match=f"machine.threads = 7 comes too late: .* {VARIABLE} {here}; allowed: a new"):
        use_threads(7)
    assert os.environ[VARIABLE] == here
