"""A watcher that follows a journal, and the feed that supplies a tab's timeline from it or from the tape."""

import shutil
from concurrent.futures import Future
from types import SimpleNamespace

from tests.analysis.runs import CONFIG, simulated
from tests.analysis.tapes import taped
from workbench.config import to_toml
from workbench.dashboard.effect_queue import EffectQueue
from workbench.dashboard.folders import DEMO
from workbench.dashboard.live import journal_follower, merge_log
from workbench.dashboard.live.feed import LiveTimelineFeed
from workbench.dashboard.live.watcher import RunWatcher
from workbench.dashboard.urls import PageAddress
from workbench.engine.run import Run
from workbench.protocol.records import Kind
from workbench.tape import open_tape
from workbench.tape.journal.file import JournalWriter
from workbench.tape.run_folder import RunFolder
from workbench.views.timeline.explanation import explain_merge


def watcher_of(path):
    folder = RunFolder(path)
    folder.config.write_text(to_toml(CONFIG), encoding="utf-8")
    return RunWatcher(Run(folder, None))


def at_once(work, *arguments):
    future = Future()
    try:
        future.set_result(work(*arguments))
    except Exception as error:
        future.set_exception(error)
    return future


def test_a_late_watcher_reads_every_record_once_and_waits_for_a_torn_frame(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(journal_follower, "CHUNK_BYTES", 4096)
    records = simulated()
    watcher = watcher_of(tmp_path)
    watcher.journal.catch_up()
    assert (watcher.history.records, watcher.journal.problem) == (0, None)
    path = watcher.run.folder.journal
    with JournalWriter(path, {"run_id": "a"}) as journal:
        for start in range(0, len(records) - 50, 50):
            journal.append(records[start : min(start + 50, len(records) - 50)])
        journal.append(records[-50:])
    whole = path.read_bytes()
    for content, count in ((whole[:-9], len(records) - 50), (whole, len(records))):
        path.write_bytes(content)
        watcher.journal.catch_up()
        assert (watcher.history.records, watcher.journal.read_share, watcher.journal.problem) == (count, 1.0, None)
    assert watcher.history.merges.count == CONFIG.rounds
    assert watcher.history.tokens_processed == sum(row.tokens for row in records if row.kind == Kind.STEP_ENDED)


def test_a_part_older_than_the_history_comes_from_the_tape(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(merge_log, "MERGES_KEPT", 10)
    taped(tmp_path / "run", simulated())
    watcher = watcher_of(tmp_path / "run")
    later = []
    for record in simulated():
        watcher.history.note(record)
    watcher.journal.read_share = 1.0
    site = SimpleNamespace(effects=EffectQueue(), tape_pool=SimpleNamespace(submit=at_once))
    host = SimpleNamespace(soon=later.append)
    feed = LiveTimelineFeed(
        SimpleNamespace(address=PageAddress(lanes="h2"), embedded=False, may_control=False, site=site, host=host),
        watcher,
    )

    def draw(**message):
        feed.on_message(message)
        feed.update(watcher.history.end_s)
        while later:
            later.pop()()
            feed.update(watcher.history.end_s)
        return feed.timeline.data

    newest = list(range(CONFIG.rounds - 10, CONFIG.rounds))
    assert draw()["merges"]["number"] == newest and [lane["learner"] for lane in draw()["lanes"]] == [0, 1]
    merges = draw(cursor_s=2.5, view=[2.0, 3.0], following=False)["merges"]
    at = merges["missing"].index([1])
    assert 1.0 < merges["t"][at] < 3.5
    assert merges["why"][at] == explain_merge(open_tape(tmp_path / "run"), merges["number"][at])
    assert draw(cursor_s=99.0, following=True)["merges"]["number"] == newest
    assert draw(view=["a", None], following=True)["merges"]["number"] == newest
    whole = draw(view=[0.0, feed.timeline.data["span"][1]], following=True)
    assert whole["merges"]["number"] == list(range(CONFIG.rounds)) and "cursor_s" in feed.timeline.position
    assert feed.timeline.effects == []
    shutil.copytree(DEMO / "effects", tmp_path / "run" / "effects")
    draw()
    assert [track["pairs"] for track in feed.timeline.effects] == [5] * 5, "answers that others store appear"
