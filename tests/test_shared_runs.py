"""A shared run is recorded once, and nobody sees another's changes or half a run."""

import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import pytest

from tests.shared_runs import SharedRuns


def store_in(folder):
    return SharedRuns(folder / "shared", lambda name: Path(tempfile.mkdtemp(dir=folder)))


def write_journal(folder):
    (folder / "journal").write_text("recorded")


def test_workers_get_their_own_copies_of_one_recording(tmp_path):
    record = mock.Mock(side_effect=write_journal)
    with ThreadPoolExecutor() as workers:
        copies = list(workers.map(lambda _: store_in(tmp_path).copy("run", record), range(3)))
    (copies[0] / "journal").write_text("changed")
    assert record.call_count == 1
    assert [(copy / "journal").read_text() for copy in copies] == ["changed", "recorded", "recorded"]


def test_a_failed_recording_is_not_shared(tmp_path):
    def fail_halfway(folder):
        (folder / "half").touch()
        raise OSError

    with pytest.raises(OSError):
        store_in(tmp_path).copy("run", fail_halfway)
    assert [path.name for path in store_in(tmp_path).copy("run", write_journal).iterdir()] == ["journal"]
