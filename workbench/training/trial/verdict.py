"""All checks of a trial, and their result as one refusal or one note."""

from collections.abc import Callable
from functools import partial
from typing import Any

import jax
import numpy as np
from jax.extend.core import Jaxpr, subjaxprs

from workbench.algorithms.logged.collector import LogCollector
from workbench.config.registry import line_about
from workbench.errors import ConfigError
from workbench.models.adapters import IN_COLLECTION, PARAMS
from workbench.models.dataflow import depends_on, trace
from workbench.models.freezing import summarise_names
from workbench.models.numerics import numerics_of
from workbench.models.refusals import ModelProblems, model_name, model_refusal
from workbench.training.optim.optimizers import INNER_OPTIMIZERS
from workbench.training.program import TrainingProgram
from workbench.training.tensors.coupled_statistics import find_split_groups
from workbench.training.tensors.run_tensors import count_filled_fragments, coupled_statistics_of
from workbench.training.trial.initial_values import check_same_start
from workbench.training.trial.plain_loop import compare_with_plain_loop
from workbench.training.trial.plain_optimizer import compare_with_plain_optimizer
from workbench.training.trial.split_batches import check_token_count, check_training_weights, check_validation_weights
from workbench.training.trial.subject import TrialFindings, TrialSubject, compile_if_fits, trial_key

Check = Callable[[TrialSubject, TrialFindings], None]
BERNOULLI = "_bernoulli"
"""Name of the jitted function behind `jax.random.bernoulli`."""


def make_trial(
    program: TrainingProgram, weights: list[np.ndarray], first_batch: Any, in_one_process: bool = True
) -> str | None:
    """Check a new run's custom model, and return a note on what could not be checked, if there is anything.

    Parameters
    ----------
    program, weights
        The run's program, and its initial weights by fragment. Neither is changed.
    first_batch
        The batch of the first step, as the program has returned it.
    in_one_process
        Whether the learners take turns in this process.

    Raises
    ------
    ConfigError
        The run would differ from a plain loop. The message has all differences.
    """
    subject = TrialSubject(program, weights, first_batch)
    findings = TrialFindings()
    for purpose, check in _choose_checks(subject, in_one_process).items():
        try:
            with LogCollector():  # drops what the model logs
                check(subject, findings)
        except Exception as error:  # the run's own step works, so this is no reason to refuse it
            findings.notes.append(f"{purpose} could not be checked ({line_about(error)})")

    name = model_name(program.config.model)
    problems = ModelProblems()
    for problem in findings.problems:
        problems.add(problem)
    try:
        problems.raise_if_any()
    except ConfigError as error:
        raise model_refusal(f"{name}: {error}") from None
    if findings.notes:
        return f"{name}: {'. Also, '.join(dict.fromkeys(findings.notes))}"
    return None


def _choose_checks(subject: TrialSubject, in_one_process: bool) -> dict[str, Check]:
    """Return the checks that matter for a run, by what they check."""
    config = subject.config
    numerics = numerics_of(config.model)
    checks: dict[str, Check] = {"its initial values": _check_finite}
    if numerics.keeps_returned_state:
        checks["its state"] = _check_trained_state
    if config.learners > 1:
        checks["the fragments of its state"] = _check_coupled_statistics
    checks["the seeding of its initial values"] = partial(check_same_start, in_one_process=in_one_process)
    if numerics.passes_train_flag:
        checks["its equality with a plain loop"] = compare_with_plain_loop
        checks["the use of its params"] = _check_uses_params
    if numerics.passes_model_tree and config.inner.optimizer not in INNER_OPTIMIZERS:
        checks["its optimiser"] = compare_with_plain_optimizer
    if numerics.weighs_batches:
        checks["its token count"] = check_token_count
        checks["the weight of its micro-batches"] = check_training_weights
    if numerics.weighs_batches and config.eval_every:
        checks["the weight of its validation batches"] = check_validation_weights
    if config.eval_every:
        checks["the randomness of its validation loss"] = _check_validation_key
    return checks


def _check_finite(subject: TrialSubject, findings: TrialFindings) -> None:
    """Refuse tensors that a merge would turn into NaN, since it subtracts their old values from their new ones."""
    subtracted = subject.changing
    if subject.config.inner.payload == "gradient":  # of a param only the grad is sent
        subtracted -= subject.trained
    if names := [name for name in sorted(subtracted) if not np.isfinite(subject.tensors[name]).all()]:
        findings.problems.append(
            f"{summarise_names(names)} begins with a value that is not finite, which no merge can average; begin with "
            "a finite bound near the values that it will hold, or name it in model.frozen if it never changes"
        )


def _check_trained_state(subject: TrialSubject, findings: TrialFindings) -> None:
    """Note tensors beside ``params`` that are trained. Only the user's own loop could show whether that is meant."""
    adapter = subject.model.adapter
    beside_params = {name for name, about in adapter.metadata.items() if IN_COLLECTION in about}
    is_pair = not any(name.partition(".")[0] == PARAMS for name in subject.tensors)
    if is_pair and beside_params <= subject.trained:  # such as (encoder, decoder)
        return
    if names := sorted(beside_params.intersection(subject.trained).difference(adapter.disputed)):
        findings.notes.append(
            f"{summarise_names(names)} lies beside the params, but is trained like them, since the loss returns no new "
            'value for it; return all of a collection, as in loss, {"state": new_state}, or name it in model.frozen, '
            "or move it into the params"
        )


def _check_uses_params(subject: TrialSubject, findings: TrialFindings) -> None:
    """Note a loss without grads. It equals its plain loop, in which it would learn nothing either."""

    def train(tensors: Any, batch: Any, key: jax.Array) -> Any:
        (loss, _), _ = subject.apply(tensors, batch, key, True)
        return loss

    loss = partial(subject.axes.call, train)
    (tensor_nodes, *_), loss_node = trace(loss, subject.tensors, subject.batches[0], trial_key(0))
    if subject.trained and not depends_on(loss_node, [tensor_nodes[name] for name in subject.trained]):
        findings.notes.append(
            "its loss depends on no trained param, so all grads are 0; let it use its first argument, and not a model "
            "or params from outside"
        )


def _check_coupled_statistics(subject: TrialSubject, findings: TrialFindings) -> None:
    """Note statistics that belong together, and that the user's number of fragments has split."""
    config = subject.config
    if groups := find_split_groups(subject.program.fragmentation, coupled_statistics_of(config)):
        findings.notes.append(
            f"a step combines {summarise_names(groups[0])}, which {config.fragments} fragments merge at different "
            f"times; set fragments={count_filled_fragments(config)} to keep them together"
        )


def _check_validation_key(subject: TrialSubject, findings: TrialFindings) -> None:
    """Refuse a validation loss with a random mask, and note one with other noise, which a diffusion loss means."""
    if subject.model.declared.random_validation:
        return

    def validate(tensors: Any, batch: Any, key: jax.Array) -> Any:
        (loss, _), _ = subject.apply(tensors, batch, key, False)
        return loss

    loss = partial(subject.axes.call, validate)
    batch = subject.program.heldout[0]
    (*_, key_node), loss_node = trace(loss, subject.tensors, batch, trial_key(0))
    if not depends_on(loss_node, key_node):
        return
    # The key may only pass through a loop, or be multiplied by 0.
    tensors = subject.nonzero_tensors
    compiled = compile_if_fits(loss, tensors, batch, trial_key(0))
    losses = [float(compiled(tensors, batch, trial_key(number))) for number in range(3)]
    if not max(losses) > min(losses):
        return
    advice = (
        "let the loss take train or deterministic, and pass it on to the module; if that is meant, return "
        "wb.Model(…, random_validation=True)"
    )
    if _draws_mask(jax.make_jaxpr(loss)(subject.tensors, batch, trial_key(0)).jaxpr):
        findings.problems.append(f"its validation loss has dropout or another random mask; {advice}")
    else:
        findings.notes.append(f"its validation loss depends on the random key; {advice}")


def _draws_mask(jaxpr: Jaxpr) -> bool:
    """Return whether a function calls `jax.random.bernoulli`, as the dropout layers of all libraries do."""
    is_called_here = any(equation.params.get("name") == BERNOULLI for equation in jaxpr.eqns)
    return is_called_here or any(map(_draws_mask, subjaxprs(jaxpr)))
