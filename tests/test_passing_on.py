"""A canary for keys: nothing that a run stores, exports, prints or shows holds one. All keys are made up."""

import gzip
import io
import os
import re
import threading
import zipfile
from compression import zstd
from contextlib import closing, suppress
from copy import replace
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest
import xarray as xr
from safetensors import safe_open

import workbench as wb
from tests.analysis.runs import CONFIG, rec, simulated
from tests.analysis.tapes import taped
from tests.dashboard.rendering import render_page
from tests.scripts.runs import SCRIPT, SMALL, command
from workbench.cli import doctor
from workbench.cli.doctor_report import Diagnostic
from workbench.cli.main import main
from workbench.config import from_toml
from workbench.dashboard.alerts import notify
from workbench.dashboard.auth import new_access
from workbench.dashboard.components.event_text import preset_words
from workbench.dashboard.folders import RunDirectories
from workbench.dashboard.new.experiment import Experiment
from workbench.dashboard.replay import exports
from workbench.dashboard.replay.recording import Recording
from workbench.dashboard.replay.tabs import settings_html
from workbench.dashboard.site import Site
from workbench.dashboard.start.run_list import summaries
from workbench.dashboard.start.run_table import RunTable
from workbench.dashboard.urls import PAGES, PageAddress
from workbench.exporters.api import WRITERS
from workbench.exporters.redaction import redact_tape
from workbench.protocol.records import SUPERVISOR, Kind, process_of
from workbench.utils import environ
from workbench.utils.keys import command_keys
from workbench.views import cards
from workbench.views.status import Alert

ZSTD_MAGIC = re.escape(bytes.fromhex("28b52ffd"))
PLANTED = b"hunter"
VARIABLES = {"WANDB_API_KEY": "hunter-26", "LAB_TOKEN": "hunter-28", "STORE_SECRET": "hunter-29"}
HEADERS = {"Authorization": f"Bearer {VARIABLES['LAB_TOKEN']}"}
KEYED = ["--max-tokens", "512", "--cfg", '{"api_key": "hunter-22"}', "--db=pg://ann:hunter-23@db.invalid", "--pwd"]
TRAIN = f"""
import os, runpy, sys
print(sys.argv, os.environ["WANDB_API_KEY"])
assert sys.argv[3:-1] == {KEYED!r} and sys.argv[-1][2:] == "hunter", sys.argv
assert not any(name.startswith("WORKBENCH_KEY_") for name in os.environ)
del sys.argv[3:]
runpy.run_path({str(SCRIPT)!r}, run_name="__main__")
"""


def make_keyed_mean(secret):
    """Return a rule with one key in a global and one in its closure. An error of it repeats both."""

    def keyed_mean(v, w, state, ctx):
        if ctx.round == 1:
            raise OSError(f"{HEADERS} and {secret} are refused")
        return w @ v

    return keyed_mean


def stored_mean(v, w, state, *, api_key="hunter-word"):
    return w @ v


def record_incidents(folder):
    """Record a run as earlier releases did, with keys in an error message and in a live change."""
    records = simulated()[:600]
    time_s = records[-1].time_ns / 1e9
    change = {"values": {"merge": CONFIG.set(merge=stored_mean).merge}, "who": "ann"}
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
    for frame in re.finditer(ZSTD_MAGIC, content):  # in a journal, a tape, a checkpoint or a mirror's bundle
        with suppress(zstd.ZstdError):
            content += zstd.ZstdDecompressor().decompress(content[frame.start() :])
    if zipfile.is_zipfile(file):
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
    out.mkdir(exist_ok=True)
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


def write_exports(study, runs, eventful, out):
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


def write_pages(site, out, addresses):
    for address in addresses:
        (out / f"page-{address.page}-{Path(address.run).name}.txt").write_text(render_page(site, address))


def write_other_pages(site, out, runs):
    """Write each page that needs no running run."""
    names = [site.folders.name(run.resolve()) for run in runs]
    sweep_name = site.folders.name(Path("sweep").resolve())
    addresses = [PageAddress("start"), PageAddress("simulator"), PageAddress("study", sweep_name)]
    addresses += [PageAddress(page, names[0], others=(names[1],)) for page in ("replay", "new", "compare")]
    assert {address.page for address in addresses} | {"live"} == set(PAGES)
    write_pages(site, out, addresses)


def send_failing_alerts():
    """Send an alert to a webhook that answers with an error, to one that is no URL, and to a command that fails."""
    alert = Alert("dead", 1, "L1 is down")
    with (
        HTTPServer(("127.0.0.1", 0), BaseHTTPRequestHandler) as server,
        patch.object(BaseHTTPRequestHandler, "log_message"),
    ):
        thread = threading.Thread(target=server.handle_request)
        thread.start()
        webhook = f"http://127.0.0.1:{server.server_port}/hunter-30"
        for target in (webhook, f"{webhook} x", f"false {webhook}"):
            notify(target, "run", alert)
        thread.join()


@pytest.fixture
def site(tmp_path, monkeypatch):
    """The pages of a project whose environment has keys."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("workbench.utils.keys.command_keys._held_keys", {})
    monkeypatch.setattr(environ, "_for_children", {})
    with patch.dict(os.environ, VARIABLES), closing(Site(RunDirectories([tmp_path]), new_access())) as site:
        yield site


def forget_keys():
    """Make this process one that was never given a command's keys."""
    command_keys._held_keys.clear()
    environ._for_children.clear()
    for name in [name for name in os.environ if name.startswith(command_keys.PREFIX)]:
        del os.environ[name]


@pytest.mark.filterwarnings("ignore::workbench.errors.PartFailedWarning")
@pytest.mark.usefixtures("one_worker", "real_processes")
def test_a_planted_key_finds_no_way_out(site, tmp_path, monkeypatch, capsys, caplog):
    Path("train.py").write_text(TRAIN)
    out = tmp_path / "out"
    out.mkdir()
    commands = [command(*KEYED, key, script="train.py") for key in ("a hunter", "b hunter")]
    settings = SMALL | {"rounds": 6, "merge": make_keyed_mean(VARIABLES["STORE_SECRET"])}
    study = wb.sweep({"script": commands}, seeds=1, out="sweep", **settings)
    runs = [Path(run) for run in study["run"].values.ravel()]

    with wb.launch(script=commands[0], out="real", mirror="mirror", **settings | {"rounds": 10**6}) as real:
        real.wait(rounds=3)
        write_pages(site, out, [PageAddress("live", site.folders.name(real.path))])
        (out / "real.txt").write_text(f"{real!r} {real._repr_html_()} {real.status()}")
    answer = wb.what_if(runs[0], outer_learning_rate=0.5, out="what-if")
    (out / "what-if.txt").write_text(f"{answer!r} {answer._repr_html_()}")
    failing = ["--", *command(*KEYED, "no hunter", script="train.py")]
    assert main(["train", "--clock", "virtual", "--out", "failed", "--json", *failing]) != 0
    assert main(["train", "--mirror", "s3://ann:hunter-31@127.0.0.1/run", "--json"]) == 2
    send_failing_alerts()
    (out / "printed.txt").write_text("".join(capsys.readouterr()) + caplog.text)

    forget_keys()
    with pytest.raises(wb.ConfigError, match=command_keys.PREFIX) as refusal:
        wb.replay(runs[0], trust=True)
    assert refusal.value.code == "missing_key"

    write_other_pages(site, out, runs)
    eventful = record_incidents(tmp_path / "eventful")
    write_exports(study, runs, eventful, out)
    write_displays(runs[0], out, capsys)
    monkeypatch.setattr(doctor, "CHECKS", {})
    monkeypatch.setattr(doctor, "try_training_step", lambda: [Diagnostic("step", "failed", "http://a:hunter-27@proxy")])
    capsys.readouterr()
    main(["doctor"])
    (out / "doctor.txt").write_text(capsys.readouterr().out)

    stored = [file for folder in ("sweep", "real", "mirror", "what-if") for file in Path(folder).rglob("*")]
    contents = {os.path.relpath(file, out): unpacked(file) for file in (*out.rglob("*"), *stored) if file.is_file()}
    assert [name for name, content in contents.items() if PLANTED in content or PLANTED.hex().encode() in content] == []
    assert all(b"--max-tokens" in contents[name] for name in ("study.nc", "runs.csv", "script/tape.nc", "study.html"))
    assert all(b"--max-tokens" in contents[f"display-{number}.txt"] for number in (2, 4, 6, 7))
    assert b"refuses" in contents["eventful/tape.nc"] and b"@proxy" in contents["doctor.txt"]
    # Each place would have shown a key.
    for place in (
        "../real/journal",
        "../real/tape",
        "../real/logs",
        "../mirror",
        "../what-if",
        "page-replay",
        "page-new",
    ):
        assert any(b"--max-tokens" in content for name, content in contents.items() if name.startswith(place)), place
    assert b"are refused" in contents["../real/logs/part_errors.log"]
    assert b"--max-tokens" in contents["printed.txt"] and contents["printed.txt"].count(b"was not sent") >= 3
    with safe_open(out / "safetensors", "numpy") as file:
        assert from_toml(file.metadata()["config"]).script.command[-2:] == ("--pwd", "…")
    assert len(set(wb.open_runs(out / "reopened.nc")["script.command"].values)) == 2  # which differ only in a key
    assert str(wb.verdict(out / "study.nc")) == str(wb.verdict(study))
    tape = wb.open_tape(eventful)
    kinds = [record.kind for record in redact_tape(tape, with_bytes=True).wb.records()]
    assert kinds == [record.kind for record in tape.wb.records()]
    with xr.open_datatree(out / "script/tape.nc") as exported, pytest.raises(wb.TapeError, match="keys"):
        wb.replay(exported, trust=True)


@pytest.mark.usefixtures("site")
def test_a_run_that_has_stored_its_key_hides_it_and_resumes(monkeypatch, capsys):
    Path("train.py").write_text(TRAIN)
    words = command(*KEYED, "a hunter", script="train.py")
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr("workbench.config.keys.replace_keys", tuple)
        wb.train_virtual(script=words, out="run", **SMALL | {"rounds": 6, "checkpoint_every": 3})
    assert PLANTED in Path("run/config.toml").read_bytes()

    forget_keys()
    monkeypatch.setattr("workbench.config.custom_code.sources._sources", {})
    assert main(["resume", "run", "--checkpoint", "1"]) == 2
    assert main(["inspect", "run", "--json"]) == 0
    shown = "".join(capsys.readouterr()) + Experiment(from_toml(Path("run/config.toml").read_text()), {}).command()
    assert shown.count("--max-tokens") >= 3 and PLANTED.decode() not in shown
    assert wb.replay("run", trust=True).bit_exact
    forget_keys()
    assert main(["resume", "run", "--checkpoint", "1", "--trust"]) == 0
