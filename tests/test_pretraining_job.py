"""The whole job on real processes: a JSONL corpus, a published tokenizer, a Llama, a failure, replay and export.

The text is the GNU Collaborative International Dictionary of English, from Debian's package dict-gcide.
"""

import gzip
import json
from pathlib import Path

import numpy as np
import pytest

import workbench as wb
from tests.engine.real_runs import Journal
from tests.reference_libraries import needs_reference, tensorboard_scalars, transformers_outputs
from workbench.cli.main import main
from workbench.config import from_toml
from workbench.config.hf.hub import file_of
from workbench.datasets import DataLoader, open_text
from workbench.protocol.records import Kind

GCIDE = Path("/usr/share/dictd/gcide.dict.dz")
SMOLLM2 = "hf:HuggingFaceTB/SmolLM2-135M"
COMMON = {"learners": 2, "eval_batches": 2, "eval_batch": 4, "inner.batch_size": 2, "machine.threads": 1}
SMALL = {
    "model.layers": 1,
    "model.width": 16,
    "model.mlp": 48,
    "model.tie_embeddings": True,
    "model.seq_len": 32,
    "inner.learning_rate": 2e-2,
}

pytestmark = [pytest.mark.usefixtures("real_processes"), pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def corpus(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if not GCIDE.exists():
        pytest.skip("Debian's dict-gcide is not installed")
    try:
        file_of(SMOLLM2, "tokenizer.json")
    except wb.ConfigError as error:
        pytest.skip(f"the hub is out of reach: {error}")
    with gzip.open(GCIDE, "rt", encoding="utf-8", errors="replace") as source:
        paragraphs = source.read(500_000).split("\n\n")
    path = tmp_path_factory.mktemp("corpus") / "gcide.jsonl.gz"
    with gzip.open(path, "wt", encoding="utf-8") as file:
        file.writelines(json.dumps({"text": " ".join(text.split())}) + "\n" for text in paragraphs if text.strip())
    return path


def wait_until_merged(run: wb.Run, learner: int, start: int) -> None:
    """Wait for a merge with this start of a learner; the status may still show one of the start before."""
    journal = Journal(run.path)
    while not journal.has_merged(learner, Kind.LEARNER_JOINED, start):
        run.wait(rounds=run.status()["merges"] + 1)


@pytest.fixture(scope="module")
def job(corpus: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A run that goes on until its killed learner is back, however long that takes on this machine."""
    out = tmp_path_factory.mktemp("job") / "run"
    settings = {**COMMON, **SMALL, "data": str(corpus), "data.tokenizer": SMOLLM2, "inner.warmup_steps": 4}
    with wb.launch(out=out, rounds=10_000, sync_interval=4, fragments=4, tensorboard=True, **settings) as run:
        run.wait(rounds=8)
        wait_until_merged(run, 1, start=1)
        run.kill(1)
        wait_until_merged(run, 1, start=2)
        run.wait(rounds=24)
        assert wb.load_weights(out).merges >= 24  # while the syncer writes
    return out


def test_the_loss_falls_despite_a_kill_and_the_run_replays(job: Path) -> None:
    tape = wb.open_tape(job)
    steps = tape["steps"]
    losses = tape["evals"]["loss"].values
    print(f"validation loss {losses[0]:.3f} -> {losses[-1]:.3f} in {tape['merges'].sizes['merge']} merges")
    assert len(set(steps["incarnation"].values[steps["learner"].values == 1])) >= 2
    assert losses[-1] < losses[0] - 1
    report = wb.replay(job).verify()
    assert report.bit_exact and f"{report.final_digest:016x}" == wb.load_weights(job).digest


@needs_reference
def test_transformers_gives_the_validation_loss_of_the_export(job: Path, tmp_path: Path) -> None:
    assert main(["export", str(job), "--format", "hf", "--out", str(tmp_path / "hf")]) == 0
    tape = wb.open_tape(job)
    config = from_toml(tape.attrs["config"])
    batches = DataLoader(config, open_text(config.data, job)).validation_batches()
    (outputs,) = transformers_outputs([tmp_path / "hf"], "A dictionary", batches)
    assert tape["evals"]["merges"].values[-1] == wb.load_weights(job).merges
    ours = tape["evals"]["loss"].values[-1]
    theirs = np.mean(outputs["losses"])
    print(f"validation loss: ours {ours:.6f}, transformers {theirs:.6f}")
    assert ours == pytest.approx(theirs, abs=1e-3)
    (scalars,) = tensorboard_scalars(job / "tensorboard")
    assert scalars["validation/loss"][-1][1] == pytest.approx(ours)
