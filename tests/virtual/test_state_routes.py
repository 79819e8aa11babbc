"""Sources and routes of a joiner's opt_state, and the time that they take in virtual time."""

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

import workbench as wb
from tests.engine.real_runs import tiny
from tests.virtual.worlds import SECOND, of_kind
from workbench.config import ConfigError, RunConfig
from workbench.config.idle_settings import idle_in
from workbench.config.keys import SETTINGS
from workbench.faults.kinds import Fault, FaultPlan
from workbench.protocol.records import Kind, learner_of, process_of
from workbench.training.checkpoints.states import from_bytes
from workbench.views.incident_text import describe_recovery
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.durations import ConfiguredDurations
from workbench.virtual.jax_backend import JaxBackend
from workbench.virtual.lifecycle import lose_everything, resume_run
from workbench.virtual.world import World

FRAGMENT_BYTES = 100_000
FRAGMENTS = 12
COPY_S = 2.0
"""Time in which a link carries the params. The symbolic state is as large as they are."""
BANDWIDTH = FRAGMENTS * FRAGMENT_BYTES / COPY_S
KILL = Fault("kill", 30 * SECOND, learner=1, for_ns=SECOND)


def build_world(faults=(KILL,), durations=None, **settings):
    config = RunConfig(learners=3, rounds=40, sync_interval=96, fragments=FRAGMENTS, eval_every=0)
    config = config.set({"virtual.step_s": 0.25, "virtual.bandwidth": BANDWIDTH, "virtual.jitter": 0.0, **settings})
    backend = SymbolicBackend(FRAGMENTS, fragment_bytes=FRAGMENT_BYTES)
    return World(config, backend, FaultPlan(tuple(faults)), durations=durations and durations(config.virtual, 0))


def simulate(*arguments, **settings):
    world = build_world(*arguments, **settings)
    world.run(until_ns=1000 * SECOND)
    assert world.finished == "rounds" and not world.fetches
    return world


def list_routes(world):
    return [(learner_of(r.detail["donor"]), r.detail.get("route")) for r in of_kind(world, Kind.STATE_SENT)]


def list_sources(world):
    return [r.reason for r in of_kind(world, Kind.STATE_ADOPTED) if r.reason != "initial"]


def count_copies_until_adoption(world):
    joined = of_kind(world, Kind.LEARNER_JOINED)[-1]
    return (of_kind(world, Kind.STATE_ADOPTED)[-1].time_ns - joined.time_ns) / SECOND / COPY_S


def test_a_direct_state_passes_both_links_at_once():
    narrow_donors = [Fault("bandwidth", 29 * SECOND, learner=m, bytes_per_s=BANDWIDTH / 4) for m in (0, 2)]
    relayed = simulate([KILL, *narrow_donors])
    direct = simulate([KILL, *narrow_donors], peer_listen="auto")
    assert (list_routes(relayed), list_routes(direct)) == ([(0, "relay")], [(0, "direct")])
    # The donor needs four copies' time, and gives a third of its link to its contributions and to nothing else.
    on_donors_link = 4 / (1 - 4 * COPY_S / (96 * 0.25))
    assert count_copies_until_adoption(direct) == pytest.approx(on_donors_link, rel=0.1)
    assert count_copies_until_adoption(relayed) == pytest.approx(on_donors_link + 1, rel=0.1)


@pytest.mark.parametrize("syncer_bandwidth", [0.0, 100 * BANDWIDTH])
def test_a_direct_state_shares_the_joiners_link_with_its_fragments(syncer_bandwidth):
    world = simulate(peer_listen="auto", **{"virtual.syncer_bandwidth": syncer_bandwidth})
    assert count_copies_until_adoption(world) == pytest.approx(2, rel=0.1)


def test_a_direct_state_takes_none_of_the_syncers_link():
    narrow_syncer = {"virtual.bandwidth": 100 * BANDWIDTH, "virtual.syncer_bandwidth": BANDWIDTH}
    assert count_copies_until_adoption(simulate(**narrow_syncer)) > 2
    assert count_copies_until_adoption(simulate(peer_listen="auto", **narrow_syncer)) < 0.3


class Walled(ConfiguredDurations):
    def failed_fetch_ns(self, joiner, donor):
        return 5 * SECOND


def test_the_same_donor_sends_through_the_syncer_if_it_cannot_be_reached():
    world = simulate(peer_listen="auto", durations=Walled)
    assert list_routes(world) == [(0, "direct"), (0, "relay")] and list_sources(world) == ["peer"]


@pytest.mark.parametrize("kind", ["kill", "cut", "stall"])
def test_another_peer_serves_if_the_donor_fails_halfway(kind):
    sent = of_kind(simulate(peer_listen="auto"), Kind.STATE_SENT)[0]
    halfway = Fault(kind, sent.time_ns + int(COPY_S * SECOND), learner=0, for_ns=25 * SECOND)
    world = simulate([KILL, halfway], peer_listen="auto")
    assert list_routes(world)[:2] == [(0, "direct"), (2, "direct")]
    adopted = next(r for r in of_kind(world, Kind.STATE_ADOPTED) if r.reason == "peer")
    assert (adopted.process, adopted.peer) == (process_of(1), process_of(2))


@pytest.mark.parametrize("syncer_bandwidth", [0.0, 100 * BANDWIDTH])
def test_a_fetch_is_lost_with_all_processes(syncer_bandwidth):
    world = build_world(peer_listen="auto", **{"virtual.syncer_bandwidth": syncer_bandwidth})
    world.run(until_ns=33 * SECOND)
    (fetch,) = world.fetches
    assert fetch.message.handle in world.arithmetic.payloads
    lose_everything(world)
    assert world.fetches == []
    assert fetch.message.handle not in world.arithmetic.payloads
    resume_run(world)
    world.run(until_ns=1000 * SECOND)
    assert world.finished == "rounds"


def test_a_slow_direct_transfer_outlasts_the_state_limit():
    world = simulate(peer_listen="auto", state_limit_s=0.5)
    assert list_routes(world) == [(0, "direct")] and list_sources(world) == ["peer"]


def test_the_overview_names_either_route_if_the_tape_does():
    row = {"time_s": 9.0, "learner": 1, "source": "peer", "donor": "L0", "snapshot": None, "took_s": 1.0, "bytes": 9}
    lines = {
        describe_recovery(row),
        describe_recovery({**row, "route": "direct"}),
        describe_recovery({**row, "route": "relay"}),
    }
    assert len(lines) == 3


@pytest.mark.parametrize("key", ["recovery", "peer_listen"])
def test_a_what_if_has_a_reason_to_keep_these_settings(key):
    assert SETTINGS[key].why_not  # without one, its refusal says that the setting has no influence


@pytest.mark.parametrize("address", ["10.0.0.1:5", "tcp://10.0.0.1", "ipc:///state", "yes", "tcp://::1:5"])
def test_an_address_of_another_form_is_refused(address):
    with pytest.raises(ConfigError) as refusal:
        RunConfig().set(peer_listen=address)
    assert refusal.value.key == "peer_listen"


@pytest.mark.parametrize(("checkpoint_every", "source"), [(4, "snapshot"), (0, "peer")])
def test_recovery_from_a_checkpoint_asks_a_peer_only_without_one(checkpoint_every, source):
    assert list_sources(simulate(recovery="checkpoint", checkpoint_every=checkpoint_every)) == [source]


def test_recovery_from_a_checkpoint_has_a_note_if_none_is_planned():
    config = RunConfig().set(recovery="checkpoint")
    assert [len(idle_in(config.set(checkpoint_every=every), "virtual")) for every in (0, 5)] == [1, 0]


def test_a_peer_is_asked_once_every_checkpoint_has_proved_unusable(monkeypatch):
    adopt_state = SymbolicBackend.adopt_state
    monkeypatch.setattr(
        SymbolicBackend,
        "adopt_state",
        lambda self, learner, order: (0, False) if order.source == "snapshot" else adopt_state(self, learner, order),
    )
    world = simulate(recovery="checkpoint", checkpoint_every=2)
    assert [r.reason for r in of_kind(world, Kind.STATE_UNAVAILABLE)] == ["snapshot", "snapshot", "peer"]
    assert list_sources(world) == ["peer"]


# With numbers

LINKS = {"virtual.step_s": 0.25, "virtual.jitter": 0.0, "virtual.bandwidth": 25_000.0, "virtual.slow": (1, 1.1, 1.2)}


def train(out, faults, **settings):
    config = tiny(3, rounds=20, sync_interval=24, heartbeat_limit_s=5.0, **LINKS).set(settings)
    return wb.train_virtual(config, out=out, faults=faults)


def kill(learner, at_s):
    return {"kind": "kill", "learner": learner, "at_s": at_s, "down_s": 1}


def list_times(tape, kind):
    return [record.time_ns / SECOND for record in tape.wb.records() if record.kind == kind]


def test_a_peer_sends_its_opt_state_alone(tmp_path, monkeypatch):
    seen = {}
    copy_state, adopt_state = JaxBackend.copy_state, JaxBackend.adopt_state

    def note_copy(self, learner, order):
        seen["donor"] = [leaf.copy() for leaf in self.learners[learner].state.read_opt_state()]
        return copy_state(self, learner, order)

    def note_adoption(self, learner, order):
        seen["params"] = from_bytes(self.payloads[order.handle]).parameters
        adopted = adopt_state(self, learner, order)
        seen["joiner"] = [leaf.copy() for leaf in self.learners[learner].state.read_opt_state()]
        return adopted

    monkeypatch.setattr(JaxBackend, "copy_state", note_copy)
    monkeypatch.setattr(JaxBackend, "adopt_state", note_adoption)
    run = train(tmp_path / "run", [kill(1, 10)])
    assert seen["params"] == [] and any(leaf.any() for leaf in seen["joiner"])
    np.testing.assert_equal(seen["joiner"], seen["donor"])
    assert wb.replay(run.path).bit_exact


def test_a_run_replays_and_its_what_ifs_time_the_route_as_a_fresh_run_does(tmp_path):
    faults = [kill(1, 10), kill(2, 25)]
    both = train(tmp_path / "both", faults, peer_listen="auto")
    second_only = train(tmp_path / "second", faults[1:], peer_listen="auto")
    assert wb.replay(both.path).bit_exact

    without_first = wb.what_if(both.path, without=[1], out=tmp_path / "without")
    with_first = wb.what_if(second_only.path, added=faults[:1], out=tmp_path / "with")
    for answer, fresh in ((without_first, second_only), (with_first, both)):
        for kind in (Kind.STATE_ADOPTED, Kind.MERGED):
            assert list_times(answer.tape, kind) == pytest.approx(list_times(fresh.tape, kind), abs=0.02)


def test_a_what_if_goes_on_with_the_fetch_of_a_donor_that_is_not_killed(tmp_path):
    spared = train(tmp_path / "spared", [kill(1, 10)], peer_listen="auto")
    (sent_s,) = list_times(spared.tape, Kind.STATE_SENT)
    killed = train(tmp_path / "killed", [kill(1, 10), kill(0, sent_s + 1)], peer_listen="auto")
    assert len(list_times(killed.tape, Kind.STATE_SENT)) == 3
    answer = wb.what_if(killed.path, without=[2], out=tmp_path / "answer")
    assert list_times(answer.tape, Kind.STATE_SENT) == [sent_s]
    adopted_s = list_times(answer.tape, Kind.STATE_ADOPTED)
    assert adopted_s == pytest.approx(list_times(spared.tape, Kind.STATE_ADOPTED), abs=0.1)


def make_regression():
    def init(key):
        return {"slope": jnp.zeros(4), "offset": jnp.zeros(1)}

    def loss(params, batch):
        inputs, targets = batch
        return jnp.mean((inputs @ params["slope"] + params["offset"] - targets) ** 2)

    return init, loss


def draw_site(seed, learner, step):
    """Return a batch whose inputs have a scale and a slope of the learner's own; validation mixes them."""
    rng = np.random.default_rng([learner + 1, step])
    sites = rng.integers(0, 4, 256) if learner < 0 else np.full(256, learner)
    inputs = (rng.standard_normal((256, 4)) * (0.5 + 0.5 * sites[:, None])).astype(np.float32)
    return inputs, (3 * (sites - 1.5) * inputs[:, 0]).astype(np.float32)


def control_variates(*, learning_rate=0.03, local_steps=8):
    """SGD that corrects for its learner's data by the jumps of the params at each fold, as SCAFFOLD does."""

    def init(params):
        return jax.tree.map(jnp.zeros_like, params), params

    def update(grads, opt_state, params):
        correction, own_params = opt_state
        jump = jax.tree.map(jnp.subtract, own_params, params)
        correction = jax.tree.map(lambda c, j: c + j / (learning_rate * local_steps), correction, jump)
        updates = jax.tree.map(lambda g, c: -learning_rate * (g + c), grads, correction)
        return updates, (correction, optax.apply_updates(params, updates))

    return optax.GradientTransformation(init, update)


def test_an_opt_state_that_describes_its_learners_data_survives_a_kill_in_a_checkpoint(tmp_path):
    def train_sites(name, faults, recovery):
        parts = {"model": make_regression, "data": draw_site, "inner.optimizer": control_variates}
        settings = {"learners": 4, "sync_interval": 8, "rounds": 24, "checkpoint_every": 1, "recovery": recovery}
        settings["quorum"] = 4  # each merge has all sites
        run = wb.train_virtual(out=tmp_path / name, method="local_sgd", faults=faults, **parts, **settings)
        return run.tape.wb.summary()["val_loss_last"]

    calm = train_sites("calm", [], "peer")
    from_peer = train_sites("peer", [kill(3, 8)], "peer")
    from_checkpoint = train_sites("checkpoint", [kill(3, 8)], "checkpoint")
    assert abs(from_checkpoint - calm) < 0.1 * (from_peer - calm)
