"""SIGTERM stops a run of real processes with a checkpoint, whoever gets it."""

import signal
import subprocess
import sys
from contextlib import suppress

import psutil
import pytest

from tests.engine.real_runs import GUARD_S, Journal, is_alive, of_kind, records_of, tiny, until
from workbench.config import to_toml
from workbench.protocol.records import Kind


def terminate_when_training(run, words, everyone):
    """Start a command, send SIGTERM once it has merged, and return the records that it added."""
    known = len(records_of(run)) if run.exists() else 0
    journal = Journal(run)
    with subprocess.Popen([sys.executable, "-m", "workbench", *words], stdout=subprocess.DEVNULL) as command:
        try:
            until(journal.path.exists, "the run has a journal")
            until(lambda: journal.is_merged(0, known) and journal.is_merged(1, known), "both are merged")
            children = psutil.Process(command.pid).children(recursive=True)
            for process in children if everyone else ():
                with suppress(psutil.NoSuchProcess):
                    process.send_signal(signal.SIGTERM)
        finally:
            command.terminate()
        assert command.wait(GUARD_S) == 130
    until(lambda: not any(is_alive(process.pid) for process in children), "no process is left")
    return records_of(run)[known:]


@pytest.mark.usefixtures("real_processes")
def test_sigterm_to_the_command_or_to_every_process_saves_and_ends_the_run(tmp_path):
    run = tmp_path / "run"
    config = tmp_path / "config.toml"
    config.write_text(to_toml(tiny(2, sync_interval=12)))
    for words, everyone in ((["train", "--config", config, "--out", run], False), (["resume", run], True)):
        records = terminate_when_training(run, words, everyone)
        (checkpoint,) = of_kind(records, Kind.CHECKPOINT_COMPLETED)
        (end,) = of_kind(records, Kind.RUN_ENDED)
        assert (list(checkpoint.detail["parts"]), end.reason) == (["0", "1"], "SIGTERM")
