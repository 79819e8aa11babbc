"""Warnings from the start of a run reach the users of the pages and of Python; no process is started."""

import json
import random
import signal
from unittest.mock import MagicMock

import pytest

from workbench.config import preset
from workbench.dashboard.live.banners import LiveBanners
from workbench.dashboard.live.run_state import RunBanner
from workbench.dashboard.live.watcher import RunWatcher
from workbench.engine import launch as launching

pytestmark = pytest.mark.usefixtures("real_processes")

MODEL_NOTE = "not stored: <table>"


@pytest.fixture
def start(tmp_path, monkeypatch):
    monkeypatch.setattr(launching, "start_supervisor", lambda folder, detach: MagicMock(poll=lambda: None))

    def start_run(is_padded):
        rng = random.Random(0)
        rows = [{"input_ids": [*rng.choices(range(4, 200), k=60), *[3] * (60 * is_padded)]} for _ in range(120)]
        corpus = tmp_path / "corpus.jsonl"
        corpus.write_text("".join(json.dumps(row) + "\n" for row in rows))
        config = preset("tiny-4").set({"data.source": "path", "data.path": str(corpus)})
        return launching.launch(config, tmp_path / "run")

    return start_run


@pytest.mark.parametrize("is_padded", [True, False])
def test_live_page_shows_padding(start, is_padded):
    attached = launching.Run(start(is_padded).folder, None)
    banners = LiveBanners(RunWatcher(attached))
    banners.update(RunBanner(phase="● live"), tape_problem=None)
    pane = banners.warnings
    assert pane.visible == is_padded
    assert ("attention_mask" in pane.object) == is_padded


def test_a_late_search_of_the_corpus_restores_sigterm_and_stops_the_run_only_if_interrupted(start, monkeypatch):
    stop = MagicMock()
    monkeypatch.setattr(launching.Run, "stop", stop)
    monkeypatch.setattr(launching, "prepare_data", lambda config: (config, ""))
    handler = signal.getsignal(signal.SIGTERM)
    run = start(is_padded=False)
    assert (signal.getsignal(signal.SIGTERM), stop.call_count) == (handler, 0)

    monkeypatch.setattr(launching, "data_warnings", MagicMock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        launching.launch(preset("tiny-4"), run.path.with_name("interrupted"))
    assert (signal.getsignal(signal.SIGTERM), stop.call_count) == (handler, 1)


def test_model_note_is_among_the_warnings_of_the_page(start):
    watcher = RunWatcher(start(is_padded=False))
    watcher.status = {"model_note": MODEL_NOTE}
    assert watcher.warnings == [MODEL_NOTE]


def test_wait_prints_the_model_note_once(start, monkeypatch, capsys):
    run = start(is_padded=False)
    statuses = iter([{"merges": 0}, *({"merges": merges, "model_note": MODEL_NOTE} for merges in range(3))])
    monkeypatch.setattr(run, "status", lambda: next(statuses))
    assert (run.wait(rounds=1), run.wait(rounds=2)) == (1, 2)
    assert capsys.readouterr().err.count(MODEL_NOTE) == 1
