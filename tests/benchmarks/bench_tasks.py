"""Speed of task scores for SmolLM2-135M, beside lm-eval's own ``hf`` backend; both in float32 on all cores.

Run as ``python -m tests.benchmarks tasks`` with ``WORKBENCH_REFERENCE_PYTHON``, on idle cores. The tasks are made from
Python's language reference: questions of HellaSwag's size, and texts of several hundred tokens. Only the answering of
requests is timed, with their tokenization. Ours includes compiling, with an empty cache. The peer counts with the
better of two batch sizes.

Log-likelihoods are compared with a third run of the peer, with ``softmax_dtype=float64``. PyTorch's float32 log-softmax
on a CPU is too high by about 2e-5 for each token of this vocabulary, which adds up over a long text.
"""

import tempfile
import time
from pathlib import Path
from pydoc_data.topics import topics
from typing import Any
from unittest import mock

import jax
import numpy as np

import workbench as wb
from tests.benchmarks.rows import Row, print_rows
from tests.inference.local_tasks import ACCURACIES, write_perplexity, write_task
from tests.reference_libraries import PYTHON, lm_eval_outputs
from workbench.inference.tasks.language_model import WorkbenchLM

MODEL = "HuggingFaceTB/SmolLM2-135M"
QUESTIONS = 64
CHOICES = 4
TEXTS = 24
BATCH_SIZES = (1, 8)
LOG_PROB_WITHIN = 1e-3


def run() -> list[Row]:
    if not PYTHON:
        raise SystemExit("set WORKBENCH_REFERENCE_PYTHON to an interpreter with lm-eval[hf]; .ci/tools makes one")
    with tempfile.TemporaryDirectory() as folder:
        tasks = _write_tasks(Path(folder))
        scores, ours = _score(tasks)
        timed_jobs = [(MODEL, tasks, {"batch_size": batch_size}) for batch_size in BATCH_SIZES]
        *peers, precise = lm_eval_outputs(*timed_jobs, (MODEL, tasks, {"softmax_dtype": "float64"}))
    rows = []
    for task, (seconds, answers) in ours.items():
        peer_s = min(peer[task]["seconds"] for peer in peers)
        difference = _largest_difference(answers, precise[task]["answers"])
        is_close = difference <= LOG_PROB_WITHIN
        default_answers = peers[0][task]["answers"]
        peer_error = _largest_difference(default_answers, precise[task]["answers"])
        rows += [
            Row(f"{task}: {len(answers)} requests", seconds, "s", None, True),
            Row("  lm-eval's hf backend", peer_s, "s", None, True),
            Row("  our speed over its speed", peer_s / seconds, "ratio", None, True),
            Row("  ours from its float64 softmax, at most", difference, "nats", LOG_PROB_WITHIN, is_close),
            Row("  ours from its default", _largest_difference(answers, default_answers), "nats", None, True),
            Row("  its default from its float64 softmax", peer_error, "nats", None, True),
        ]
    for metric in ("acc", "acc_norm"):
        accuracy = scores["value"].sel(score=f"multiple_choice.{metric}").item()
        expected = peers[0]["multiple_choice"]["metrics"][f"{metric},none"]
        rows.append(Row(f"{metric}, equal to the peer's", accuracy, "share", expected, accuracy == expected))
    return rows


def _largest_difference(answers: list[Any], others: list[Any]) -> float:
    return float(np.abs(np.array(answers, float) - np.array(others, float)).max())


def _write_tasks(folder: Path) -> list[Path]:
    words = " ".join(topics[name] for name in sorted(topics)).split()
    rng = np.random.default_rng(0)

    def draw(fewest: int, most: int) -> tuple[int, int]:
        start = int(rng.integers(len(words) - 2 * most))
        return start, start + int(rng.integers(fewest, most))

    questions = []
    for number in range(QUESTIONS):
        start, end = draw(20, 50)
        choices = [" ".join(words[slice(*draw(8, 24))]) for _ in range(CHOICES)]
        choices[number % CHOICES] = " ".join(words[end : end + 16])
        questions.append({"text": " ".join(words[start:end]), "choices": choices, "label": number % CHOICES})
    prompts = {"doc_to_text": "text", "doc_to_choice": "choices", "doc_to_target": "label"}
    choices_task = write_task(
        folder, "multiple_choice", questions, output_type="multiple_choice", metric_list=ACCURACIES, **prompts
    )
    texts = [" ".join(words[slice(*draw(150, 600))]) for _ in range(TEXTS)]
    return [choices_task, write_perplexity(folder, "perplexity", texts)]


def _score(tasks: list[Path]) -> tuple[Any, dict[str, tuple[float, list[Any]]]]:
    """Return our scores, and by task the time that the model took for its requests [s] with its answers."""
    measured = {}

    def timing(answer: Any) -> Any:
        def timed(model: WorkbenchLM, requests: list[Any]) -> Any:
            began = time.perf_counter()
            answers = answer(model, requests)
            measured[requests[0].task_name] = (time.perf_counter() - began, answers)
            return answers

        return timed

    jax.config.update("jax_enable_compilation_cache", False)
    methods = {kind: timing(getattr(WorkbenchLM, kind)) for kind in ("loglikelihood", "loglikelihood_rolling")}
    with mock.patch.multiple(WorkbenchLM, **methods):
        return wb.evaluate_tasks(f"hf:{MODEL}", tasks), measured


if __name__ == "__main__":
    print_rows(run())
