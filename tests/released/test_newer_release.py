"""A released run, edited to look as if a newer release had stored it, is refused with that cause and left as it is."""

import json
import logging
import os
import pickle
import shutil
import tarfile
from pathlib import Path

import msgspec
import numpy as np
import pytest
from safetensors import safe_open
from safetensors.numpy import save_file

import workbench as wb
from tests.engine.mirror.test_mirror import mirror_of
from tests.released.surface import HERE
from workbench.analysis.run_sets import sweep_files
from workbench.analysis.run_sets.reading import RECORD_FORMAT
from workbench.cli.main import main
from workbench.config import from_toml, load
from workbench.config.groups import CUSTOM_NUMERICS
from workbench.dashboard.start import run_list
from workbench.effects.findings import read_findings
from workbench.effects.store import read_pairs
from workbench.engine.mirror.supervision import continued_mirror
from workbench.engine.run_files import read_config
from workbench.errors import NewerRelease
from workbench.protocol.records import Kind, Record
from workbench.protocol.rules import NEWEST
from workbench.replay.machines import rerun_machines
from workbench.tape import RunFolder, local_slots, shard_folders
from workbench.tape.journal import frames
from workbench.tape.recorder import Recorder
from workbench.training.checkpoints.frozen_file import frozen_path, load_frozen
from workbench.training.script.start import description_path, load_description
from workbench_loop.plan import REVISION as CLIENT_REVISION

NEWER_VERSION = "99.1.0"
FORMATS = HERE / "formats"


def unpack(archive_path, folder):
    with tarfile.open(archive_path) as archive:
        archive.extractall(folder, filter="data")


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    folder = tmp_path_factory.mktemp("released")
    unpack(HERE / "d947dbfd" / "runs.tar.xz", folder)
    return folder


@pytest.fixture
def run(released, tmp_path, monkeypatch):
    """Copy of a finished run with faults and checkpoints."""
    monkeypatch.chdir(released)  # it names its corpus by a relative path
    return Path(shutil.copytree(released / "faults", tmp_path / "run"))


def edit_run(run, *, header=None, rules=None, setting=None, with_tape=True):
    """Write the journal again with other facts, and make its tape. ``setting`` is a text, and what replaces it."""
    journal = memoryview((run / "journal").read_bytes())
    edited = []
    offset = 0
    while frame := frames.parse_frame(journal, offset):
        kind, payload, offset = frame
        if kind == frames.HEADER:
            facts = msgspec.msgpack.decode(payload) | (header or {})
            if setting:
                assert setting[0] in facts["config"]
                facts["config"] = facts["config"].replace(*setting, 1)
                (run / "config.toml").write_text(facts["config"])
            payload = msgspec.msgpack.encode(facts)
        elif kind == frames.RECORDS and rules:
            records = msgspec.msgpack.decode(payload, type=list[Record])
            for record in records:
                if record.kind == Kind.SYNCER_STARTED:
                    record.detail["rules"] = rules
            payload = msgspec.msgpack.encode(records)
        edited.append(frames.pack_frame(kind, bytes(payload)))
    (run / "journal").write_bytes(b"".join(edited))
    shutil.rmtree(run / "tape")
    if with_tape:
        recorder = Recorder(RunFolder(run))
        recorder.drain()
        recorder.release()


def edit_json(path, **values):
    path.write_text(json.dumps(json.loads(path.read_text()) | values))


def read_files(run):
    return {path: path.read_bytes() for path in run.rglob("*") if path.is_file() and path.suffix != ".lock"}


def refusal_of(call, *arguments):
    """Return what is too new, its stored value, and the newest known one."""
    with pytest.raises(NewerRelease) as refusal:
        call(*arguments)
    error = pickle.loads(pickle.dumps(refusal.value))  # as from the worker of a sweep
    assert error.code == "newer_release"
    assert isinstance(error, wb.ConfigError) and isinstance(error, wb.TapeError)
    assert str(error.stored) in str(error) and str(error.newest) in str(error)
    return error.quantity, error.stored, error.newest


NEWER_HEADER = {"code_version": f"{NEWER_VERSION}+0123456789abcdef"}
UNKNOWN_KEY = ("\nlearners = ", "\nteleport = true\nlearners = ")
EDITS = {
    "rules": ({"rules": NEWEST + 1}, ("rule revision", NEWEST + 1, NEWEST)),
    "numerics": ({"setting": ("numerics = 2", "numerics = 99")}, ("model.numerics", 99, CUSTOM_NUMERICS)),
    "data": ({"setting": ("revision = 2", "revision = 99")}, ("data.revision", 99, 3)),
    "key": ({"setting": UNKNOWN_KEY, "header": NEWER_HEADER}, ("release", NEWER_VERSION, wb.__version__)),
    "word": (
        {"setting": ('"adaptive"', '"psychic"'), "header": NEWER_HEADER},
        ("release", NEWER_VERSION, wb.__version__),
    ),
}
ENTRIES = {
    "replay": wb.replay,
    "replay of a tape": lambda run: wb.replay(wb.open_tape(run)),
    "machines": rerun_machines,
    "what-if": lambda run: wb.what_if(run, {"merge": "mean"}, out=run.parent / "answer"),
    "effect": lambda run: wb.effect(run, {"merge": "mean"}),
    "resume": lambda run: wb.resume(run, checkpoint=1),
    "weights": wb.load_weights,
    "export": lambda run: wb.export(run, "safetensors", run.parent / "weights.safetensors"),
}


@pytest.mark.parametrize("edit", EDITS)
def test_nothing_recomputes_or_continues_a_newer_run(run, edit):
    changes, expected = EDITS[edit]
    edit_run(run, **changes)
    before = read_files(run)
    assert {name: refusal_of(entry, run) for name, entry in ENTRIES.items()} == dict.fromkeys(ENTRIES, expected)
    assert read_files(run) == before
    assert wb.open_tape(run)["merges"].sizes["merge"] == 24


@pytest.mark.parametrize("command", ["replay", "audit", "evaluate", "resume", "what-if --set merge=mean"])
def test_a_command_names_both_rule_revisions(run, command, capsys):
    edit_run(run, rules=777)
    verb, *flags = command.split()
    assert main([verb, str(run), *flags]) == 2
    line = capsys.readouterr().err
    assert "777" in line and str(NEWEST) in line


def test_a_standby_and_a_resume_refuse_the_mirror_of_a_newer_run(run, tmp_path, capsys):
    edit_run(run, rules=777)
    url = mirror_of(RunFolder(run), str(tmp_path / "mirror"), state="released")
    out = tmp_path / "taken"
    assert main(["resume", url, "--out", str(out)]) == 2
    assert "777" in capsys.readouterr().err
    assert main(["syncer", "--standby", url, "--listen", "tcp://127.0.0.1:0", "--out", str(out)]) == 2
    assert "777" in capsys.readouterr().err
    assert not out.exists()


def test_the_metrics_of_newer_rules_are_read_with_one_warning(run, tmp_path, caplog):
    expected = wb.open_tape(run).wb.summary()
    edit_run(run, rules=NEWEST + 1, header=NEWER_HEADER)
    with caplog.at_level(logging.WARNING):
        assert wb.open_tape(run).wb.summary() == expected
        assert main(["inspect", str(run), "--json"]) == 0
        wb.export(run, "csv", tmp_path / "tables")
    assert [NEWER_VERSION in record.args for record in caplog.records] == [True]


def test_a_newer_release_alone_is_no_reason_to_refuse(run):
    edit_run(run, header=NEWER_HEADER)
    assert wb.replay(run).merges == 24


def test_the_tape_of_a_crashed_newer_run_is_completed_in_memory(run):
    edit_run(run, header=NEWER_HEADER, with_tape=False)
    assert wb.open_tape(run).wb.summary()["merges"] == 24
    assert not (run / "tape").exists()


@pytest.mark.parametrize("edit", ["numerics", "key"])
def test_the_readers_of_newer_settings_name_the_cause(run, edit):
    changes, expected = EDITS[edit]
    edit_run(run, **changes)
    assert refusal_of(read_config, run) == expected
    assert refusal_of(wb.open_tape(run).wb.summary) == expected
    assert refusal_of(wb.open_tape(run).wb.at, 0.5) == expected
    assert "newer release" in run_list.summary(run).state


def test_newer_numerics_are_refused_from_a_file_and_as_a_model(run):
    changes, expected = EDITS["numerics"]
    edit_run(run, **changes)
    assert refusal_of(lambda: load(toml=run / "config.toml")) == expected
    assert refusal_of(lambda: load(model=str(run))) == expected


def test_a_mistake_is_not_blamed_on_a_newer_release(run):
    edit_run(run, setting=UNKNOWN_KEY)
    mistakes = [
        lambda: read_config(run),
        lambda: load(toml=run / "config.toml"),
        lambda: from_toml("model.numerics = 99"),
    ]
    codes = []
    for mistake in mistakes:
        with pytest.raises(wb.ConfigError) as refusal:
            mistake()
        codes.append(refusal.value.code)
    assert codes == ["unknown_key", "unknown_key", "out_of_range"]


def test_a_newer_journal_is_refused_and_not_listed_as_damaged(run):
    edit_run(run, header={"format": 2}, with_tape=False)
    for entry in (wb.open_tape, wb.resume, wb.load_weights):
        assert refusal_of(entry, run) == ("journal format", 2, 1)
    assert "newer release" in run_list.summary(run).state


def test_a_newer_checkpoint_is_not_passed_over_as_damaged(run):
    os.remove(run / "slots")  # so that a resume needs a checkpoint
    newest = max(int(path.name) for path in (run / "snapshots").glob("[1-9]*"))
    assert newest > 1
    (run / "snapshots" / str(newest) / "manifest.json").write_text('{"format": 3}')
    before = read_files(run)
    assert refusal_of(wb.resume, run) == ("format", 3, 2)
    assert refusal_of(lambda: wb.load_weights(run, checkpoint=newest)) == ("format", 3, 2)
    assert read_files(run) == before


def test_a_newer_autosave_is_not_passed_over_as_damaged(tmp_path, monkeypatch):
    unpack(FORMATS / "autosave-1.tar.xz", tmp_path)
    monkeypatch.chdir(tmp_path)
    (manifest,) = Path("run/autosave/L1").glob("*/manifest.json")
    edit_json(manifest, format=3)
    assert refusal_of(wb.resume, "run") == ("format", 3, 2)


JSON_READERS = {
    "evaluations.json": (1, wb.open_tape),
    "task_scores.json": (1, wb.open_runs),
    "mirror.json": (2, lambda run: continued_mirror(RunFolder(run), 0)),
    "swept.json": (3, sweep_files.read_place),
    "inputs.json": (1, sweep_files.read_inputs),
    "record.json": (2, lambda run: sweep_files.read_versioned(run / "record.json", RECORD_FORMAT)),
    "effects/key/pair-0.json": (3, lambda run: read_pairs(run, "key")),
    "snapshots/0/script.json": (4, load_description),
}


@pytest.mark.parametrize("name", JSON_READERS)
def test_a_newer_file_with_other_fields_is_not_taken_for_a_damaged_one(run, name):
    newest, read = JSON_READERS[name]
    (run / name).parent.mkdir(parents=True, exist_ok=True)
    (run / name).write_text(json.dumps({"format": newest + 1, "arms": 7, "more": []}))
    assert refusal_of(read, run) == ("format", newest + 1, newest)


def test_task_scores_of_a_newer_revision_are_refused(run):
    sample = json.loads((FORMATS / "task-scores-1.json").read_text())
    sample["results"][0]["revision"] = 3
    (run / "task_scores.json").write_text(json.dumps(sample))
    assert refusal_of(wb.open_runs, run) == ("revision", 3, 2)


def test_a_newer_finding_is_left_out_with_the_cause(run, caplog):
    (run / "effects" / "key").mkdir(parents=True)
    (run / "effects" / "key" / "finding.json").write_text('{"format": 4}')
    assert not read_findings(run, 0)
    assert [record.args[1].stored for record in caplog.records] == [4]


def test_the_local_slots_of_a_newer_run_are_not_swept_away(run, tmp_path):
    with local_slots.new_local_folder(RunFolder(run), tmp_path) as local:
        pass
    edit_json(run / "slots.json", format=2)
    assert refusal_of(wb.load_weights, run) == ("format", 2, 1)
    local_slots.sweep_local_folders(tmp_path)
    assert local.path.exists()


def test_the_folder_of_a_newer_shard_is_not_used(tmp_path):
    newer = shutil.copytree(FORMATS / "shard-1", tmp_path / "shard")
    edit_json(newer / "shard.json", format=2)
    owner = shard_folders.ShardOwner(1, "sample.1", shard=1, shards=2)
    assert refusal_of(lambda: shard_folders.claim_folder(newer, owner)) == ("format", 2, 1)
    assert (newer / "slots").exists()


def test_a_script_of_a_newer_client_is_refused(tmp_path):
    path = description_path(tmp_path)
    path.parent.mkdir(parents=True)
    shutil.copy(FORMATS / "script-4.json", path)
    edit_json(path, revision=CLIENT_REVISION + 1)
    assert refusal_of(load_description, tmp_path) == ("client revision", CLIENT_REVISION + 1, CLIENT_REVISION)


def edit_metadata(path, **values):
    with safe_open(path, "numpy") as file:
        metadata = file.metadata()
    save_file({"tensor": np.zeros(1)}, path, metadata | values)


def test_newer_frozen_tensors_are_refused(tmp_path):
    unpack(FORMATS / "frozen-2.tar.xz", tmp_path)
    edit_metadata(frozen_path(tmp_path), workbench_frozen_format="3")
    assert refusal_of(load_frozen, tmp_path) == ("format", 3, 2)


def test_a_newer_export_starts_no_run(run, tmp_path):
    path = tmp_path / "weights.safetensors"
    wb.export(run, "safetensors", path)
    edit_metadata(path, workbench_format="2")
    assert refusal_of(lambda: load(model=str(path))) == ("format", 2, 1)
