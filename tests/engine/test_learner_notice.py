"""A learner with a notice of preemption stays for the checkpoint of a run that has had the same notice."""

import signal
from unittest.mock import Mock, call

import pytest

from workbench.engine.learner.driver import LearnerDriver
from workbench.protocol.events import LeaveRequested
from workbench.protocol.settings import SECOND


@pytest.mark.parametrize(
    ("waited_s", "is_stopping", "has_syncer", "left_ns"),
    [(1, False, True, None), (3, False, True, 22 * SECOND), (26, True, True, None), (26, True, False, 1)],
)
def test_a_notice_waits_for_a_stop_and_keeps_its_deadline(waited_s, is_stopping, has_syncer, left_ns):
    driver = Mock(_pending_signal=None, now=Mock(side_effect=[0, waited_s * SECOND]))
    driver.arithmetic.config.machine.notice_s = 25.0
    driver.machine.state.stopping = is_stopping
    driver.machine.state.welcomed = has_syncer
    LearnerDriver.on_signal(driver, signal.SIGTERM)
    LearnerDriver._handle_signal(driver)
    assert driver.give.mock_calls == ([call(LeaveRequested("SIGTERM", left_ns))] if left_ns else [])
