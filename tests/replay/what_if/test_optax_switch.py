"""A change of ``outer.name`` during a run, which must not hand one optimiser the state of another."""

import numpy as np
import optax
import pytest

import workbench as wb
from tests.protocol.syncer_harness import begun
from tests.replay.what_if.conftest import train_parent
from workbench.algorithms.context import MergeContext
from workbench.algorithms.custom_parts import RuleFailed, apply_outer, outer_step
from workbench.config import RunConfig
from workbench.config.registry import read_part
from workbench.protocol import events as ev
from workbench.protocol.records import Kind
from workbench.replay.machines import rerun_machines


@pytest.fixture(scope="module")
def with_adam(corpus_path, tmp_path_factory):
    return train_parent(corpus_path, tmp_path_factory.mktemp("adam") / "run", outer="optax", rounds=24, eval_every=0)


def merges_of(tape):
    return [record for record in tape.wb.records() if record.kind == Kind.MERGED]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("change", "is_fresh"),
    [
        ({"outer.name": "adabelief"}, True),
        ({"outer": "optax(name='adabelief')"}, True),
        ({"outer.name": "adam", "outer.rate": 0.02, "outer.more": "b1=0.8"}, False),
    ],
)
def test_only_another_name_renews_the_state(change, is_fresh, restarts):
    talk = begun(sync_interval=1, fragments=1, outer="optax")
    talk.give(ev.SettingsRequested(change, "page"))
    assert talk.state.book.revision == 1
    state = talk.restarted().state if restarts else talk.state
    assert state.book.outer_since == int(is_fresh)


def test_a_switch_equals_one_to_the_same_optimiser_as_a_custom_part(with_adam, tmp_path):
    """AdaBelief's state has the form of Adam's."""
    name = "adabelief"
    by_name = wb.what_if(with_adam.tape, {"outer.name": name}, from_round=12, out=tmp_path / "name")
    as_part = wb.what_if(with_adam.tape, outer=getattr(optax, name)(0.01), from_round=12, out=tmp_path / "part")
    digests = [[merge.digest for merge in merges_of(tape)] for tape in (by_name.tape, as_part.tape, with_adam.tape)]
    assert len(digests[0]) == 24 and digests[0] == digests[1] != digests[2]
    assert rerun_machines(by_name.tape).equal
    assert wb.replay(by_name.tape).verify().bit_exact


def test_an_option_that_changes_the_form_of_the_state_starts_it_afresh():
    theta = np.zeros(2, np.float32)
    delta = np.ones(2, np.float32)
    plain, with_momentum = (read_part(f"optax(name='sgd', rate=1.0, more='{more}')") for more in ("", "momentum=0.5"))
    _, memory = apply_outer(plain, theta, delta, b"")
    steps = []
    for part in (with_momentum, with_momentum, plain):
        step, memory = apply_outer(part, theta, delta, memory)
        steps.append(step[0])
    assert steps == [-1.0, -1.5, -1.0]


def test_a_state_that_grows_in_each_update_is_an_error():
    def growing():
        return optax.GradientTransformation(lambda params: (), lambda grads, state, params: (grads, (grads,)))

    part = read_part(RunConfig(outer=growing).outer)
    zeros = np.zeros(2, np.float32)
    _, memory = apply_outer(part, zeros, zeros, b"")
    with pytest.raises(RuleFailed):
        apply_outer(part, zeros, zeros, memory)


@pytest.mark.parametrize("shapes", [((2, 3),), ((2, 2), (2,))])
def test_an_opt_state_over_one_vector_goes_on_over_tensors(shapes):
    part = read_part("optax(name='adam', rate=0.1, more='')")
    names = ("weight", "bias")[: len(shapes)]
    unused = dict.fromkeys(["learners", "weights", "ages", "steps", "bases", "params", "momentum", "momentum_decay"])
    ctx = MergeContext(names, shapes, ("matrix",) * len(shapes), fragment=0, seed=0, round=0, **unused)
    delta = np.arange(1, 7, dtype=np.float32)
    first = outer_step(part, np.zeros(6, np.float32), delta, b"")
    flat = outer_step(part, first.theta, -2 * delta[::-1], first.memory)
    shaped = outer_step(part, first.theta, -2 * delta[::-1], first.memory, ctx, shaped=True)
    np.testing.assert_allclose(shaped.theta, flat.theta, rtol=1e-6)
