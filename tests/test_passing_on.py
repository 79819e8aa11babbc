"""No file that is meant to be passed on holds a key of its run. All keys are made up."""

import gzip
import io
import zipfile
from copy import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
import xarray as xr
from safetensors import safe_open

import workbench as wb
from tests.analysis.runs import CONFIG, rec, simulated
from tests.analysis.tapes import taped
from tests.scripts.runs import SCRIPT, SMALL, command
from workbench.cli import doctor
from workbench.cli.doctor_report import Diagnostic
from workbench.cli.main import main
from workbench.config import from_toml
from workbench.dashboard.components.event_text import preset_words
from workbench.dashboard.replay import exports
from workbench.dashboard.replay.recording import Recording
from workbench.dashboard.replay.tabs import settings_html
from workbench.dashboard.start.run_list import summaries
from workbench.dashboard.start.run_table import RunTable
from workbench.dashboard.urls import PageAddress
from workbench.exporters.api import WRITERS
from workbench.exporters.redaction import redact_tape
from workbench.protocol.records import SUPERVISOR, Kind, process_of
from workbench.views import cards

PLANTED = b"hunter"
KEYED = ["--max-tokens", "512", "--cfg", '{"api_key": "hunter-22"}', "--db=pg://ann:hunter-23@db.invalid", "--pwd"]
TRAIN = f"import runpy, sys\ndel sys.argv[3:]\nrunpy.run_path({str(SCRIPT)!r}, run_name='__main__')"


def keyed_mean(v, w, state, *, api_key="hunter-24"):
    return w @ v


def record_incidents(folder):
    """Record a run with keys in an error message and in a live change."""
    records = simulated()[:600]
    time_s = records[-1].time_ns / 1e9
    change = {"values": {"merge": CONFIG.set(merge=keyed_mean).merge}, "who": "ann"}
    error = {"line": "OSError: https://s3.invalid/a?sig=hunter-25 refuses hunter-26"}
    for incident in (
        rec(Kind.PROCESS_ENDED, time_s, SUPERVISOR, peer=process_of(2), reason="exit 1", detail=error),
        rec(Kind.SETTING_CHANGED, time_s + 1, detail=change),
    ):
        before = next(record for record in reversed(records) if record.process == incident.process)
        records.append(replace(incident, seq=before.seq + 1, clock=before.clock))
    taped(folder, records)
    return folder


def unpacked(file):
    content = file.read_bytes()
    if file.suffix == ".gz":
        return gzip.decompress(content)
    if file.suffix == ".zip":
        with zipfile.ZipFile(io.BytesIO(content)) as archive:
            return b"".join(map(archive.read, archive.namelist()))
    if file.suffix == ".nc":
        with xr.open_datatree(file, engine="h5netcdf", decode_cf=False) as tree:
            for array in (variable.values for node in tree.subtree for variable in node.variables.values()):
                content += str(array.tolist()).encode() if array.dtype.kind in "OUT" else array.tobytes()
    return content


def write_files_of_run(run, out):
    out.mkdir(parents=True)
    for form in WRITERS.keys() - exports.FILES.keys():  # a download calls export too
        wb.export(run, form, out / ("tape.nc" if form == "netcdf" else form))
    for what in exports.FILES.keys() - {"gif"}:  # its frames are the grid
        name, _, content = exports.made(what, Recording(run), PageAddress(event=1), "light", {})
        (out / name).write_bytes(content)


def write_displays(run, out, capsys):
    """Write what a notebook, `inspect` and the pages show of a run's settings."""
    tape = wb.open_tape(run)
    config = replace(from_toml(tape.attrs["config"]), preset="tiny-4")
    displays = [repr(tape.wb.summary()), cards.tape_card(tape), config._repr_html_(), preset_words(config)]
    displays += [settings_html(Recording(run)), repr(summaries([run], 60.0))]
    for flags in ([], ["--json"]):
        capsys.readouterr()
        assert main(["inspect", str(run), *flags]) == 0
        displays.append("".join(capsys.readouterr().out.split()))  # lines are wrapped
    for number, text in enumerate(displays):
        (out / f"display-{number}.txt").write_text(text)


@pytest.mark.usefixtures("one_worker")
def test_no_file_has_a_planted_key(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("WANDB_API_KEY", "hunter-26")
    Path("train.py").write_text(TRAIN)
    commands = [command(*KEYED, key, script="train.py") for key in ("a hunter", "b hunter")]
    study = wb.sweep({"script": commands}, seeds=1, out="sweep", **SMALL | {"rounds": 6, "merge": keyed_mean})
    runs = [Path(run) for run in study["run"].values.ravel()]
    eventful = record_incidents(tmp_path / "eventful")
    out = tmp_path / "out"
    write_files_of_run(runs[0], out / "script")
    write_files_of_run(eventful, out / "eventful")
    for form in ("safetensors", "orbax"):
        wb.export(runs[0], form, out / form)
    study.to_netcdf(out / "study.nc")
    wb.open_runs("sweep").to_netcdf(out / "reopened.nc")
    wb.open_runs([eventful]).to_netcdf(out / "eventful.nc")
    wb.views.share("sweep", out / "study.html")
    (out / "comparison.html").write_text(wb.compare(*runs)._repr_html_())
    rows = summaries([*runs, eventful], 60.0)
    table = SimpleNamespace(listed=rows, summary=rows.get, paths=dict.fromkeys(rows), _goodput={})
    (out / "runs.csv").write_bytes(RunTable.to_csv(table))
    write_displays(runs[0], out, capsys)
    monkeypatch.setattr(doctor, "CHECKS", {})
    monkeypatch.setattr(doctor, "try_training_step", lambda: Diagnostic("step", "failed", "http://a:hunter-27@proxy"))
    capsys.readouterr()
    main(["doctor"])
    (out / "doctor.txt").write_text(capsys.readouterr().out)

    contents = {str(file.relative_to(out)): unpacked(file) for file in out.rglob("*") if file.is_file()}
    assert [name for name, content in contents.items() if PLANTED in content or PLANTED.hex().encode() in content] == []
    assert all(b"--max-tokens" in contents[name] for name in ("study.nc", "runs.csv", "script/tape.nc", "study.html"))
    assert all(b"--max-tokens" in contents[f"display-{number}.txt"] for number in (2, 4, 6, 7))
    assert b"refuses" in contents["eventful/tape.nc"] and b"@proxy" in contents["doctor.txt"]
    assert from_toml((runs[0] / "config.toml").read_text()).script.command == tuple(commands[0])
    with safe_open(out / "safetensors", "numpy") as file:
        assert from_toml(file.metadata()["config"]).script.command[-2:] == ("--pwd", "…")
    assert len(set(wb.open_runs(out / "reopened.nc")["script.command"].values)) == 2  # which differ only in a key
    assert str(wb.verdict(out / "study.nc")) == str(wb.verdict(study))
    tape = wb.open_tape(eventful)
    kinds = [record.kind for record in redact_tape(tape, with_bytes=True).wb.records()]
    assert kinds == [record.kind for record in tape.wb.records()]
    with xr.open_datatree(out / "script/tape.nc") as exported, pytest.raises(wb.TapeError, match="keys"):
        wb.replay(exported, trust=True)
