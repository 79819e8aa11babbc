"""A process that was forked from one that has opened a tape."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.messages import assert_mentions

SCRIPT = """
import multiprocessing, sys
from workbench import import_logs, open_tape
from workbench.tape import TapeError

def count(path):
    try:
        print(len(open_tape(path).wb.records()), flush=True)
    except TapeError as error:
        print(error, flush=True)

def count_in_child(method):
    child = multiprocessing.get_context(method).Process(target=count, args=(sys.argv[1],))
    child.start()
    child.join()

if __name__ == "__main__":
    count_in_child("fork")
    import icechunk
    count_in_child("fork")
    count(sys.argv[1])
    count_in_child("fork")
    count_in_child("spawn")
"""


@pytest.mark.usefixtures("real_processes")
def test_a_forked_child_fails_with_advice_to_spawn_and_does_not_hang(closed: Path, tmp_path: Path) -> None:
    script = tmp_path / "reads.py"
    script.write_text(SCRIPT, encoding="utf-8")
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])}
    done = subprocess.run(
        [sys.executable, "-W", "ignore", str(script), str(closed)],
        capture_output=True,
        text=True,
        timeout=200,
        check=True,
        env=environment,
    )
    forked_early, forked_after_import, first, forked, spawned = done.stdout.splitlines()
    assert first == spawned == forked_early
    assert forked_after_import == forked
    assert_mentions(forked, "forked", "get_context('spawn')")
