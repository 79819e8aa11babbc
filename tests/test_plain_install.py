"""The main job after a plain install: in an empty folder, without the lock, at both ends of the declared ranges.

``make test-install-all`` runs it. It needs a package index. This process, which has the lock's versions, makes the
inputs and reads the results.
"""

import json
import os
import re
import shlex
import shutil
import socket
import subprocess
import sysconfig
from collections import defaultdict
from contextlib import contextmanager
from importlib.metadata import distributions
from typing import NamedTuple
from urllib.parse import urlsplit

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import xarray as xr
from packaging.utils import canonicalize_name
from packaging.version import Version
from PIL import Image
from safetensors.numpy import load_file
from tokenizers import Tokenizer, models, pre_tokenizers

import workbench as wb
from tests.dashboard.conftest import browser  # noqa: F401
from tests.dashboard.every_plot import draw_figures, visit_pages, write_studies
from tests.dashboard.tabs import Tab
from tests.distribution import JAX_FAMILY, ROOT, bound, build_wheel, copy_source, git_url, requirements
from tests.engine.real_runs import TINY, of_kind, records_of, until
from workbench.protocol.records import Kind, process_of

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]

PYTHONS = ("3.11", "3.12", "3.13", "3.14")
UV = (shutil.which("uv", path=sysconfig.get_path("scripts")) or "uv", "--quiet")
OF_THE_TEST_RUN = ("PYTHON", "JAX_", "PJRT_", "XLA_", "PIP_CONSTRAINT", "UV_CONSTRAINT")
"""Prefixes of variables that a new user has not set."""
COLD_START_S = 600
"""Guard against a hang of the first start, which compiles the bytecode of every library [s]."""
MERGES = 40
SETTINGS = {
    **TINY,
    "learners": 2,
    "quorum": 2,  # the run can only end if the killed learner returns
    "rounds": MERGES,
    "period": 6,
    "fragments": 3,
    "inner.rate": 0.01,
    "inner.warmup": 0,
    "eval_every": 20,
    "eval_batches": 2,
    "checkpoint_every": 20,
}
KILL = 'fault = [{ kind = "kill", learner = 1, at_merge = 10, down_s = 0.1 }]'
WORDS = ("<|endoftext|>", "one", "two", "three", "four", "five")
EXPORTS = {"hf": "model", "tensorboard": "board", "netcdf": "tape.nc", "gif": "grid.gif"}
EXPORT_SCRIPT = f"""
import workbench as wb
from workbench.cli.main import main

for format, path in {EXPORTS}.items():
    assert main(["export", "runs/first", "--format", format, "--out", path]) == 0
wb.views.save(wb.views.training_curves(wb.open_tape("runs/first")), "curves.png")
"""


class Variant(NamedTuple):
    """Way to install: from a ``wheel`` or by ``git``, on the first of some Pythons, with a resolution of uv."""

    origin: str
    pythons: tuple[str, ...]
    resolution: str


VARIANTS = {
    "wheel-newest": Variant("wheel", PYTHONS[::-1], "highest"),
    "git-newest": Variant("git", PYTHONS, "highest"),  # the oldest Python gets an older JAX
    "wheel-lowest": Variant("wheel", PYTHONS[:1], "lowest-direct"),  # later Pythons have no wheels of some
}


def on(*variants):
    """Run a test in these installations; each is made once, by one worker."""
    params = [pytest.param(name, marks=pytest.mark.xdist_group(name)) for name in variants]
    return pytest.mark.parametrize("installation", params, indirect=True)


def find_python(versions):
    for version in versions:
        process = subprocess.run(["sh", ROOT / ".ci" / "find-python", "", version], capture_output=True, text=True)
        if process.returncode == 0:
            return process.stdout.strip()
    pytest.skip(f"needs Python {' or '.join(versions)}")


class Installation:
    """A new virtual environment with the workbench, and an empty folder in which its commands run."""

    def __init__(self, root, variant):
        self.prefix = root / "venv"
        self.folder = root / "empty"
        self.folder.mkdir()
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith(OF_THE_TEST_RUN)}
        self.run(*UV, "venv", "--python", find_python(variant.pythons), self.prefix)
        source = copy_source(root / "source")
        location = build_wheel(source).as_uri() if variant.origin == "wheel" else git_url(source)
        self.requirement = f"workbench[notebooks] @ {location}"
        # uv lowers only direct requirements; those of a wheel are not.
        direct = map(str, requirements("notebooks").values()) if variant.resolution == "lowest-direct" else ()
        options = ("--python", self.prefix, "--resolution", variant.resolution)
        self.run(*UV, "pip", "install", *options, self.requirement, *direct)
        self.environment["PATH"] = f"{self.prefix / 'bin'}{os.pathsep}{os.environ['PATH']}"
        self.environment["XDG_CACHE_HOME"] = str(root / "cache")

    def run(self, *words, **variables):
        options = {"cwd": self.folder, "env": self.environment | variables, "text": True}
        return subprocess.run(words, check=True, stdout=subprocess.PIPE, **options).stdout

    def workbench(self, line, **variables):
        """Run a verb, which must succeed, and return its JSON."""
        return json.loads(self.run("workbench", *shlex.split(line), "--json", **variables))

    def versions(self):
        packages = distributions(path=list(map(str, self.prefix.glob("lib/python*/site-packages"))))
        return {canonicalize_name(package.name): Version(package.version) for package in packages}

    @contextmanager
    def serve(self, line, last_words):
        """Run a server; yield the link with controls that it prints before its ``last_words``."""
        command = shlex.split(line)
        log = self.folder / "server.log"
        options = {"cwd": self.folder, "env": self.environment, "stderr": subprocess.STDOUT}
        with log.open("w") as output, subprocess.Popen(command, stdout=output, **options) as server:
            try:
                until(lambda: last_words in log.read_text() or server.poll() is not None, "it listens", COLD_START_S)
                assert server.poll() is None, log.read_text()
                yield re.findall(r"with controls: +(\S+)", log.read_text())[0]
            finally:
                server.terminate()
        # Only our frames count: Bokeh logs a traceback of its own if a tab closes after its session was discarded.
        assert "site-packages/workbench/" not in log.read_text(), log.read_text()


def cache_tokenizer(hub):
    """Write a tokenizer of `WORDS` into a cache of the Hugging Face hub, as the repository own/words."""
    commit = "0" * 40
    repository = hub / "models--own--words"
    for folder in ("refs", f"snapshots/{commit}"):
        (repository / folder).mkdir(parents=True)
    (repository / "refs" / "main").write_text(commit)
    tokenizer = Tokenizer(models.WordLevel({word: index for index, word in enumerate(WORDS)}, WORDS[0]))
    tokenizer.pre_tokenizer = pre_tokenizers.Whitespace()
    tokenizer.add_special_tokens([WORDS[0]])
    tokenizer.save(str(repository / "snapshots" / commit / "tokenizer.json"))


@pytest.fixture(scope="module")
def installation(request, tmp_path_factory, real_processes):
    return Installation(tmp_path_factory.mktemp(request.param), VARIANTS[request.param])


@pytest.fixture(scope="module")
def summary(installation):
    """Summary of runs/first: real processes on a tokenized Parquet file, with a kill, checkpoints and a mirror."""
    folder = installation.folder
    rng = np.random.default_rng(0)
    documents = [" ".join(rng.choice(WORDS[1:], 100, p=[0.6, 0.1, 0.1, 0.1, 0.1])) for _ in range(200)]
    pq.write_table(pa.table({"text": documents}), folder / "corpus.parquet")
    cache_tokenizer(folder / "hub")
    (folder / "kill.toml").write_text(KILL)
    settings = " ".join(f"--set {key}={value}" for key, value in SETTINGS.items())
    flags = "--data corpus.parquet --tokenizer hf:own/words --faults kill.toml --mirror mirror --out runs/first"
    return installation.workbench(f"train {settings} {flags}", HF_HUB_CACHE=str(folder / "hub"), HF_HUB_OFFLINE="1")


@on(*VARIANTS)
def test_the_doctor_finds_every_package_in_its_range_and_makes_a_step(installation):
    location = installation.run("python", "-c", "import workbench; print(workbench.__file__)")
    assert location.startswith(str(installation.prefix))
    checks = installation.workbench("doctor")["checks"]
    assert [check for check in checks if check["group"] == "packages" and check["note"]] == []
    assert "training step" in [check["name"] for check in checks]


@on(*VARIANTS)
def test_a_run_survives_a_kill_and_replays_bit_for_bit(installation, summary):
    assert summary["merges"] == MERGES
    assert summary["val_loss_last"] < summary["val_loss_first"]
    joins = of_kind(records_of(installation.folder / "runs" / "first"), Kind.LEARNER_JOINED)
    # By process numbers: after a pause of a busy machine, the same process joins once more.
    assert {join.value for join in joins if join.peer == process_of(1)} == {1, 2}
    assert installation.workbench("replay runs/first")["bit_exact"] is True


@on("wheel-newest", "wheel-lowest")
def test_the_printed_link_shows_the_run_and_every_plot_of_every_page(installation, summary, browser):  # noqa: F811
    runs = installation.folder / "runs"
    write_studies(runs)
    with installation.serve("workbench serve", "Ctrl-C") as link:
        tab = Tab(browser)
        tab.page.goto(link)
        tab.run_row("runs/first").wait_for()
        address = tab.page.url  # it controls only together with the cookie
        tab.page.goto(f"{address}&page=replay&run=runs/first&event=100&show=everything")
        tab.at(100)
        visit_pages(tab, address, runs)
        tab.close(urlsplit(link).port)


@pytest.fixture(scope="module")
def suggested(installation):
    """The commands that ``workbench examples`` prints for its folder, by their program."""
    lines = installation.run("workbench", "examples", ".").splitlines()
    commands = defaultdict(list)
    for line in lines[lines.index("next:") + 1 :]:
        commands[line.split()[0]].append(line)
    assert list(commands) == ["cd", "workbench", "panel", "jupyter"], "each program needs a test below"
    return commands


@on(*VARIANTS)
def test_the_suggested_commands_of_the_workbench_succeed(installation, suggested):
    for line in suggested["workbench"]:
        installation.run(*shlex.split(line))


@on("wheel-newest", "wheel-lowest")
def test_the_suggested_panel_serve_prints_a_link_that_shows_the_run(installation, suggested, summary, browser):  # noqa: F811
    (line,) = suggested["panel"]
    with socket.create_server(("127.0.0.1", 0)) as probe:  # with --port 0, the link could not name its port
        port = probe.getsockname()[1]
    with installation.serve(f"{line} --port {port}", "running at") as link:
        tab = Tab(browser)
        tab.page.goto(link)
        tab.run_row("runs/first").wait_for()
        tab.close(port)


@on("wheel-newest", "wheel-lowest")
def test_the_suggested_jupyter_lab_draws_every_figure(installation, suggested, browser):  # noqa: F811
    (line,) = suggested["jupyter"]
    options = {"command": shlex.split(line), "environment": installation.environment, "cwd": installation.folder}
    draw_figures(Tab(browser), installation.folder / "notebooks", **options)


@on("wheel-newest", "wheel-lowest")
def test_exports_hold_the_weights_and_losses_of_the_run(installation, summary):
    installation.run("python", "-c", EXPORT_SCRIPT)
    folder = installation.folder
    embedding = load_file(folder / "model" / "model.safetensors")["model.embed_tokens.weight"]
    params = wb.load_weights(folder / "runs" / "first").params
    assert any(np.array_equal(embedding, tensor) for tensor in params.values())
    with xr.open_datatree(folder / "tape.nc") as tape:
        assert summary["val_loss_last"] == pytest.approx(float(tape["evals"]["loss"][-1]))
    events = b"".join(path.read_bytes() for path in (folder / "board").rglob("*tfevents*"))
    assert np.float32(summary["val_loss_last"]).tobytes() in events
    for name in ("grid.gif", "curves.png"):
        with Image.open(folder / name) as picture:
            assert len(picture.convert("L").getcolors()) > 2


@on("wheel-lowest")
def test_every_lower_bound_is_the_version_that_was_tried(installation):
    versions = installation.versions()
    bounds = {name: Version(bound(requirement, ">=")) for name, requirement in requirements("notebooks").items()}
    assert {name: versions[name] for name in bounds} == bounds


@on("wheel-newest")
def test_every_upper_bound_is_the_version_that_was_tried(installation):
    versions = installation.versions()
    limits = {name: bound(requirement, "<=") for name, requirement in requirements().items()}
    bounds = {name: Version(limit) for name, limit in limits.items() if limit}
    assert {name: versions[name] for name in bounds} == bounds


@on("wheel-newest")
def test_pip_resolves_to_the_jax_that_was_tried(installation):
    installation.run(*UV, "pip", "install", "--python", installation.prefix, "pip")
    flags = ("--quiet", "--dry-run", "--ignore-installed", "--report", "-")
    report = json.loads(installation.run("python", "-m", "pip", "install", *flags, installation.requirement))
    packages = [package["metadata"] for package in report["install"]]
    resolved = {canonicalize_name(package["name"]): Version(package["version"]) for package in packages}
    versions = installation.versions()
    assert {name: resolved[name] for name in JAX_FAMILY} == {name: versions[name] for name in JAX_FAMILY}


@on("wheel-newest")
def test_a_notebook_draws_the_packaged_results(installation):
    installation.workbench("examples .")
    flags = ("--execute", "--to", "notebook", "--stdout", "notebooks/06_methods.ipynb")
    assert "holoviews_exec" in installation.run("python", "-m", "nbconvert", *flags)


@on("wheel-lowest")
def test_a_packaged_map_gives_its_verdict(installation):
    code = "import workbench as wb; print(wb.verdict(wb.example_map('merge').sel(corruption='scaled by -2')).better)"
    assert installation.run("python", "-c", code).splitlines()[-1] == "rda with guard_cosine"
