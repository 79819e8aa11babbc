"""The journal's hash chain: recorded with each commit, and verified from the file."""

import hashlib
import struct

import pytest

from tests.analysis.runs import simulated
from workbench.tape import Recorder, open_tape
from workbench.tape.journal import hash_chain
from workbench.tape.journal.file import JournalWriter
from workbench.tape.journal.frames import RECORDS, pack_frame
from workbench.tape.journal.hash_chain import ChainHead, extend_chain, verify_chain


def frames_of(data):
    while data:
        end = 16 + struct.unpack_from("<I", data)[0]
        yield data[:end]
        data = data[end:]


def head_of(frames):
    head = bytes(32)
    for data in frames:
        head = hashlib.sha256(head + data).digest()
    return head.hex()


@pytest.fixture(scope="module")
def recorded(tmp_path_factory):
    """A run that two recorders wrote in turn, and the head after each."""
    folder = tmp_path_factory.mktemp("chain")
    heads = []
    records = simulated()[:60]
    for part in (records[:30], records[30:]):
        with JournalWriter(folder / "journal", {"run_id": "r"}) as journal:
            for record in part:
                journal.append([record])
        Recorder(folder).close()
        heads.append(open_tape(folder).attrs["journal_head"])
    return folder / "journal", heads


def test_the_tape_holds_the_chain_over_all_frames(recorded):
    journal, heads = recorded
    frames = list(frames_of(journal.read_bytes()))
    assert heads == [head_of(frames[:31]), head_of(frames)]
    report = verify_chain(journal, journal.stat().st_size, heads[1], expected=heads[0])
    assert report == (heads[1], True, True, sum(map(len, frames[31:]))) and not report.is_broken
    assert verify_chain(journal, journal.stat().st_size, None) == (heads[1], None, None, 0)


@pytest.mark.parametrize("block_bytes", [1, 17, 100, 1000])
@pytest.mark.parametrize("torn_bytes", [0, 3, 20])
def test_the_head_does_not_depend_on_where_blocks_end(recorded, block_bytes, torn_bytes, monkeypatch):
    monkeypatch.setattr(hash_chain, "BLOCK_BYTES", block_bytes)
    journal, _ = recorded
    frames = list(frames_of(journal.read_bytes()))[:40]
    end = sum(map(len, frames))
    assert extend_chain(journal, ChainHead(), end + torn_bytes) == (head_of(frames), end)
    assert verify_chain(journal, end + torn_bytes, head_of(frames)).matches_tape


@pytest.mark.parametrize(
    "edit",
    [
        lambda frames: [*frames[:5], pack_frame(RECORDS, frames[5][16:-1] + b"\x01"), *frames[6:]],
        lambda frames: [*frames[:5], *frames[6:]],
        lambda frames: [*frames[:5], frames[6], frames[5], *frames[7:]],
        lambda frames: frames[:20],
    ],
    ids=["rewritten with its checksum", "removed", "moved", "cut"],
)
def test_an_edit_that_checksums_allow_breaks_the_chain(recorded, edit, tmp_path):
    journal, heads = recorded
    edited = tmp_path / "journal"
    edited.write_bytes(b"".join(edit(list(frames_of(journal.read_bytes())))))
    report = verify_chain(edited, journal.stat().st_size, heads[1], expected=heads[0])
    assert (report.matches_tape, report.matches_expected, report.is_broken) == (False, False, True)
