"""A run's records under another header."""

import shutil
from pathlib import Path
from typing import Any

import msgspec

from workbench.tape.journal.file import read_header
from workbench.tape.journal.frames import HEADER, pack_frame
from workbench.tape.run_folder import RunFolder


def rewrite_header(run: Path, **facts: Any) -> None:
    """Change facts in the header of a journal that nobody writes; its tape follows it anew.

    Its checkpoints lose their place in the journal, and are like those of earlier releases.
    """
    folder = RunFolder(run)
    raw = folder.journal.read_bytes()
    encode = msgspec.msgpack.encode
    header = read_header(folder.journal)
    old = pack_frame(HEADER, encode(header))
    assert raw.startswith(old)
    folder.journal.write_bytes(pack_frame(HEADER, encode(header | facts)) + raw[len(old) :])
    shutil.rmtree(folder.tape, ignore_errors=True)
    for history in folder.checkpoints.glob("*/history"):
        history.unlink()
