"""A journal of the first release: its machine decides as it did then, and a resumed run goes on so.

``released/journal.xz`` holds 70 merges of three learners in virtual time (H = P = 12, K = 2, steps of 35 ms with 30 %
jitter, seed 12).  Learner 2 is 200 ms away, and the syncer is killed at 1.2 s.  Commit e38ff8f wrote it.
"""

import lzma
from pathlib import Path
from typing import Any

import pytest

from workbench.config import from_toml
from workbench.protocol.records import SYNCER, Kind, Record
from workbench.protocol.rules import FIRST, NEWEST
from workbench.replay import machines
from workbench.replay.machines import Rerun
from workbench.tape import Input, JournalContents, read_journal
from workbench.tape.journal.rerun import decode_input, decode_syncer_input
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.lifecycle import resume_run
from workbench.virtual.world import World

SECOND = 10**9


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> JournalContents:
    path = tmp_path_factory.mktemp("released") / "journal"
    path.write_bytes(lzma.decompress((Path(__file__).parent / "released" / "journal.xz").read_bytes()))
    return read_journal(path)


def rerun_of(records: list[Record], toml: str, closed: bool = True) -> Rerun:
    return Rerun(from_toml(toml), records, closed)


def test_the_machine_makes_the_released_journal_again(released: JournalContents) -> None:
    report = rerun_of(released.records, released.header["config"]).run(released.inputs)
    assert report.equal, report.first_difference
    assert (report.compared, report.lives) == (len(released.records), 2)
    kinds = {record.kind for record in released.records}
    assert kinds >= {Kind.LEARNER_STARVED, Kind.FRAGMENT_DROPPED, Kind.ROUND_RESTARTED}


def test_the_newest_rules_decide_otherwise(released: JournalContents) -> None:
    """Else the journal would not tell whether a machine honours the revision."""
    rerun = rerun_of(released.records, released.header["config"])
    rerun.machine.state.rules = NEWEST
    assert not rerun.run(released.inputs).equal


def test_a_resumed_run_keeps_the_rules_that_it_began_with(released: JournalContents) -> None:
    config = from_toml(released.header["config"])
    half = next(i for i, r in enumerate(released.records) if r.kind == Kind.MERGE_COMMITTED and r.time_ns > 2 * SECOND)
    records = released.records[: half + 1]
    inputs = [item for item, at in zip(released.inputs, released.positions, strict=True) if at <= half]
    log: list[Any] = []

    def keep(given: list[tuple[int, int, int, bytes]], made: list[Record]) -> None:
        log.extend(Input(*item) for item in given)

    world = World(config, SymbolicBackend(config.fragments), journal=keep, history=records)
    resume_run(world)
    world.run(until_ns=60 * SECOND)
    assert world.finished == "rounds"
    starts = [r for r in world.records if r.kind == Kind.SYNCER_STARTED]
    assert [r.reason for r in starts] == ["new", "restart", "resume"]
    assert all("rules" not in r.detail for r in starts) and world.syncer.machine.state.rules == FIRST
    report = rerun_of(world.records, released.header["config"]).run([*inputs, *log])
    assert report.equal, report.first_difference
    assert sum(r.kind == Kind.MERGED and r.process == SYNCER for r in world.records) == config.rounds


def test_the_machine_reproduces_a_released_journal_with_a_corrupted_learner(tmp_path: Path) -> None:
    """``released/spoilt.xz``: a NaN in L1's weights, never healed; L2 is killed, and takes the state of a peer."""
    path = tmp_path / "journal"
    path.write_bytes(lzma.decompress((Path(__file__).parent / "released" / "spoilt.xz").read_bytes()))
    contents = read_journal(path)
    report = rerun_of(contents.records, contents.header["config"]).run(contents.inputs)
    assert report.equal, report.first_difference
    assert {record.kind for record in contents.records} >= {Kind.SETTING_CHANGED, Kind.STATE_SENT}, "both decided then"


@pytest.mark.parametrize(("name", "function"), [("decoded", decode_input), ("decoded_input", decode_syncer_input)])
def test_the_released_decoders_of_inputs_can_be_imported_from_their_first_module(name: str, function: Any) -> None:
    assert getattr(machines, name) is function
