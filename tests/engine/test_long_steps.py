"""Healthy learners stay connected, and are merged, however long their steps and compilations take."""

import threading
import time
from types import SimpleNamespace
from unittest.mock import Mock

import jax
import jax.numpy as jnp
import numpy as np
import pytest

import workbench as wb
from tests.engine.real_runs import GUARD_S, NOTICES_SILENCE, of_kind, records_of, tiny
from tests.training.test_custom_models import DECODER, config_of, learner_of
from workbench.config.typed_settings import read_settings
from workbench.engine.learner.driver import LearnerDriver
from workbench.protocol import events
from workbench.protocol.actions import CopyState, Leave, StartStep
from workbench.protocol.messages import Pull
from workbench.protocol.records import Kind
from workbench.training.learner.fragment_copies import copy_incoming


def sleeper(*, step_s=3.0, compile_s=3.0):
    """A model whose step holds the device, and whose step for a batch of 3 takes long to trace."""

    def wait(value):
        time.sleep(step_s)
        return value

    def loss(params, batch, train):
        if len(batch) == 3:
            time.sleep(compile_s)
        mean = batch.mean()
        if train:
            mean = jax.pure_callback(wait, jax.ShapeDtypeStruct((), mean.dtype), mean)
        return sum(jnp.mean((tensor - mean) ** 2) for tensor in params)

    return lambda key: [jnp.zeros(10**5) for _ in range(4)], loss


def assert_none_lost_and_all_merged(folder, first_merge=0):
    assert {record.reason for record in of_kind(records_of(folder), Kind.LEARNER_LOST)} <= {"left", "ended"}
    tape = wb.open_tape(folder)
    shares = tape["merges"]["included"][first_merge:].mean("merge").values
    durations_s = (tape["steps"]["end_ns"] - tape["steps"]["start_ns"]).values / 1e9
    print(f"steps: median {np.median(durations_s):.1f} s, longest {durations_s.max():.1f} s; merged in {shares}")
    assert len(shares) == 2 and shares.min() >= 0.95


@pytest.mark.slow
@pytest.mark.usefixtures("real_processes")
def test_steps_and_a_compilation_longer_than_the_heartbeat_limit(tmp_path):
    # Round 1 is merged after step 2, folded after step 3, and reported after step 4. With H = 3 its fragment would be
    # due again at that very step, and the syncer would not wait for the learner that reports second.
    config = tiny(2, 5, sync_interval=4, fragments=4, grace="all", **NOTICES_SILENCE).set(
        read_settings({"model": sleeper})
    )
    config = config.set(pull_limit_min_s=config.heartbeat_limit_s)  # shorter than the step and the compilation
    with wb.launch(config, tmp_path / "run") as run:
        run.wait(rounds=1)
        run.set({"inner.batch_size": 3})
        run.wait()
    assert 3 in wb.open_tape(tmp_path / "run")["steps"]["batch"]
    # A learner whose first step began before the last initial fragment arrived is in sync only after its second.
    assert_none_lost_and_all_merged(tmp_path / "run", first_merge=2)


@pytest.mark.usefixtures("real_processes")
@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_a_model_of_20m_parameters_with_default_settings(tmp_path):
    config = wb.preset("llama-20m").set({"inner.batch_size": 8}, rounds=40, eval_every=0)
    with wb.launch(config, tmp_path / "run") as run:
        run.wait(rounds=20)
        run.set({"inner.batch_size": 9})
        run.wait()
    assert_none_lost_and_all_merged(tmp_path / "run")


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
