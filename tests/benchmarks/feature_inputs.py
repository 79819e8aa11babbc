"""The small and the large inputs of `tests.benchmarks.bench_features`, and the least work that each of them takes."""

import json
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from tokenizers import ByteLevelBPETokenizer, Tokenizer

import workbench as wb
from tests.inference.local_tasks import write_task
from workbench.config import RunConfig, to_toml
from workbench.testing.tiny import TINY, build_tiny_config
from workbench.utils.call_scope import call_scope
from workbench.virtual.jax_backend import JaxBackend
from workbench.virtual.results import TrainingProgress
from workbench.virtual.train import prepare_program
from workbench.virtual.world import World

SIZES = ("small", "large")
KILL = {"kind": "kill", "learner": 1, "at_s": 2.0, "down_s": 1.0}
WIDE = {"layers": 6, "width": 512, "heads": 8, "kv_heads": 4, "mlp": 1536, "seq_len": 64}
"""A decoder of 19M parameters."""
SEEDS = {"small": 2, "large": 12}
"""Seeds of each of the two arms of a sweep."""
ROUNDS_LEFT = 20
SENTENCE = "the a syncer learner merges waits for its fragment of model and sends outer gradient after each step"
WORDS = SENTENCE.split()


def configure(size: str, **settings: Any) -> RunConfig:
    """Return the configuration of a run of 50 merges of 3 learners, or of 300 merges of 12."""
    learners, rounds = {"small": (3, 50), "large": (12, 300)}[size]
    return build_tiny_config(None, {"learners": learners, "rounds": rounds, "eval_every": 10, **settings})


def write_config(path: Path, size: str) -> None:
    path.write_text(to_toml(configure(size)))


def write_run(path: Path, size: str) -> None:
    wb.train_virtual(configure(size), path, [KILL])


def write_interrupted_run(path: Path, size: str) -> None:
    """Train in virtual time, and press Ctrl-C about `ROUNDS_LEFT` merges before the end."""
    config = configure(size)
    is_interrupted = False

    def interrupt_once(progress: TrainingProgress) -> None:
        nonlocal is_interrupted
        if progress.merges >= config.rounds - ROUNDS_LEFT and not is_interrupted:
            is_interrupted = True
            signal.raise_signal(signal.SIGINT)

    with suppress(KeyboardInterrupt):
        wb.train_virtual(config, path, progress=interrupt_once)


@contextmanager
def train_slowly(path: Path, rounds: int) -> Iterator[wb.Run]:
    """Yield a small run of real processes after 10 merges, of which it makes five a second; stop it afterwards."""
    with wb.launch(configure("small", rounds=rounds).set(machine={"min_step_s": 0.1}), path) as run:
        run.wait(rounds=10)
        yield run


def write_stopped_run(path: Path, size: str) -> None:
    """Stop a run of real processes about `ROUNDS_LEFT` merges before its end."""
    with train_slowly(path, rounds=10 + ROUNDS_LEFT) as run:
        run.stop()


def write_long_tape(path: Path, size: str) -> None:
    """Write a tape without weights, of 100 merges of 4 learners or of 400 merges of 16."""
    learners, rounds = {"small": (4, 100), "large": (16, 400)}[size]
    wb.simulate_tape(wb.Cluster(chips=1_200_000, learners=learners), path, rounds=rounds)


def write_model(path: Path, size: str) -> None:
    """Train the tiny model, or a wide one, for two merges."""
    model = {"small": {"seq_len": 64}, "large": WIDE}[size]
    wb.train_virtual(configure("small", learners=1, rounds=2, eval_every=0).set(model=model), path)


def write_sweep_file(path: Path, size: str) -> None:
    settings = "".join(f"{key} = {json.dumps(value)}\n" for key, value in (TINY | {"eval_every": 8}).items())
    path.write_text(f'{settings}seeds = {SEEDS[size]}\n[sweep]\nmerge = ["rda", "mean"]\n')


def write_sweep(path: Path, size: str) -> None:
    write_sweep_file(path.with_suffix(".toml"), size)
    wb.sweep(path.with_suffix(".toml"), out=path)


def write_trainer_log(path: Path, size: str) -> None:
    """Write the JSON lines of four replicas, 2,000 or 200,000 in all."""
    steps = {"small": 500, "large": 50_000}[size]
    with path.open("w") as file:
        for step in range(1, steps + 1):
            for rank in range(4):
                line = {"time": 1.8e9 + step + rank / 10, "rank": rank, "step": step, "loss": 2 + 9 / step}
                print(json.dumps(line | {"tokens": 4096 * step, "outer_step": step // 20}), file=file)


def write_failure_log(path: Path, size: str) -> None:
    """Write 200 or 50,000 failures of 2,000 nodes in a year."""
    count = {"small": 200, "large": 50_000}[size]
    rng = np.random.default_rng(0)
    start = pd.Timestamp("2026-01-01") + pd.to_timedelta(np.sort(rng.integers(0, 365 * 86400, count)), "s")
    end = start + pd.to_timedelta(rng.integers(600, 7200, count), "s")
    nodes = [f"node-{number}" for number in rng.integers(0, 2000, count)]
    pd.DataFrame({"node": nodes, "start": start, "end": end}).to_csv(path, index=False)


def write_chats(path: Path, size: str) -> None:
    """Write 200 or 10,000 chats of four turns, and beside them a tokenizer with a chat template."""
    rng = np.random.default_rng(0)
    with path.open("w") as file:
        for _ in range({"small": 200, "large": 10_000}[size]):
            turns = [{"role": role, "content": " ".join(rng.choice(WORDS, 30))} for role in ("user", "assistant") * 2]
            print(json.dumps({"messages": turns}), file=file)

    folder = path.with_suffix("")
    folder.mkdir()
    tokenizer = ByteLevelBPETokenizer()
    tokenizer.train_from_iterator(WORDS, show_progress=False, special_tokens=["<|im_end|>", "<|im_start|>"])
    tokenizer.save(str(folder / "tokenizer.json"))
    template = "{% for m in messages %}<|im_start|>{{ m.role }}\n{{ m.content }}<|im_end|>\n{% endfor %}"
    template += "{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}"
    (folder / "tokenizer_config.json").write_text(json.dumps({"eos_token": "<|im_end|>", "chat_template": template}))


def write_choices(folder: Path) -> Path:
    """Write a task of lm-eval with 20 questions of four choices."""
    documents = [{"text": " ".join(WORDS[:number]), "choices": WORDS[:4], "label": number % 4} for number in range(20)]
    fields = {"doc_to_text": "text", "doc_to_choice": "choices", "doc_to_target": "label"}
    return write_task(folder, "words", documents, output_type="multiple_choice", **fields)


@call_scope()
def train_alone(config: RunConfig) -> None:
    """Train with the state machines alone: without a tape, checkpoints, evaluations or further processes."""
    config = config.set(eval_every=0)
    World(config, JaxBackend(config, prepare_program(config))).run()


def read_columns(path: Path) -> None:
    """Read every column of a run's tape."""
    wb.open_tape(path).load()


def read_all_columns(folder: Path) -> None:
    for config in folder.glob("*/config.toml"):
        read_columns(config.parent)


def copy_weights(path: Path) -> None:
    """Read as many bytes as a run's weights have."""
    for file in (path / "slots").rglob("*"):
        if file.is_file():
            file.read_bytes()


def parse_lines(path: Path) -> None:
    pd.read_json(path, lines=True)


def parse_failures(path: Path) -> None:
    pd.read_csv(path, parse_dates=["start", "end"])


def tokenize_chats(path: Path) -> None:
    chats = map(json.loads, path.read_text().splitlines())
    texts = ["\n".join(turn["content"] for turn in chat["messages"]) for chat in chats]
    Tokenizer.from_file(str(path.with_suffix("") / "tokenizer.json")).encode_batch_fast(texts)
