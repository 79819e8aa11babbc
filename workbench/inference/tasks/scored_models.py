"""The models to score: runs, whose scores are stored with them, and published models."""

import logging
from collections.abc import Callable, Sequence
from copy import replace
from pathlib import Path
from typing import Any

from workbench.analysis.run_sets.finding import folder_in, runs_in
from workbench.analysis.run_sets.reading import read_record
from workbench.analysis.run_sets.records import FAILURES, MISSING
from workbench.analysis.run_sets.run_entries import read_run_header
from workbench.config import RunConfig, from_toml
from workbench.config.hf.hub import HUB
from workbench.errors import ConfigError, TapeError
from workbench.inference.loading import load_weights, require_language_model, run_tokenizer
from workbench.inference.source_settings import warn_if_out_of_reach
from workbench.inference.tasks.language_model import WorkbenchLM
from workbench.inference.tasks.suite import TaskSuite
from workbench.models.building import abstract, initial_values, named
from workbench.models.pretrained import check_pretrained
from workbench.tape.local_slots import read_link
from workbench.tape.run_folder import RunFolder
from workbench.tape.task_score_file import TaskResult, add_task_results, identify_weights, read_task_results

logger = logging.getLogger(__name__)

type SuiteProgress = Callable[[int, int, int], None]
"""Function of the number of a suite, and of the work that is done and to do in it."""


def find_models(source: Any) -> dict[str, Path | None]:
    """Return the folder of each run that the argument of `evaluate_tasks` names; None for a published model."""
    if isinstance(source, str | Path) and str(source).startswith(HUB):
        return {str(source): None}
    folders: dict[str, Path | None] = {}
    for name, run in runs_in(source).items():
        folders[name] = folder_in(run)
        if folders[name] is None:
            raise TapeError(f"{name} was not opened from a run folder, where weights and scores are stored")
    return folders


def score_published(
    name: str, suites: Sequence[TaskSuite], tokenizer: str | None, progress: SuiteProgress
) -> list[TaskResult]:
    """Return the results of the model ``hf:OWNER/NAME``."""
    config = RunConfig().set(model=name)
    encoding = run_tokenizer(config, None, tokenizer)
    check_pretrained(config, named(abstract(config.model)))
    model = WorkbenchLM(config, initial_values(config.model, config.seed), encoding)
    results = []
    for number, suite in enumerate(suites):
        results += _score_suite(model, suite, number, progress)
    return results


def score_run(
    folder: Path, suites: Sequence[TaskSuite], tokenizer: str | None, trust: Any, progress: SuiteProgress
) -> list[TaskResult]:
    """Return a run's results, and store them after each suite. Its model is loaded only for those that it lacks."""
    config = _read_config(folder)
    weights_id = identify_weights(folder)
    stored = {
        (result.task, result.setup): result for result in read_task_results(folder) if result.tokenizer == tokenizer
    }
    model = None
    results = []
    for number, suite in enumerate(suites):
        if all(key in stored for key in suite.setups.items()):
            suite_results = [stored[key] for key in suite.setups.items()]
        else:
            model = model or _load_model(folder, config, tokenizer, trust)
            suite_results = _score_suite(model, suite, number, progress)
            suite_results = [replace(result, tokenizer=tokenizer) for result in suite_results]
        results += suite_results
        if weights_id is not None and identify_weights(folder) == weights_id:
            _store(folder, weights_id, suite_results)
        else:
            logger.warning("%s has trained on meanwhile, so its scores on %s are not stored", folder, suite.name)
    return results


def _store(folder: Path, weights_id: str, results: Sequence[TaskResult]) -> None:
    """Store results as the newest. If that fails, the caller still gets what may have taken hours."""
    try:
        add_task_results(folder, weights_id, results)
    except (ConfigError, TapeError) as error:
        logger.warning("the scores are not stored: %s", error)


def _read_config(folder: Path) -> RunConfig:
    """Return the settings of a run; refuse one without a trained language model."""
    record = read_record(folder)
    if record.outcome in (*FAILURES, MISSING):
        raise TapeError(f"{folder} has no model to score: {record.failure or record.outcome}")
    header = read_run_header(folder)
    if not header.get("config") or not header.get("initial_digest"):
        raise TapeError(f"{folder} has no weights: it is an imported log or a simulated cluster, or its tape is gone")
    config = from_toml(header["config"])
    require_language_model(config, "score tasks with")
    return config


def _load_model(folder: Path, config: RunConfig, tokenizer: str | None, trust: Any) -> WorkbenchLM:
    encoding = run_tokenizer(config, folder, tokenizer)
    warn_if_out_of_reach(config.model)
    run = RunFolder(folder)
    has_weights = run.journal.exists() and (run.slots.exists() or read_link(run) is not None)
    if not has_weights:
        logger.info("%s stores no weights, so its tape is replayed", folder)
    weights = load_weights(folder, recompute=not has_weights, trust=trust)
    return WorkbenchLM(config, weights.params, encoding)


def _score_suite(model: WorkbenchLM, suite: TaskSuite, number: int, progress: SuiteProgress) -> list[TaskResult]:
    model.progress = lambda done, total: progress(number, done, total)
    return suite.score(model)
