"""A state that is held for a checkpoint or a peer costs no device memory, and keeps its values."""

import copy
import gc
import threading
from concurrent.futures import ThreadPoolExecutor

import jax
import numpy as np
import pytest

from tests.engine.real_runs import GUARD_S
from tests.training.test_custom_models import DECODER, config_of, learner_of
from workbench.training.checkpoints.lending import Lender


def device_bytes():
    return sum(array.nbytes for array in jax.live_arrays())


@pytest.fixture
def learner():
    """A learner after one step, which treats its CPU device as an accelerator."""
    learner, _ = learner_of(config_of(DECODER, **{"inner.donate": "always"}))
    learner.trainer.in_host_memory = False
    learner.step(1, 1)
    return learner


def test_a_held_state_is_off_the_device_during_the_next_steps(learner, monkeypatch):
    step = learner.program.step
    at_steps = []
    monkeypatch.setattr(learner.program, "step", lambda *inputs: at_steps.append(device_bytes()) or step(*inputs))
    gc.collect()
    learner.step(2, 2)
    expected = learner.state.hold().arrays(learner.fragmentation).to_bytes()
    donated = jax.tree.leaves(learner.trainer._opt_state)
    held = learner.state.hold()
    learner.step(3, 3)
    learner.step(4, 4)
    assert at_steps == [at_steps[0]] * 3 and all(leaf.is_deleted() for leaf in donated)
    np.testing.assert_array_equal(held.arrays(learner.fragmentation).to_bytes(), expected)


def test_a_held_state_is_off_the_device_before_another_is_adopted(learner):
    expected = learner.state.read_opt_state()
    gc.collect()
    before = device_bytes()
    held = learner.state.hold()
    learner.state.load_opt_state([np.zeros_like(leaf) for leaf in expected])
    assert device_bytes() == before
    assert all(map(np.array_equal, held.opt_state, expected, strict=True))


def test_a_trainer_that_has_lent_its_state_can_be_forked(learner):
    held = learner.state.hold()
    program = learner.program
    twin = copy.deepcopy(learner.trainer, {id(program): program})
    twin.step(2, 2, 1.0, program.config.inner.batch_size, 1, lambda: None)
    assert [
        int(np.asarray(leaves[0])) for leaves in (held.opt_state, learner.state.read_opt_state(), twin.opt_state())
    ] == [
        1,
        1,
        2,
    ]


def test_a_recall_waits_for_a_reader_and_transfers_only_what_is_held_and_unread():
    transferring = threading.Event()
    transferred = threading.Event()
    transfers = []

    def to_host(number):
        transferring.set()
        transferred.wait(GUARD_S)
        transfers.append(number)
        return np.array(number)

    lender = Lender(to_host)
    first = lender.lend(1)
    second = lender.lend(2)
    lender.lend(3)
    with ThreadPoolExecutor() as threads:
        read = threads.submit(np.asarray, first)
        assert transferring.wait(GUARD_S)
        recalled = threads.submit(lender.recall)
        with pytest.raises(TimeoutError):
            recalled.result(0.05)
        transferred.set()
    assert transfers == [1, 2] and (read.result(), np.asarray(second)) == (1, 2)
