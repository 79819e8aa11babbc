"""A task or a group with its data loaded, and lm-eval's evaluation of a model on it."""

import inspect
import json
import math
import random
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any

import lm_eval
import numpy as np
import xxhash
from jinja2.exceptions import SecurityError
from lm_eval.defaults import DEFAULT_OTHER_SEED, DEFAULT_RANDOM_SEED
from lm_eval.evaluator import evaluate

from workbench.errors import ConfigError
from workbench.inference.tasks.chance import Chance, Chances, is_at_chance
from workbench.inference.tasks.examples import leave_out_scored_documents
from workbench.inference.tasks.finding import FoundTask
from workbench.inference.tasks.guessers import MetricKey
from workbench.inference.tasks.isolation import GlobalRandomState, contain_lm_eval
from workbench.inference.tasks.language_model import WorkbenchLM, read_decoding
from workbench.tape.task_score_file import REVISION, MetricScore, PromptCut, TaskResult, TaskSetup

BOOTSTRAP_DRAWS = 1000
"""Resamples for a standard error without a formula. They give it within 2 %; lm-eval's 100,000 would take minutes."""
SCORING_KEYS = ("output_type", "metric_list", "filter_list", "process_results", "repeats")
"""Settings of a task that decide its score, but not its requests."""
NO_FILTER = "none"
_FIELD_NAME = re.compile(r"[^\W\d][\w.-]*(?<![.-])")
_ADDRESS = re.compile(r" at 0x[0-9a-f]+")


class TaskSuite:
    """The tasks behind one name, ready to score any number of models. Loading them downloads their datasets.

    Parameters
    ----------
    source : FoundTask
    limit : int or None
        Most documents of each task.
    num_fewshot : int or None
        Examples in each prompt, except where a task fixes 0; None for each task's own number.
    trust : bool
        Whether the tasks may run code of their own.

    Attributes
    ----------
    setups : dict of TaskSetup
        Of each task, and of each group that has scores of its own, by name.
    """

    def __init__(self, source: FoundTask, limit: int | None, num_fewshot: int | None, trust: bool) -> None:
        self.name = source.name
        self._limit = limit
        self._trust = trust
        self._is_sandboxed = source.is_local and not trust
        self.setups: dict[str, TaskSetup] = {}
        with self._running("cannot be loaded", code="task_not_loaded"):
            # The seeds are those of lm-eval's command, so that prompts are the same.
            random.seed(DEFAULT_RANDOM_SEED)
            np.random.seed(DEFAULT_OTHER_SEED)
            self._loaded = source.manager.load([source.name])
            self._random_state = GlobalRandomState.read()
            for task in self._tasks.values():
                _refuse_unsupported(task)
                _set_num_fewshot(task, num_fewshot)
                leave_out_scored_documents(task)

            self._rewind()
            for name, task in self._tasks.items():
                task.build_all_requests(limit=limit)
                _refuse_missing_fields(task, is_local=source.is_local)
                if source.is_local:  # a published task must keep its published score, flaws included
                    _refuse_labels_outside_choices(task)
                self.setups[name] = _describe_task(task)
        self._chances = Chances(self._tasks)
        for name, group in self._loaded["groups"].items():
            if group.has_aggregation:
                members = [self.setups[task.task_name] for task in group.get_all_tasks()]
                self.setups[name] = _describe_group(group, members)
        if not self.setups:
            raise ConfigError(f"the group {self.name} has no tasks", code="bad_task", key=self.name)

    @property
    def _tasks(self) -> dict[str, Any]:
        return self._loaded["tasks"]

    def score(self, model: WorkbenchLM) -> list[TaskResult]:
        """Return a model's result for each of `setups`."""
        with self._running("failed", code="task_failed"):
            self._rewind()
            outcome = evaluate(
                lm=model,
                task_dict=self._loaded,
                limit=self._limit,
                bootstrap_iters=BOOTSTRAP_DRAWS,
                log_samples=False,
                confirm_run_unsafe_code=self._trust,
            )
            chances = self._chances.measure(model, self._loaded["groups"], outcome["results"])

        results = []
        for name, setup in self.setups.items():
            directions = outcome["higher_is_better"].get(name) or {}
            scores = list(_read_scores(outcome["results"][name], directions, chances[name], setup.documents))
            tasks = [self._tasks[name]] if name in self._tasks else self._loaded["groups"][name].get_all_tasks()
            cut = _measure_cut(tasks, model, setup.documents)
            results.append(
                TaskResult(
                    task=name, setup=setup, scores=scores, cut=cut, lm_eval=lm_eval.__version__, revision=REVISION
                )
            )
        return results

    def _rewind(self) -> None:
        """Put all generators where they were after loading, so that each model gets the same prompts."""
        self._random_state.restore()
        for task in self._tasks.values():
            task.set_fewshot_seed(seed=DEFAULT_OTHER_SEED)

    @contextmanager
    def _running(self, failure: str, code: str) -> Iterator[None]:
        """Contain lm-eval, and name the task in any error. Tasks and their libraries raise errors of every class."""
        try:
            with contain_lm_eval(self._is_sandboxed):
                yield
        except ConfigError:
            raise
        except SecurityError as error:
            line = f"a template of the task {self.name} runs code ({error}); if you trust it, add --trust (trust=True)"
            raise ConfigError(line, code="untrusted", key=self.name) from error
        except Exception as error:
            reason = " ".join(f"{type(error).__name__}: {error}".split())
            if isinstance(error, StopIteration):  # from the library datasets, which takes the first table of a file
                reason += " is its data file empty?"
            if isinstance(error, OverflowError):  # lm-eval takes the exponential of a whole target's loss
                reason += "; the perplexity of long targets can exceed 1e308, so leave it out of the metric_list"
            raise ConfigError(f"the task {self.name} {failure}: {reason:.500}", code=code, key=self.name) from error


def _measure_cut(tasks: Sequence[Any], model: WorkbenchLM, documents: int) -> PromptCut | None:
    """Return which prompts of some tasks, with so many ``documents``, a model has cut; None if it saw all whole."""
    losses = [
        (number, request.doc_id, request.idx, characters)
        for number, task in enumerate(tasks)
        for request in task.instances
        if (characters := model.count_lost_characters(request)) is not None
    ]
    if not losses:
        return None
    cut_documents = {(number, document) for number, document, *_ in losses}
    return PromptCut(share=len(cut_documents) / documents, digest=xxhash.xxh3_64_hexdigest(_encode(losses)))


def _refuse_unsupported(task: Any) -> None:
    if getattr(task, "MULTIMODAL", False):
        line = f"the task {task.task_name} has images or sound, and the models read only text"
        raise ConfigError(line, code="bad_task", key=task.task_name)
    if task.get_config("output_type") == "generate_until":
        read_decoding(task.get_config("generation_kwargs") or {}, task.task_name)


def _refuse_missing_fields(task: Any, is_local: bool) -> None:
    """Refuse a prompt or a target that is one word and no field, since lm-eval would use that word itself."""
    settings = []
    if is_local:
        settings = ["doc_to_text", "doc_to_target"]
    elif task.OUTPUT_TYPE == "loglikelihood_rolling":
        settings = ["doc_to_target"]

    document = task.instances[0].doc
    for setting in settings:
        field = task.get_config(setting)
        if isinstance(field, str) and _FIELD_NAME.fullmatch(field) and field not in document:
            line = (
                f"the task {task.task_name} has {setting}: {field}, but its documents have no such field; "
                f"allowed: {', '.join(document)}; for the word itself, write \"{{{{'{field}'}}}}\""
            )
            raise ConfigError(line, code="bad_task", key=task.task_name)


def _refuse_labels_outside_choices(task: Any) -> None:
    """Refuse a label that names no choice, since lm-eval would count every answer to its question as wrong."""
    if task.OUTPUT_TYPE != "multiple_choice":
        return
    documents = {request.doc_id: request.doc for request in task.instances}
    for number, document in documents.items():
        choices = task.doc_to_choice(document)
        target = task.doc_to_text(document) if task.multiple_input else task.doc_to_target(document)
        for label in target if isinstance(target, list) else [target]:
            if label not in choices and label not in range(len(choices)):
                line = (
                    f"document {number} of the task {task.task_name} has the label {label!r:.100}; "
                    f"expected the text of a choice, or 0 to {len(choices) - 1}"
                )
                raise ConfigError(line, code="bad_task", key=task.task_name)


def _set_num_fewshot(task: Any, num_fewshot: int | None) -> None:
    """Apply the rule of lm-eval's command: a task that sets 0 keeps it."""
    own = task.get_config("num_fewshot")
    if num_fewshot is None or own == 0:
        num_fewshot = own or 0
    task.set_config(key="num_fewshot", value=num_fewshot)


def _describe_task(task: Any) -> TaskSetup:
    """Return the setup of a task whose requests are built."""
    settings = task.dump_config()
    digest = xxhash.xxh3_64(_encode([settings.get(key) for key in SCORING_KEYS]))
    documents = {request.doc_id: request.doc for request in task.instances}
    for document in documents.values():
        digest.update(_encode([document, task.doc_to_target(document)]))
    for request in task.instances:
        digest.update(_encode(request.args))
    version = "none" if task.VERSION == "Yaml" else str(task.VERSION)  # lm-eval's word for a file without one
    num_fewshot = task.get_config("num_fewshot")
    return TaskSetup(version=version, num_fewshot=num_fewshot, documents=len(documents), digest=digest.hexdigest())


def _describe_group(group: Any, members: list[TaskSetup]) -> TaskSetup:
    shots = {member.num_fewshot for member in members}
    return TaskSetup(
        version="none" if group.version == "N/A" else str(group.version),
        num_fewshot=shots.pop() if len(shots) == 1 else None,
        documents=sum(member.documents for member in members),
        digest=xxhash.xxh3_64_hexdigest(_encode([group.aggregate_metric_list, members])),
    )


def _encode(value: Any) -> bytes:
    """Return bytes that are the same in every process."""
    return _ADDRESS.sub("", json.dumps(value, default=_describe_object)).encode()


def _describe_object(value: Any) -> str:
    """Return the source of a function, so that an edit makes another setup; of anything else its ``repr``."""
    if inspect.isfunction(value):
        with suppress(OSError):
            return inspect.getsource(value)
    return repr(value)


def _read_scores(
    metrics: Mapping[str, Any],
    directions: Mapping[str, bool | None],
    chances: Mapping[MetricKey, Chance | None],
    documents: int,
) -> Iterator[MetricScore]:
    """Yield the numbers among a task's results, whose keys are such as ``acc,none`` and ``acc_stderr,none``."""
    for key, raw_value in metrics.items():
        metric, comma, filter_name = key.partition(",")
        value = _as_number(raw_value)
        if not comma or metric.endswith("_stderr") or value is None:
            continue
        stderr = _as_number(metrics.get(f"{metric}_stderr,{filter_name}"))
        better = {True: "higher", False: "lower", None: None}[directions.get(metric)]
        chance = chances.get(key)
        yield MetricScore(
            metric=metric if filter_name == NO_FILTER else f"{metric}.{filter_name}",
            value=value,
            stderr=stderr,
            better=better,
            chance=None if chance is None else chance.value,
            guess=None if chance is None else chance.guess,
            at_chance=chance is not None and is_at_chance(metric, value, stderr, chance.value, documents),
        )


def _as_number(value: Any) -> float | None:
    """Return a finite number; None for anything else, such as lm-eval's ``N/A``."""
    if isinstance(value, int | float | np.number) and math.isfinite(value):
        return float(value)
    return None
