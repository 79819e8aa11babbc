"""The scores of guessing. A task's own metrics compute them, from the answers of a model that knows nothing."""

import math
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from statistics import NormalDist, fmean
from typing import Any

from workbench.inference.tasks.language_model import WorkbenchLM

MetricKey = str
"""lm-eval's key of a metric under a filter, such as ``acc,none``."""
ACCURACIES = ("acc", "acc_norm", "acc_bytes", "acc_mutual_info")
PERPLEXITIES = ("perplexity", "word_perplexity", "byte_perplexity", "bits_per_byte")
CHOSEN = (0.0, False)
REJECTED = (-100.0, False)
"""Answers to the requests for a document's choices, as (log-probability, whether it is greedy)."""
Z_95 = NormalDist().inv_cdf(0.975)


def guess_choices(task: Any) -> dict[MetricKey, float]:
    """Return the expected accuracies of a uniform choice; none unless the task is multiple choice."""
    if task.OUTPUT_TYPE != "multiple_choice" or task.get_config("filter_list"):
        return {}
    accuracies = defaultdict(list)
    for requests in _group_by_document(task):
        document = requests[0].doc
        choices = len(task.doc_to_choice(document))
        outcomes = []
        for choice in range(choices):
            answers = [REJECTED] * len(requests)  # mutual information has further requests, after the choices
            answers[choice] = CHOSEN
            outcomes.append(task.process_results(document, answers))
        for metric in ACCURACIES:
            if all(isinstance(outcome.get(metric), int | float) for outcome in outcomes):
                accuracies[metric].append(fmean(outcome[metric] for outcome in outcomes))
    return {f"{metric},none": task.aggregation().get(metric, fmean)(values) for metric, values in accuracies.items()}


def guess_tokens(task: Any, model: WorkbenchLM) -> dict[MetricKey, float]:
    """Return the scores of a uniform distribution over a model's vocabulary; none unless the task scores a text."""
    if task.OUTPUT_TYPE not in ("loglikelihood", "loglikelihood_rolling") or task.get_config("filter_list"):
        return {}
    by_metric = defaultdict(list)
    for requests in _group_by_document(task):
        answers = [model.answer_uniformly(request) for request in requests]
        for metric, value in task.process_results(requests[0].doc, answers).items():
            by_metric[metric].append(value)
    chances = {}
    for metric, values in by_metric.items():
        if metric in (*ACCURACIES, *PERPLEXITIES) and metric in task.aggregation():
            with suppress(OverflowError):  # the perplexity of very long words
                chances[f"{metric},none"] = task.aggregation()[metric](values)
    return chances


def _group_by_document(task: Any) -> Iterator[list[Any]]:
    by_document = defaultdict(list)
    for request in task.instances:
        by_document[request.doc_id].append(request)
    return iter(by_document.values())


def is_at_chance(metric: str, value: float, stderr: float | None, chance: float, documents: int) -> bool:
    """Return whether an accuracy or a perplexity is no better than ``chance``, within its 95 % interval.

    An accuracy gets at least the error of guessing, since its own is 0 if a few documents are all answered correctly.

    >>> is_at_chance("acc", 1.0, 0.0, chance=0.5, documents=3), is_at_chance("acc", 0.3, 0.005, 0.25, 10_000)
    (True, False)
    >>> is_at_chance("acc", 0.4, 0.24, chance=0.0, documents=5)
    False
    """
    error = stderr or 0.0
    if metric in PERPLEXITIES:
        return value + Z_95 * error >= chance
    if chance == 0:  # guessing never succeeds, so one correct answer beats it
        return value <= 0
    guessing_error = math.sqrt(max(0.0, chance * (1 - chance)) / documents)
    return value - Z_95 * max(error, guessing_error) <= chance
