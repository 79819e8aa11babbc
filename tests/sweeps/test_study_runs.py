"""Shortened studies of the paper on a text file: their runs, their page and their shared file."""

import json
from html import unescape
from pathlib import Path

import numpy as np
import pytest

import workbench as wb
from workbench.cli.main import main
from workbench.dashboard.study.finding import Study
from workbench.dashboard.study.reading import read_study
from workbench.dashboard.study.results import table_html
from workbench.host.worker_pool import WorkerPool
from workbench.views.sharing.sweep_file import sweep_file

SMALL = {
    "model": {"layers": 1, "width": 16, "heads": 2, "kv_heads": 1, "mlp": 32, "context": 16},
    "inner.batch_size": 2,
    "eval_batches": 1,
    "eval_batch": 8,
}


@pytest.fixture(autouse=True)
def text_file(tmp_path, monkeypatch):
    monkeypatch.setattr(WorkerPool, "run", lambda self, function, *arguments: function(*arguments))
    monkeypatch.chdir(tmp_path)
    Path("text.txt").write_bytes(np.random.default_rng(0).choice([32, 97, 101], 20_000).astype(np.uint8).tobytes())


@pytest.mark.usefixtures("one_worker")
def test_failures_by_name_give_a_study_beside_the_papers_figures(capsys):
    sizes = [f"model.{key}={value}" for key, value in SMALL["model"].items()]
    sets = [*sizes, "inner.batch_size=2", "eval_batches=1", "eval_batch=8", "learners=2", "total_steps=36"]
    command = ["sweep", "paper/failures", "--data", "text.txt", "--seeds", "2", "--no-tune", "--set", " ".join(sets)]
    assert main([*command, "--json"]) == 0
    answer = json.loads(capsys.readouterr().out)
    runs = answer["runs"]
    figures = ["goodput 88 %", "goodput 58 %"]
    # The last rounds follow the budget. They wait for the steps under way, for up to heartbeat_limit_s.
    assert [run["time"] for run in runs if not 0 <= run["time"] - 36 * 9 <= 27] == []
    assert runs[0]["tokens"] + runs[1]["tokens"] > runs[2]["tokens"] + runs[3]["tokens"]
    assert "parity" in answer["verdicts"][0] and wb.replay(runs[0]["run"]).bit_exact

    folder = Path("runs/paper-failures").resolve()
    assert dict(wb.open_runs(folder)["val_loss"].sizes) == {"arm": 2, "seed": 2}
    study = read_study(Study("study", folder, {}, is_sweep=True))
    assert study.done == 4 and study.runs.attrs["margin"] == 0.01
    assert "until.tokens" not in dict(study.answers[0].caveats)["unequal_tokens"]
    assert main(command) == 0
    printed = capsys.readouterr().out
    for shown in (printed, table_html(study.runs), sweep_file(folder).text):
        assert [figure for figure in figures if figure not in unescape(shown)] == []

    assert printed.split()[-2:] == ["share", "runs/paper-failures"]
    assert main(["replay", "runs/paper-failures"]) == 2
    assert Path(capsys.readouterr().err.split()[-1]).resolve() == Path(runs[0]["run"]).resolve()
