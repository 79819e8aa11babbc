"""State that a restart would set back is named, and the advice of that line gives a run that resumes bit for bit."""

from tests.scripts import test_own_state
from tests.scripts.test_own_state import LOCAL_SGD, warnings_in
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
INSTALLED_PATIENCE = """
    exec('''class Patience:
        def __init__(self): self.bad_epochs = 0
        def __call__(self, epoch):
            self.bad_epochs += 1
            return self.bad_epochs > 5''')
    ends = Patience()
"""


def test_a_patience_that_no_source_shows_is_named_when_it_changes(train, caplog):
    train(EPOCHS.format(INSTALLED_PATIENCE, ""), **LOCAL_SGD)
    assert [" ends," in line and "carry=" in line for line in warnings_in(caplog)] == [True]


def test_in_carry_it_resumes(train, caplog):
    run = train(EPOCHS.format(INSTALLED_PATIENCE, "vars(ends)"), checkpoint_every=3, **LOCAL_SGD)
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


def test_counters_of_patience_are_named_before_the_run_begins(train, caplog):
    run = train(PATIENCE.format(best="best", bad="bad", last="last"), **LOCAL_SGD)
    assert warnings_in(caplog) == run.tape.attrs["script"]["warnings"]
    assert [" bad, best and last," in line for line in warnings_in(caplog)] == [True]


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
ONE_LEARNER = {**LOCAL_SGD, "learners": 1, "checkpoint_every": 2}
ITS_KILL = [{"kind": "kill", "learner": 0, "at_merge": 5, "down_s": 0.1}]


def test_a_rate_that_a_restart_has_set_back_is_seen_on_the_tape(train, caplog):
    train(OBSERVED.format(DECAY), faults=ITS_KILL, **ONE_LEARNER)
    assert ["restart" in line and "carry=" in line for line in warnings_in(caplog)] == [True]
