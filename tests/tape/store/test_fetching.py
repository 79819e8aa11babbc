"""Keys are fetched in one call, in which a missing key and a failed read stay different things."""

import shutil

import icechunk
import pytest
from zarr.core.sync import sync

from workbench.tape import TapeError, open_tape
from workbench.tape.schema import GROUPS
from workbench.tape.store import fetching, repository
from workbench.tape.store.arrays import encode_array_metadata, encode_group_metadata
from workbench.tape.store.fetching import ChunkFiles, OverlaidStore, fetch_keys

CHUNKS = {f"column/c/{number}": bytes([number]) * 4096 for number in range(40)}  # too large to be inlined


@pytest.fixture
def folder(tmp_path):
    variable = GROUPS["events"].variable("seq")
    array = encode_array_metadata(variable, shape=[50], chunk_shape=[1], dims=("event",), words=[])
    metadata = [("zarr.json", encode_group_metadata({})), ("column/zarr.json", array)]
    repository.commit(repository.create(tmp_path), metadata, CHUNKS.items(), "chunks")
    return tmp_path


@pytest.fixture
def single_requests(monkeypatch):
    """The keys that are asked for one by one."""
    keys = []
    get = icechunk.IcechunkStore.get

    def spy(store, key, *arguments):
        keys.append(key)
        return get(store, key, *arguments)

    monkeypatch.setattr(icechunk.IcechunkStore, "get", spy)
    return keys


def open_store(folder):
    return repository.read_store(repository.open_repository(folder))


def test_only_missing_keys_are_asked_for_again(folder, single_requests):
    missing = ["column/c/45", "later/zarr.json"]
    keys = [missing[0], *reversed(CHUNKS), *missing[1:], "column/c/3"]
    assert fetch_keys(open_store(folder), keys) == [CHUNKS.get(key) for key in keys]
    assert single_requests == missing


@pytest.mark.parametrize("part", ["chunks", "manifests"])
def test_a_failed_read_is_no_missing_key(folder, part):
    min((folder / part).iterdir()).unlink()
    for fetch in (fetch_keys, ChunkFiles(folder).fetch):
        with pytest.raises(icechunk.IcechunkError):
            fetch(open_store(folder), ["column/c/45", *CHUNKS])


def test_icechunk_is_asked_only_for_chunks_that_were_never_written(folder, monkeypatch):
    repository.commit(repository.open_repository(folder), [], [("column/c/41", b"inlined")], "a small chunk")
    uncommitted = {"column/c/2": b"replaced", "later/c/0": b"new"}
    store = OverlaidStore(open_store(folder), uncommitted)
    expected = {**CHUNKS, **uncommitted, "column/c/41": b"inlined", "column/c/45": None}
    asked = []
    monkeypatch.setattr(fetching, "fetch_keys", lambda store, keys: asked.extend(keys) or [None] * len(keys))

    assert ChunkFiles(folder).fetch(store, list(expected)) == list(expected.values())
    assert asked == ["column/c/45"]


def test_chunks_of_a_tape_in_memory_need_no_files(tmp_path):
    store = OverlaidStore(committed=None, values=CHUNKS)
    assert ChunkFiles(tmp_path).fetch(store, [*CHUNKS, "column/c/45"]) == [*CHUNKS.values(), None]


def test_a_tape_is_read_in_batches(closed, single_requests):
    assert open_tape(closed).load()["events"].sizes["event"] > 0
    assert not single_requests


def test_no_chunk_is_asked_for_of_a_column_that_an_older_tape_lacks(closed, tmp_path, single_requests):
    tape = shutil.copytree(closed / "tape", tmp_path / "tape")
    session = repository.open_repository(tape).writable_session(repository.BRANCH)
    sync(session.store.delete_dir("steps/grad_norm"))
    session.commit("as before this column")

    steps = open_tape(tape)["steps"]
    expected = open_tape(closed)["steps"]
    assert steps["grad_norm"].isnull().sum() == expected.sizes["step"] > 0
    assert steps.to_dataset().drop_vars("grad_norm").equals(expected.to_dataset().drop_vars("grad_norm"))
    assert single_requests == ["steps/grad_norm/zarr.json"]


def test_a_tape_without_its_manifests_is_not_read_as_fill_values(closed, tmp_path):
    tape = shutil.copytree(closed / "tape", tmp_path / "tape")
    shutil.rmtree(tape / "manifests")
    with pytest.raises(TapeError):
        open_tape(tape).load()
