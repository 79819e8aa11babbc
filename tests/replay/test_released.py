"""A journal of the first release: a resumed run goes on from it under today's rules.

``released/journal.xz`` holds 70 merges of three learners in virtual time (H = P = 12, K = 2, steps of 35 ms with 30 %
jitter, seed 12).  Learner 2 is 200 ms away, and the syncer is killed at 1.2 s.  Commit e38ff8f wrote it.
"""

import lzma
from pathlib import Path

import pytest

from workbench.config import from_toml
from workbench.protocol.records import SYNCER, Kind
from workbench.protocol.rules import FIRST, NEWEST, rules_of
from workbench.protocol.settings import fixed_settings_of, settings_book_of
from workbench.protocol.syncer import restart
from workbench.tape import read_header, read_journal
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.lifecycle import resume_run
from workbench.virtual.world import World

SECOND = 10**9


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("released") / "journal"
    path.write_bytes(lzma.decompress((Path(__file__).parent / "released" / "journal.xz").read_bytes()))
    return path


def test_a_resumed_run_gets_todays_rules(released: Path) -> None:
    config = from_toml(read_header(released)["config"])
    records = read_journal(released).records
    half = next(i for i, r in enumerate(records) if r.kind == Kind.MERGE_COMMITTED and r.time_ns > 2 * SECOND)
    world = World(config, SymbolicBackend(config.fragments), history=records[: half + 1])
    resume_run(world)
    world.run(until_ns=60 * SECOND)
    assert world.finished == "rounds"
    starts = [(r.reason, rules_of(r.detail)) for r in world.records if r.kind == Kind.SYNCER_STARTED]
    assert starts == [("new", FIRST), ("restart", FIRST), ("resume", NEWEST)]
    assert sum(r.kind == Kind.MERGED and r.process == SYNCER for r in world.records) == config.rounds


def test_a_restart_keeps_the_quarantine_of_a_released_journal(tmp_path: Path) -> None:
    """``released/spoilt.xz``: a NaN in L1's weights, never healed; L2 is killed, and takes the state of a peer."""
    path = tmp_path / "journal"
    path.write_bytes(lzma.decompress((Path(__file__).parent / "released" / "spoilt.xz").read_bytes()))
    contents = read_journal(path)
    config = from_toml(read_header(path)["config"])
    state = restart.restore(fixed_settings_of(config), settings_book_of(config), contents.records).state
    assert [learner for learner, member in state.members.items() if member.quarantined] == [1]
