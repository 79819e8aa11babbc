"""A shard and the syncer's end of its line, in one thread: who is refused, and what a shard proves of its folder."""

import time
from contextlib import contextmanager
from copy import replace

import numpy as np
import pytest

import workbench
from tests.engine.transport.transport_helpers import fragment, until
from workbench.algorithms.digest import digest
from workbench.algorithms.fragments import from_manifest
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.config.sizes import slots_needed
from workbench.engine.remote.auth import ServerKeys, client_keys, make_key_folder, server_keys, shard_keys
from workbench.engine.shard import server
from workbench.engine.shard.server import ShardPlace, ShardServer
from workbench.engine.syncer import shard_roster
from workbench.engine.syncer.collected_fragments import NONE, CollectedFragments
from workbench.engine.syncer.shard_roster import ShardRoster
from workbench.engine.transport.frames import PeerCard, ShardRoutes
from workbench.engine.transport.learner_end import LearnerWire
from workbench.engine.transport.shard_messages import Farewell, PayloadArrived, Preempted, ShardSetup
from workbench.engine.transport.syncer_end import SyncerWire
from workbench.errors import ConfigError
from workbench.protocol.events import ShardJoined, ShardLost
from workbench.protocol.messages import BULK
from workbench.protocol.syncer.shards import select_shard_sizes
from workbench.tape.checkpoints.history import VersionDigests

SIZES = [5, 100_000, 7]  # the second takes several pieces
MANIFEST = {f"t{p}": {"shape": [n], "dtype": "float32", "kind": "vector", "fragment": p} for p, n in enumerate(SIZES)}
VERSION = 4


class Syncer:
    """The syncer's end for two shards. Its own slots have the current versions only if it ``has_copy``."""

    def __init__(self, keys, run="run-a", seed=0, has_copy=True, parts="", slot_count=2):
        thetas = [np.random.default_rng([seed, p]).standard_normal(n, np.float32) for p, n in enumerate(SIZES)]
        arithmetic = SyncerArithmetic(from_manifest(MANIFEST, len(SIZES)), thetas)
        for p, theta in enumerate(thetas):
            arithmetic.install(p, VERSION, theta)
        digests = [VersionDigests(VERSION, digest(theta)) for theta in thetas]
        own_keys = server_keys(keys)
        setup = ShardSetup(
            run, "session", 2, MANIFEST, digests, slot_count, "f32", True, 0.0, 0.0, 0.0, 0.1, 0.1, 60.0, 1, [], 60
        )
        self.wire = SyncerWire(run, SIZES, listen="tcp://127.0.0.1:0", keys=own_keys)
        self.roster = ShardRoster(
            2,
            describe_run=lambda: replace(setup, learner_keys=[client_keys(keys, 0).own.public]),
            list_parts=lambda: parts,
            collected=CollectedFragments(arithmetic, [VERSION if has_copy else NONE] * len(SIZES)),
            keys=own_keys.shards,
            heartbeat_s=0.1,
            heartbeat_limit_s=60.0,
            state_limit_s=60.0,
        )
        self.reports = []
        self.roster.begin(self.wire, lambda shard, report: self.reports.append(report))

    def turn(self):
        self.wire.poll(1)
        self.roster.check()

    def meet(self, shard):
        """Let a shard serve until the syncer has an event for its machine, and return that."""

        def goes_on():
            self.turn()
            return not self.roster.events

        while goes_on():
            shard.serve(self.wire.address, goes_on)
        return self.roster.events[0]


@contextmanager
def syncer_at(keys, **changes):
    syncer = Syncer(keys, **changes)
    try:
        yield syncer
    finally:
        syncer.wire.close(0)


@pytest.fixture
def keys(tmp_path, monkeypatch):
    monkeypatch.setattr(server, "TURN_MS", 1)
    make_key_folder(tmp_path / "keys", learners=1, shards=3)
    return tmp_path / "keys"


def make_shard(keys, number=1, own_keys=None, folder_name="fragments", is_standalone=False):
    folder = keys.parent / folder_name
    own_keys = own_keys or shard_keys(keys, number)
    return ShardServer(ShardPlace(number, lambda run: folder, "", own_keys, trusts=False, is_standalone=is_standalone))


def test_a_shard_keeps_what_it_was_dealt_and_is_judged_by_digests_not_numbers(keys):
    shard = make_shard(keys)
    with syncer_at(keys) as syncer:
        assert isinstance(syncer.meet(shard), ShardJoined)
    with syncer_at(keys, has_copy=False) as syncer:
        assert isinstance(syncer.meet(shard), ShardJoined)
    with syncer_at(keys, has_copy=False, seed=1) as syncer:  # the same version after a rollback
        assert syncer.meet(shard) == ShardLost(1, "disk")
    assert (shard.folder / "slots").stat().st_size < 1.01 * 4 * 4 * 2 * SIZES[1]


def test_a_shard_does_not_join_by_a_connection_that_it_is_about_to_give_up(keys, monkeypatch):
    shard = make_shard(keys)
    with syncer_at(keys) as syncer:
        syncer.meet(shard)
    read_orders = server._read_orders
    failed_attempts = []

    def fail_at_the_first_setup(attempt, line):
        orders = read_orders(attempt, line)
        if orders and not failed_attempts:
            failed_attempts.append(attempt)
            attempt.fail("")
        return orders

    sessions = []
    begin_session = shard._begin_session
    monkeypatch.setattr(server, "_read_orders", fail_at_the_first_setup)
    monkeypatch.setattr(shard, "_begin_session", lambda *ends: (sessions.append(ends[1]), begin_session(*ends)))
    with syncer_at(keys) as syncer:
        assert isinstance(syncer.meet(shard), ShardJoined)
    assert len(sessions) == len(failed_attempts) == 1 and sessions != failed_attempts


def test_a_standalone_shard_in_the_wrong_place_is_refused_and_costs_no_merge(keys):
    shard = make_shard(keys, is_standalone=True)
    with syncer_at(keys) as syncer:
        syncer.meet(shard)
    with syncer_at(keys, has_copy=False) as syncer:
        with pytest.raises(ConfigError, match=r"mistyped .*shard-1.*--out"):
            syncer.meet(make_shard(keys, folder_name="mistyped", is_standalone=True))
        assert not (keys.parent / "mistyped").exists()
        assert isinstance(syncer.meet(shard), ShardJoined)


def test_a_standalone_shard_that_comes_twice_without_its_merges_has_lost_its_disk(keys):
    with syncer_at(keys, has_copy=False) as syncer:
        with pytest.raises(ConfigError):
            syncer.meet(make_shard(keys, is_standalone=True))
        assert syncer.meet(make_shard(keys, is_standalone=True)) == ShardLost(1, "disk")


def test_a_shard_of_another_run_is_refused_with_both_names(keys):
    shard = make_shard(keys)
    with syncer_at(keys) as syncer:
        syncer.meet(shard)
    with syncer_at(keys, run="run-b") as syncer:
        with pytest.raises(ConfigError, match=r"shard-1 .*run-a.*run-b"):
            syncer.meet(shard)
        with pytest.raises(ConfigError, match=r"fragments.*run-a.*run-b"):  # a new process, with that folder
            syncer.meet(make_shard(keys))


def test_a_folder_with_other_files_is_left_as_it_is(keys):
    theirs = keys.parent / "fragments" / "slots"
    theirs.parent.mkdir()
    theirs.write_text("mine")
    with syncer_at(keys) as syncer, pytest.raises(ConfigError, match="--out"):
        syncer.meet(make_shard(keys))
    assert [(path, path.read_text()) for path in theirs.parent.iterdir()] == [(theirs, "mine")]


def test_a_shard_whose_fragments_exceed_its_machines_memory_is_refused(keys, monkeypatch):
    monkeypatch.setattr("workbench.engine.shard.fragments.total_memory", lambda: 4 * SIZES[1] - 1)
    with syncer_at(keys) as syncer, pytest.raises(ConfigError) as refusal:
        syncer.meet(make_shard(keys))
    assert (refusal.value.code, refusal.value.key) == ("conflict", "shards")


def test_a_shard_of_another_release_is_refused_with_both_versions(keys, monkeypatch):
    shard = make_shard(keys)
    greeting = replace(shard._build_greeting(), release="0.1.0")
    monkeypatch.setattr(shard, "_build_greeting", lambda: greeting)
    with syncer_at(keys) as syncer, pytest.raises(ConfigError, match=rf"0\.1\.0.*{workbench.__version__}"):
        syncer.meet(shard)


@pytest.mark.parametrize("read_keys", [client_keys, shard_keys])
def test_no_other_key_of_the_run_makes_a_shard(keys, read_keys):
    with syncer_at(keys) as syncer, pytest.raises(ConfigError, match=r"shard-1\.key"):
        syncer.meet(make_shard(keys, own_keys=read_keys(keys, 0)))


def test_a_shard_beyond_the_last_is_refused(keys):
    with syncer_at(keys) as syncer, pytest.raises(ConfigError, match=r"shard-2.* 0 to 1"):
        syncer.meet(make_shard(keys, number=2))


def test_a_shard_without_trust_is_refused_with_the_name_of_the_part(keys):
    with syncer_at(keys, parts="krum@3f2a90bc12345678") as syncer, pytest.raises(ConfigError, match=r"krum.*--trust"):
        syncer.meet(make_shard(keys))


def test_a_shard_with_a_notice_tells_the_syncer_and_serves_on(keys):
    shard = make_shard(keys)
    with syncer_at(keys) as syncer:

        def goes_on():
            syncer.turn()
            if shard.welcomed:
                shard.take_notice()
            return Preempted() not in syncer.reports

        shard.serve(syncer.wire.address, goes_on)
        assert syncer.reports.count(Preempted()) == 1


FAREWELL = Farewell("stopped", has_all=True)


@pytest.mark.parametrize("stage", ["absent", "greeted", "joined"])
def test_a_shard_hears_of_the_end_at_any_stage_and_the_syncer_waits_until_it_has_left(keys, monkeypatch, stage):
    monkeypatch.setattr(shard_roster, "PARTING_LIMIT_S", 3600.0)
    shard = make_shard(keys, number=0)
    with syncer_at(keys) as syncer:
        roster = syncer.roster
        roster.count = 1
        has_reached = {"absent": lambda: True, "greeted": lambda: roster._members, "joined": lambda: roster.events}

        def goes_on():
            if not roster.is_parting and has_reached[stage]():
                roster.dismiss(FAREWELL, awaits_absent=stage == "absent")
            syncer.turn()
            return True

        assert shard.serve(syncer.wire.address, goes_on) == FAREWELL
        assert roster.is_parting
        until(lambda: syncer.turn() or not roster.is_parting)
    shard.leave(FAREWELL)
    assert not shard.folder.exists()


def test_a_shard_whose_line_has_ended_before_the_farewell_gets_it_on_its_return(keys):
    shard = make_shard(keys)
    with syncer_at(keys) as syncer:
        syncer.meet(shard)
        until(lambda: syncer.turn() or ShardLost(1, "socket") in syncer.roster.events)
        syncer.roster.dismiss(FAREWELL, awaits_absent=False)
        assert shard.serve(syncer.wire.address, lambda: syncer.turn() or True) == FAREWELL


@pytest.mark.parametrize(("awaits_absent", "limit_s"), [(False, 3600.0), (True, 0.0)])
def test_the_end_does_not_wait_for_ever_for_absent_shards(keys, monkeypatch, awaits_absent, limit_s):
    monkeypatch.setattr(shard_roster, "PARTING_LIMIT_S", limit_s)
    with syncer_at(keys) as syncer:
        syncer.roster.dismiss(FAREWELL, awaits_absent)
        assert not syncer.roster.is_parting


def test_a_shard_that_reads_only_after_the_syncer_has_closed_still_hears_of_the_end(keys, monkeypatch):
    read_orders = server._read_orders
    with syncer_at(keys) as syncer:

        def read_late(attempt, line):
            syncer.turn()
            if syncer.roster.events:
                syncer.roster.dismiss(FAREWELL, awaits_absent=False)
                syncer.wire.close()
                until(lambda: attempt.check_channels() or attempt.gone)
                time.sleep(0.1)  # for ZeroMQ's thread to clear up after the connection
            return read_orders(attempt, line)

        monkeypatch.setattr(server, "_read_orders", read_late)
        assert make_shard(keys).serve(syncer.wire.address, lambda: True) == FAREWELL


@pytest.mark.parametrize("card", [PeerCard("/a/folder", b"0" * 40), PeerCard("tcp://127.0.0.1:9", b"no key")])
def test_a_learner_does_not_follow_an_invalid_card(keys, card):
    with syncer_at(keys) as syncer:
        syncer.wire.route_payloads(ShardRoutes("session", (card,), limit_s=60.0))
        learner = LearnerWire("run-a", SIZES, 0, 1, syncer.wire.address, keys=client_keys(keys, 0))
        learner.connect()
        while not learner.closed():
            syncer.turn()
            learner.poll(1)
        assert not learner.opened() and "cannot be used" in learner.refusal
        learner.close(0)


def test_a_base_that_a_shard_was_never_dealt_does_not_pass_for_mergeable(keys):
    """With ``anchor = base`` and two kept versions, the machine orders a merge of all that fits and is that recent."""
    shard = make_shard(keys)
    values = np.zeros(SIZES[1], np.float32)
    contribution = fragment(1, learner=0, digest=digest(values), nbytes=values.nbytes, records=[])
    bases = [VERSION, VERSION - 1, VERSION - 2, VERSION - 3]
    with syncer_at(keys, slot_count=slots_needed("base", anchors_kept=2)) as syncer:
        learner = LearnerWire("run-a", SIZES, 0, 1, syncer.wire.address, keys=client_keys(keys, 0))

        def list_arrivals():
            return [report for report in syncer.reports if isinstance(report, PayloadArrived)]

        def goes_on():
            syncer.turn()
            if syncer.roster.events:  # shard 1 has joined, and a bare wire stands in for shard 0
                syncer.roster.events.clear()
                card = syncer.roster._members[1].card
                syncer.wire.route_payloads(ShardRoutes("session", (other_card, card), limit_s=60.0))
                learner.connect()
            other.poll(0)
            learner.poll(0)
            for connection in learner.opened():
                for base in bases:
                    assert learner.send(connection, BULK, replace(contribution, base_version=base), values)
            return len(list_arrivals()) < len(bases)

        other_keys = ServerKeys(shard_keys(keys, 0).own, frozenset([client_keys(keys, 0).own.public]))
        other = SyncerWire("session", select_shard_sizes(SIZES, 0, 2), listen="tcp://127.0.0.1:0", keys=other_keys)
        other_card = PeerCard(other.address, other_keys.own.public)
        while goes_on():
            shard.serve(syncer.wire.address, goes_on)
        learner.close(0)
        other.close(0)
    assert [arrival.findings[1] for arrival in list_arrivals()] == [True, False, False, True]


def test_a_learner_is_told_for_which_shards_the_run_waits(keys):
    with syncer_at(keys) as syncer:
        learner = LearnerWire("run-a", SIZES, 0, 1, syncer.wire.address, keys=client_keys(keys, 0))
        learner.connect()
        while not learner.closed():
            syncer.turn()
            learner.poll(1)
        assert not learner.opened() and learner.refusal.endswith("shard-0, shard-1")
        learner.close(0)
