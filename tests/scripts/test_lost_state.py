"""State that a restart would set back is named, and the advice of that line gives a run that resumes bit for bit."""

import numpy as np
import pytest

from tests.scripts import test_own_state
from tests.scripts.test_own_state import DECOUPLED, KILLS, LOCAL_SGD, warnings_in
from workbench.virtual.resume import resume_virtual

train = test_own_state.train

# Each has a rate `factor()`, which `end_epoch()` halves, and `ends(epoch)`, which is true in epoch 5.
EPOCHS = """
    factor, end_epoch, ends = lambda: 0.1, lambda: None, lambda epoch: epoch == 5
    {}
    learner = wl.join(params, carry=[{}])
    for epoch in learner.epochs(9):
        for batch in learner.batches(range(8)):
            update(learner, batch, factor())
        end_epoch()
        if ends(epoch):
            break
"""
IN_A_LIST = """
    {0} = [0.5]
    factor = lambda: {0}[0]
    def end_epoch(): {0}[0] /= 2
"""
IN_A_CLOSURE = """
    def make_schedule(lr=0.5):
        def end_epoch():
            nonlocal lr
            lr /= 2
        return lambda: lr, end_epoch
    factor, end_epoch = make_schedule()
"""
INSTALLED_PATIENCE = """
    exec('''class Patience:
        def __init__(self): self.bad_epochs = 0
        def __call__(self, epoch):
            self.bad_epochs += 1
            return self.bad_epochs > 5''')
    ends = Patience()
"""


@pytest.mark.slow_except("object")
@pytest.mark.parametrize(
    ("state", "name"),
    [(IN_A_LIST.format("lrs"), "lrs"), (IN_A_CLOSURE, "end_epoch"), (INSTALLED_PATIENCE, "ends")],
    ids=["list", "closure", "object"],
)
def test_a_rate_or_a_patience_that_no_source_shows_is_named_when_it_changes(train, caplog, state, name):
    train(EPOCHS.format(state, ""), **LOCAL_SGD)
    assert [f" {name}," in line and "carry=" in line for line in warnings_in(caplog)] == [True]


@pytest.mark.slow_except("object")
@pytest.mark.parametrize(
    ("state", "carried"),
    [("state = {}" + IN_A_LIST.format("state['lrs']"), "state"), (INSTALLED_PATIENCE, "vars(ends)")],
    ids=["list", "object"],
)
def test_in_carry_they_resume(train, caplog, state, carried):
    run = train(EPOCHS.format(state, carried), checkpoint_every=3, **LOCAL_SGD)
    assert resume_virtual(run.path, checkpoint=1).digest == run.digest
    assert not warnings_in(caplog)


PATIENCE = """
    state = dict()
    {best}, {bad}, {last}, seen = np.inf, 0, None, 0
    learner = wl.join(params, carry=[state] if state else [])
    for epoch in learner.epochs(20):
        total = 0
        for batch in learner.batches(range(8)):
            seen += 1
            total += batch
            update(learner, batch)
        if epoch % 2 == 0:
            {last} = abs(epoch - 2)
        if {last} < {best}:
            {best}, {bad} = {last}, 0
        else:
            {bad} += 1
        print(seen)
        if {bad} >= 4 or total < 0:
            break
"""


@pytest.mark.slow
def test_counters_of_patience_are_named_before_the_run_begins(train, caplog):
    run = train(PATIENCE.format(best="best", bad="bad", last="last"), **LOCAL_SGD)
    assert warnings_in(caplog) == run.tape.attrs["script"]["warnings"]
    assert [" bad, best and last," in line for line in warnings_in(caplog)] == [True]


@pytest.mark.slow
def test_in_carry_they_stop_a_resumed_run_in_the_same_epoch(train, caplog):
    entries = {name: f"state['{name}']" for name in ("best", "bad", "last")}
    run = train(PATIENCE.format(**entries), checkpoint_every=5, **LOCAL_SGD)
    assert run.tape["steps"]["tokens"].values.sum() == 7 * 8
    assert resume_virtual(run.path, checkpoint=1).digest == run.digest
    assert not warnings_in(caplog)


OBSERVED = """
    exec('''class Schedule:
        def __init__(self): self.updates = 0
        def advance(self, step):
            self.updates += 1
            return {}''')
    schedule = Schedule()
    learner = wl.join(params)
    for step in learner.steps(40):
        params["a"] += 1
        learner.step(np.random.rand(), 1, learning_rate=schedule.advance(step))
"""
DECAY = "0.5 ** (self.updates // 4)"
WARM_UP = "self.updates / 40"
ONE_LEARNER = {**LOCAL_SGD, "learners": 1, "checkpoint_every": 2}
ITS_KILL = [{"kind": "kill", "learner": 0, "at_merge": 5, "down_s": 0.1}]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rate", "faults", "settings"), [(DECAY, ITS_KILL, ONE_LEARNER), (WARM_UP, KILLS[1:], DECOUPLED)]
)
def test_a_rate_that_a_restart_has_set_back_is_seen_on_the_tape(train, caplog, rate, faults, settings):
    train(OBSERVED.format(rate), faults=faults, **settings)
    assert ["restart" in line and "carry=" in line for line in warnings_in(caplog)] == [True]


@pytest.mark.slow
def test_so_it_is_after_a_resume(train, caplog):
    run = train(OBSERVED.format(DECAY), checkpoint_every=5, **LOCAL_SGD)
    assert not warnings_in(caplog)
    resume_virtual(run.path, checkpoint=1)
    assert ["from 0.0312 to 1 " in line for line in warnings_in(caplog)] == [True]


@pytest.mark.slow
def test_a_rate_that_is_computed_from_the_step_survives_the_kill(train, caplog):
    run = train(OBSERVED.format("0.5 ** (step // 4)"), faults=ITS_KILL, **ONE_LEARNER)
    steps = run.tape["steps"]
    assert len(set(steps["incarnation"].values)) == 2
    np.testing.assert_array_equal(steps["learning_rate"].values, 0.5 ** (steps["g"].values // 4))
    assert not warnings_in(caplog)
