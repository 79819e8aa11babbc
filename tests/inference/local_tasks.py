"""Small tasks in lm-eval's format, and runs that have learnt their answers."""

import json
from pathlib import Path

import pytest

import workbench as wb
from tests.engine.real_runs import tiny

FACTS = {"sky": "blue", "grass": "green", "snow": "white", "coal": "black", "blood": "red", "sand": "yellow"}
COLOURS = list(FACTS.values())
CHOICES = 4
STORIES = [
    "The keeper of the lighthouse climbed the stairs every evening, lit the lamp, and wrote down the weather.",
    "sky: blue. snow: white.",
    "  Zwölf Boxkämpfer,\n\nand 3 µs later 北京 was quiet.  ",
    "x",
]
ACCURACIES = [{"metric": name, "aggregation": "mean", "higher_is_better": True} for name in ("acc", "acc_norm")]


def write_task(folder, name, documents, **settings):
    """Write a task and its documents; return the path of its YAML file."""
    data = Path(folder, f"{name}.jsonl")
    data.write_text("".join(json.dumps(document) + "\n" for document in documents))
    dataset = {"dataset_path": "json", "dataset_kwargs": {"data_files": {"test": str(data)}}, "test_split": "test"}
    path = Path(folder, f"{name}.yaml")
    task = {"task": name, **dataset, "metadata": {"version": 1.0}, **settings}
    path.write_text("".join(f"{key}: {json.dumps(value)}\n" for key, value in task.items()))
    return path


def write_choices(folder, name="colours", **settings):
    """Write 24 questions with 4 choices, among which the right one takes each place in turn."""
    documents = []
    for number, (thing, colour) in enumerate(FACTS.items()):
        wrong = [COLOURS[(number + step) % len(COLOURS)] for step in range(1, CHOICES)]
        for label in range(CHOICES):
            documents.append({"thing": thing, "choices": [*wrong[:label], colour, *wrong[label:]], "label": label})
    task = {
        "output_type": "multiple_choice",
        "doc_to_text": "{{thing}}:",
        "doc_to_choice": "choices",
        "doc_to_target": "label",
        "fewshot_split": "test",
        "metric_list": ACCURACIES,
    }
    return write_task(folder, name, documents, **task | settings)


def write_perplexity(folder, name="stories", texts=STORIES):
    task = {"output_type": "loglikelihood_rolling", "doc_to_text": "", "doc_to_target": "text"}
    return write_task(folder, name, [{"text": text} for text in texts], **task)


def write_last_words(folder, name="last_words"):
    """Write the edge cases of a context: empty, ending in white space, longer than the window, inside a word."""
    pairs = [("", "sky: blue."), ("snow: ", "white"), ("coal:\n", "black"), (STORIES[0], " sky"), ("grass: gre", "en.")]
    documents = [{"context": context, "word": word} for context, word in pairs]
    task = {"output_type": "loglikelihood", "doc_to_text": "context", "doc_to_target": "word", "target_delimiter": ""}
    return write_task(folder, name, documents, **task)


def write_generation(folder, name="answers", **generation):
    documents = [{"thing": thing, "colour": f" {colour}"} for thing, colour in FACTS.items()]
    task = {
        "output_type": "generate_until",
        "doc_to_text": "{{thing}}:",
        "doc_to_target": "colour",
        "generation_kwargs": {"until": ["."], "max_gen_toks": 9, "do_sample": False, **generation},
        "metric_list": [{"metric": "exact_match", "aggregation": "mean", "higher_is_better": True}],
    }
    return write_task(folder, name, documents, **task)


TRAINED = 0.03
UNTRAINED = 1e-9
"""Learning rates of runs that learn the `FACTS`, and of those that stay as they began."""


def train_on_facts(folder, name, learning_rate, **settings):
    text = folder / "facts.txt"
    text.write_text("".join(f"{thing}: {colour}. " for thing, colour in FACTS.items()) * 200)
    config = tiny(1, 45, eval_every=45).set({"data": str(text), "inner.batch_size": 8, "inner.warmup_steps": 3})
    config = config.set({"inner.learning_rate": learning_rate, "sync_interval": 9, **settings})
    return wb.train_virtual(config, folder / "runs" / name).path


def record_runs(folder):
    for seed in range(2):
        train_on_facts(folder, f"trained-{seed}", TRAINED, seed=seed)
        train_on_facts(folder, f"untrained-{seed}", UNTRAINED, seed=seed)


@pytest.fixture
def runs(shared_runs):
    """Folder with two seeds each of a trained and an untrained run."""
    return shared_runs.copy("runs on facts", record_runs) / "runs"


@pytest.fixture(autouse=True)
def offline(monkeypatch, tmp_path_factory):
    """Keep the library datasets from the network, and from the user's cache."""
    import datasets

    monkeypatch.setattr(datasets.config, "HF_HUB_OFFLINE", True)
    monkeypatch.setattr(datasets.config, "HF_DATASETS_CACHE", tmp_path_factory.getbasetemp() / "datasets")
