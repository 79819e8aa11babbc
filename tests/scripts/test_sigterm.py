"""A script outlasts a SIGTERM to all processes of its job, but not one to itself alone."""

import shlex
import signal

import pytest

import workbench as wb
from tests.scripts.runs import SMALL, command, copies
from workbench.protocol.records import Kind
from workbench.tape import read_journal
from workbench.training.script.errors import ScriptError
from workbench.utils.interrupts import Terminated

ENDLESS = SMALL | {"learners": 1, "rounds": 100_000, "eval_every": 0}


def train_until_signalled(run, script, send):
    pending = [send]

    def progress(now):
        if now.merges and pending:
            pending.pop()(*copies())

    wb.train_virtual(out=run, script=script, progress=progress, **ENDLESS)


def test_sigterm_to_every_process_saves_a_script_below_a_shell(tmp_path):
    def terminate_all(script):
        shell, reaper, *_ = script.parents()
        assert shell.name() in ("sh", "bash", "dash")
        for process in (script, shell, reaper):
            process.terminate()
        signal.raise_signal(signal.SIGTERM)

    with pytest.raises(Terminated):
        train_until_signalled(tmp_path / "run", ["sh", "-c", f"{shlex.join(command())}; true"], terminate_all)
    records = read_journal(tmp_path / "run" / "journal").records
    assert [list(r.detail["parts"]) for r in records if r.kind == Kind.CHECKPOINT_COMPLETED] == [["0"]]
    assert not copies()


def test_sigterm_to_the_script_alone_ends_it(tmp_path):
    with pytest.raises(ScriptError, match="SIGTERM"):
        train_until_signalled(tmp_path / "run", command(), lambda script: script.terminate())
