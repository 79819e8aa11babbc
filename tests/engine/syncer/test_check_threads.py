"""Checks of large contributions in threads."""

import threading
from collections.abc import Iterator
from concurrent.futures import wait
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from tests.algorithms.merge_helpers import syncer, vectors
from tests.engine.real_runs import GUARD_S, until
from tests.engine.syncer.test_merge_workers import SETTINGS, merged
from workbench.algorithms.codecs import encode
from workbench.algorithms.digest import digest
from workbench.engine.syncer import mergers
from workbench.engine.syncer.mergers import MergeThread
from workbench.protocol.actions import Merge
from workbench.protocol.messages import Fragment

SIZE = 640
THETA, VALUES = vectors(0, 2, SIZE)


@pytest.fixture
def merger(monkeypatch: pytest.MonkeyPatch) -> Iterator[MergeThread]:
    """A merger on two cores, for which fragment 0 is large and fragment 1 is small."""
    monkeypatch.setattr(mergers, "THREADED_FROM", SIZE)
    monkeypatch.setattr(mergers, "usable_cores", lambda: 2)
    merger = MergeThread(syncer([THETA, THETA[1:]]))
    merger.begin(SimpleNamespace(wake=lambda: None))
    yield merger
    merger.close()


def header(handle: int, payload: np.ndarray = VALUES, codec: str = "f32", fragment: int = 0) -> Fragment:
    sender: dict[str, Any] = {"learner": handle, "incarnation": 1}
    return Fragment(1, fragment, 0, 1, 1, 10, codec, digest(payload), payload.nbytes, 0, 1, handle, **sender)


def results_of(merger: MergeThread, count: int) -> list[Any]:
    results: list[Any] = []
    until(lambda: results.extend(merger.take()) or len(results) == count, "all results are there")
    return results


def test_no_bit_depends_on_the_thread_of_a_check(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    inline = merged(tmp_path / "inline", 1)
    monkeypatch.setattr(mergers, "THREADED_FROM", 0)
    assert merged(tmp_path / "threads", 1) == inline


@pytest.mark.parametrize("codec", ["f32", "bf16", "int4"])
def test_two_checks_run_at_a_time(merger: MergeThread, codec: str, monkeypatch: pytest.MonkeyPatch) -> None:
    payload = encode(0, VALUES, THETA, codec)
    check_now = merger.check_now
    both = threading.Barrier(2, timeout=GUARD_S)
    expected = check_now(header(9, payload, codec), payload)

    def meeting(*arguments: Any) -> Any:
        both.wait()
        return check_now(*arguments)

    monkeypatch.setattr(merger, "check_now", meeting)
    assert [merger.check_payload(header(handle, payload, codec), payload) for handle in (1, 2)] == [None, None]
    checks = {handle: check[:3] for handle, check in results_of(merger, 2)}
    assert checks == dict.fromkeys((1, 2), (True, True, expected.norm))


@pytest.mark.parametrize(("fragment", "codec"), [(1, "f32"), (0, "mine@0123456789abcdef")])
def test_small_fragments_and_custom_codecs_are_checked_at_once(
    merger: MergeThread, fragment: int, codec: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(merger, "check_now", lambda *arguments: threading.current_thread())
    assert merger.check_payload(header(1, codec=codec, fragment=fragment), VALUES) is threading.current_thread()


@pytest.mark.parametrize("replacing", ["merge", "commit"])
def test_a_version_stays_until_its_checks_have_ended(
    merger: MergeThread, replacing: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    check_now = merger.check_now
    awaited = threading.Event()
    expected = check_now(header(1), VALUES)
    order = Merge(
        round=1,
        fragment=0,
        version=1,
        learners=[1],
        handles=[1],
        weights=[1.0],
        base_versions=[0],
        settings=SETTINGS,
        fresh_outer=False,
    )
    if replacing == "commit":
        merger.merge(order)
        results_of(merger, 1)

    def held_up(*arguments: Any) -> Any:
        assert awaited.wait(GUARD_S)
        return check_now(*arguments)

    def waiting(checks: Any) -> None:
        awaited.set()
        wait(checks)

    monkeypatch.setattr(merger, "check_now", held_up)
    monkeypatch.setattr(mergers, "wait", waiting)
    merger.check_payload(header(2), VALUES)
    merger.merge(order) if replacing == "merge" else merger.commit(0, 1)
    handle, check = merger.take()[0]
    assert (handle, check.norm) == (2, expected.norm)


def test_the_error_of_a_check_reaches_the_syncer(merger: MergeThread, monkeypatch: pytest.MonkeyPatch) -> None:
    def failing(*arguments: Any) -> None:
        raise MemoryError

    monkeypatch.setattr(merger, "check_now", failing)
    merger.check_payload(header(1), VALUES)
    with pytest.raises(MemoryError):
        results_of(merger, 1)
