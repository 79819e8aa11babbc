"""The shared file of any run or sweep says what the tape says, and nothing about this machine."""

import json
import re
from copy import replace
from pathlib import Path

import pytest
from markupsafe import Markup

import workbench as wb
from tests.analysis.runs import CONFIG, began, rec, simulated
from tests.analysis.tapes import taped
from tests.importers.dialects import EVENTS_MAP, events, write
from tests.tapes import DEMO
from workbench.cli.main import main
from workbench.errors import ConfigError
from workbench.importers.api import import_logs
from workbench.importers.field_map import map_of
from workbench.protocol.records import SUPERVISOR, Kind, process_of
from workbench.tape.notes import write_note
from workbench.views.sharing import run_file
from workbench.virtual.results import RunFailed
from workbench.virtual.train import train_virtual


@pytest.fixture
def config(tmp_path):
    corpus = tmp_path / "private folder" / "text.txt"
    corpus.parent.mkdir()
    corpus.write_text("one two three four five six seven " * 900, encoding="utf-8")
    return wb.RunConfig(learners=2, rounds=8, sync_interval=4, fragments=2, overlap=1, eval_batches=1).set(
        model={"layers": 1, "width": 16, "heads": 2, "kv_heads": 1, "mlp": 32, "context": 16},
        data={"source": "path", "path": str(corpus)},
        inner={"batch": 2},
    )


def timeline_in(path):
    return json.loads(re.search(r"<div data-timeline><script[^>]*>(.*?)</script>", path.read_text("utf-8"))[1])["data"]


def texts_in(path, start):
    """Return the texts of the elements whose start tag ends with this."""
    return [Markup(text).striptags() for text in re.findall(f"{start}>(.*?)</", path.read_text("utf-8"))]


def state_in(path):
    return texts_in(path, r'class="badge state \w*"')[0]


def weighted(v, w, state, *, login="Open Sesame", table="/srv/alice/table.npy", power=2.0):
    return w @ v + 0 * len("in-the-source-only")


def test_nothing_of_the_machine_is_in_the_file(config, tmp_path, monkeypatch):
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "from-the-environment")
    custom = CONFIG.set(merge=weighted, data={"source": "path", "path": config.data.path})
    records = simulated()[:600]
    time_s = records[-1].time_ns / 1e9
    error = f"PermissionError: hunter2 does not open {tmp_path}"
    incidents = [
        rec(Kind.PROCESS_ENDED, time_s, SUPERVISOR, peer=process_of(2), reason="exit 1", detail={"line": error}),
        rec(Kind.ROUND_SKIPPED, time_s + 1, reason="rule_failed", detail={"line": f"weighted, line 3: {error}"}),
        rec(Kind.SETTING_CHANGED, time_s + 2, detail={"values": {"merge": custom.merge}, "who": "alice@laptop"}),
    ]
    for incident in incidents:
        before = next(record for record in reversed(records) if record.process == incident.process)
        records.append(replace(incident, seq=before.seq + 1, clock=before.clock))
    tape = taped(tmp_path / "run", records, custom)
    write_note(tmp_path / "run", f"mirror s3://lab-bucket/run, from-the-environment, in {tmp_path}/run: look at L1")
    text = tape.wb.share(tmp_path / "run.html").read_text(encoding="utf-8")
    private = [tmp_path.name, "private", "hunter2", "alice", "Sesame", "lab-bucket", "from-the-environment"]
    private += ["in-the-source-only", Path(__file__).name, str(Path(wb.__file__).parent)]
    assert [word for word in private if word in text] == []
    assert [
        word
        for word in ("…/text.txt", "power=2.0", "exit 1: PermissionError", "line 3", "look at L1")
        if word not in text
    ] == []


def test_a_live_run_and_a_crashed_one(tmp_path, monkeypatch):
    records = simulated()[:600]
    tape = taped(tmp_path / "run", records)
    crashed = tape.wb.share(tmp_path / "crashed.html")
    monkeypatch.setattr(run_file, "being_written", lambda folder: folder == tmp_path / "run")
    live = tape.wb.share(tmp_path / "live.html")
    assert (state_in(crashed), state_in(live)) == ("cut off", "running")
    assert len(timeline_in(live)["merges"]["t"]) == sum(record.kind == Kind.MERGED for record in records) > 0


def test_a_run_without_a_step(tmp_path):
    path = taped(tmp_path / "run", [began()]).wb.share(tmp_path / "run.html")
    assert timeline_in(path)["merges"]["t"] == []


@pytest.mark.parametrize(
    "words",
    [
        ["--out", "run.pdf"],
        ["--out", "taken.html"],
        ["--out", "nowhere/run.html"],
        ["--merges", "7"],
        ["--merges", "40:20"],
        ["--merges", "500:"],
    ],
    ids=" ".join,
)
def test_a_wrong_request_writes_nothing(tmp_path, monkeypatch, words):
    monkeypatch.chdir(tmp_path)
    Path("taken.html").write_text("mine", encoding="utf-8")
    assert main(["share", str(DEMO), *words]) == 2
    assert [path.read_text(encoding="utf-8") for path in tmp_path.iterdir()] == ["mine"]


def test_a_diverged_run(config, tmp_path):
    with pytest.raises(RunFailed):
        train_virtual(
            config.set({"inner.learning_rate": 1000.0, "inner.lr_schedule": "constant"}, rounds=60), tmp_path / "run"
        )
    assert state_in(wb.views.share(tmp_path / "run", tmp_path / "run.html")) == "diverged"


def test_an_imported_run(tmp_path):
    run = import_logs([write(tmp_path / "log.jsonl", events())], map_of(EVENTS_MAP), tmp_path / "run")
    path = wb.views.share(run.path, tmp_path / "run.html")
    assert state_in(path) == "imported" and len(timeline_in(path)["merges"]["t"]) == run.syncs
    assert tmp_path.name not in path.read_text(encoding="utf-8")


def test_a_sweep_has_its_verdict_with_every_caveat(config, tmp_path):
    folder = tmp_path / "rules"
    for rule in ("mean", "rda"):
        for seed in (0, 1):
            train_virtual(config.set(merge=rule, seed=seed), folder / f"{rule}-{seed}")
    path = tmp_path / "rules.html"
    assert main(["share", str(folder), "--out", str(path)]) == 0
    text = path.read_text(encoding="utf-8")
    verdict = wb.verdict(folder)
    assert verdict.finding.claim in text and verdict.finding.basis in text
    assert (
        re.findall(r'class="caveat" data-code="(\w+)"', text)
        == [caveat.code for caveat in verdict.finding.caveats]
        != []
    )
    assert texts_in(path, 'role="tab"') == ["merge = mean", "merge = rda"]
    assert text.count("<figure>") == 3 and tmp_path.name not in text
    with pytest.raises(ConfigError, match="for one run"):
        wb.views.share(folder, tmp_path / "part.html", merges=(1, 2))
