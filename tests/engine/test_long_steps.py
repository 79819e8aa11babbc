"""Healthy learners stay connected, and are merged, however long their steps and compilations take."""

import threading
from types import SimpleNamespace
from unittest.mock import Mock

import jax
import numpy as np

from tests.engine.real_runs import GUARD_S, tiny
from tests.training.test_custom_models import DECODER, config_of, learner_of
from workbench.engine.learner.driver import LearnerDriver
from workbench.protocol import events
from workbench.protocol.actions import CopyState, Leave, StartStep
from workbench.protocol.messages import Pull
from workbench.training.learner.fragment_copies import copy_incoming


def test_an_update_goes_to_the_device_only_with_the_next_step():
    learner, _ = learner_of(config_of(DECODER))
    theta = learner.params.read_fragments()[0] + 1
    with jax.transfer_guard_host_to_device("disallow_explicit"):
        learner.folds.fold(0, copy_incoming(theta), 1, "overwrite", 0.0, None)
        np.testing.assert_array_equal(learner.contributions.capture(0, 0, "f32").payload, theta)


def test_the_machine_is_woken_for_heartbeats_while_a_pull_waits_for_an_accelerator():
    transferred = threading.Event()
    answered = threading.Event()
    handled = []

    def handle(now, event):
        handled.append(type(event))
        if isinstance(event, events.Disconnected):
            answered.set()
        return []

    fixed = SimpleNamespace(flow_report_ns=1, heartbeat_ns=10**9, state_limit_ns=10**9)
    state = SimpleNamespace(learner=0, fixed=fixed)
    machine = Mock(wake_at=0, handle=handle, start=lambda now: [], state=state)
    wire = Mock(poll=lambda ms: [(1, Mock(Pull, fragment=0))], opened=list, flows=list, closed=lambda: [1])
    publisher = Mock(fetch=lambda p: transferred.wait(GUARD_S))
    arithmetic = Mock(config=tiny(), trainer=SimpleNamespace(in_host_memory=False), publisher=publisher)
    driver = LearnerDriver(machine, wire, arithmetic, 0)
    driver.begin()
    driver.turn()
    assert handled == [events.Woken]
    transferred.set()
    assert answered.wait(GUARD_S) and handled == [events.Woken, events.Received, events.Disconnected]
    machine.handle = lambda now, event: [Leave("ended")]
    driver.give(events.Woken())


def test_a_donor_gets_its_next_step_while_its_state_is_being_copied():
    copying = threading.Event()
    released = threading.Event()
    copied = threading.Event()

    def arrays(fragmentation):
        copying.set()
        released.wait(GUARD_S)
        opt_state = Mock(pieces=[np.zeros(8, np.uint8)], nbytes=8)
        return Mock(nbytes=16, without_params=lambda: opt_state)

    step = StartStep(1, 0, 2, 1, 1.0, 0, 1.0)
    handle = Mock(side_effect=[[CopyState(1, False)], [step], []])
    machine = Mock(handle=handle, state=SimpleNamespace(learner=0))
    arithmetic = Mock(config=tiny(), state=Mock(hold=lambda captured: Mock(arrays=arrays)))
    driver = LearnerDriver(machine, Mock(wake=copied.set), arithmetic, 0)
    driver.give(events.Woken())
    assert copying.wait(GUARD_S)
    driver.give(events.Woken())
    assert driver._training_jobs.get_nowait() is step and not copied.is_set()
    released.set()
    assert copied.wait(GUARD_S) and isinstance(handle.call_args.args[1], events.StateCopied)
