"""The main job after a plain install: a built wheel, outside the checkout, without the lock.

``make test-install`` runs it. It needs a package index. This process, which has the lock's versions, makes the inputs
and reads the results.
"""

import json
import os
import shlex
import shutil
import subprocess
import sys
import sysconfig

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import xarray as xr
from PIL import Image
from safetensors.numpy import load_file
from tokenizers import Tokenizer, models, pre_tokenizers

import workbench as wb
from tests.distribution import build_wheel, copy_source
from tests.engine.real_runs import TINY, of_kind, records_of
from workbench.protocol.records import Kind, process_of

pytestmark = pytest.mark.timeout(1200)

UV = (shutil.which("uv", path=sysconfig.get_path("scripts")) or "uv", "--quiet")
OF_THE_TEST_RUN = ("PYTHON", "JAX_", "PJRT_", "XLA_", "PIP_CONSTRAINT", "UV_CONSTRAINT")
"""Prefixes of variables that a new user has not set."""
MERGES = 40
SETTINGS = {
    **TINY,
    "learners": 2,
    "quorum": 2,  # the run can only end if the killed learner returns
    "rounds": MERGES,
    "sync_interval": 6,
    "fragments": 3,
    "inner.learning_rate": 0.01,
    "inner.warmup_steps": 0,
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


class Installation:
    """A new virtual environment with the workbench, and an empty folder in which its commands run."""

    def __init__(self, root):
        self.prefix = root / "venv"
        self.folder = root / "empty"
        self.folder.mkdir()
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith(OF_THE_TEST_RUN)}
        self.run(*UV, "venv", "--python", sys.executable, self.prefix)
        self.run(*UV, "pip", "install", "--python", self.prefix, build_wheel(copy_source(root / "source")))
        self.environment["PATH"] = f"{self.prefix / 'bin'}{os.pathsep}{os.environ['PATH']}"
        self.environment["XDG_CACHE_HOME"] = str(root / "cache")

    def run(self, *words, **variables):
        options = {"cwd": self.folder, "env": self.environment | variables, "text": True}
        return subprocess.run(words, check=True, stdout=subprocess.PIPE, **options).stdout

    def workbench(self, line, **variables):
        """Run a verb, which must succeed, and return its JSON."""
        return json.loads(self.run("workbench", *shlex.split(line), "--json", **variables))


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
def installation(tmp_path_factory, real_processes):
    return Installation(tmp_path_factory.mktemp("installation"))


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


def test_the_doctor_finds_every_package_in_its_range_and_makes_a_step(installation):
    location = installation.run("python", "-c", "import workbench; print(workbench.__file__)")
    assert location.startswith(str(installation.prefix))
    checks = installation.workbench("doctor")["checks"]
    assert [check for check in checks if check["group"] == "packages" and check["note"]] == []
    assert "training step" in [check["name"] for check in checks]


def test_a_run_survives_a_kill_and_replays_bit_for_bit(installation, summary):
    assert summary["merges"] == MERGES
    assert summary["val_loss_last"] < summary["val_loss_first"]
    joins = of_kind(records_of(installation.folder / "runs" / "first"), Kind.LEARNER_JOINED)
    # By process numbers: after a pause of a busy machine, the same process joins once more.
    assert {join.value for join in joins if join.peer == process_of(1)} == {1, 2}
    assert installation.workbench("replay runs/first")["bit_exact"] is True


def test_the_commands_that_come_with_the_examples_succeed(installation):
    lines = installation.run("workbench", "examples", ".").splitlines()
    commands = [words for words in map(shlex.split, lines[lines.index("next:") + 1 :]) if words[0] == "workbench"]
    assert commands
    for words in commands:
        installation.run(*words)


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


def test_a_packaged_map_gives_its_verdict(installation):
    code = "import workbench as wb; print(wb.verdict(wb.example_map('merge').sel(corruption='scaled by -2')).better)"
    assert installation.run("python", "-c", code).splitlines()[-1] == "rda with guard_cosine"
