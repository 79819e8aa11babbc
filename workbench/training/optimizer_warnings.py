"""Warnings about a model or an inner optimiser that trains, but probably not as its user expects."""

from __future__ import annotations

from typing import Any

import jax
import numpy as np

from workbench.algorithms.logged.collector import LogCollector
from workbench.config import RunConfig
from workbench.config.inner_optimizers import has_own_learning_rate, optimizer_name
from workbench.config.registry import read_part
from workbench.models.batch_weights import LossCount, read_count
from workbench.models.building import manifest, measured_loss
from workbench.models.custom import custom_model
from workbench.models.numerics import numerics_of
from workbench.training.custom_data import count_tokens
from workbench.training.optimizer_traits import FLAT, MODEL, TREE_KEY, OptimizerTraits
from workbench.training.optimizers import INNER_OPTIMIZERS, read_traits
from workbench.training.program import TrainingProgram
from workbench.training.trainer import Program

TRIAL_BATCHES = 4
"""Batches on which the count of a loss is compared with the count of tokens."""
COUNT_TOLERANCE = 0.01


def optimizer_warnings(program: Program) -> list[str]:
    """Return the warnings about the built-in trainer's optimiser and grads; a script's client checks its own."""
    if not isinstance(program, TrainingProgram):
        return []
    config = program.config
    warnings = [_muon_head_warning(program), _batch_weights_warning(program)]
    if config.model.own:
        model_name = read_part(config.model.own).name
        warnings += [f"{model_name}: {note}" for note in sorted(custom_model(config.model).adapter.notes)]
    if config.inner.optimizer not in INNER_OPTIMIZERS:
        traits = read_traits(config.model, config.inner, program.fragmentation.tensors)
        name = optimizer_name(config.inner.optimizer)
        warnings += [f"{name} {warning}" for warning in _warnings_of(config, traits)]
    return [warning for warning in warnings if warning]


def _warnings_of(config: RunConfig, traits: OptimizerTraits) -> list[str]:
    """Return sentences about an optimiser, without their subject."""
    warnings = []
    if traits.chosen_tree:
        forms = {MODEL: "the model's own tree", FLAT: "a flat dict of dotted names"}
        (other,) = forms.keys() - {traits.chosen_tree}
        warnings.append(
            f"gets {forms[traits.chosen_tree]}, where it finds tensors by name that it misses in {forms[other]}; "
            f"{TREE_KEY}={traits.chosen_tree} confirms that"
        )
    if traits.scales_updates and not has_own_learning_rate(config.inner.optimizer):
        warnings.append(
            "ignores its argument, so inner.learning_rate and inner.lr_schedule have no effect, and tuning them "
            "changes nothing; use the argument, or remove it"
        )
    if traits.unfollowed_counts:
        warnings.append(
            f"reads {traits.unfollowed_counts[0]}, which counts a learner's own steps and begins anew after a kill; "
            "if a schedule depends on it, give that schedule ctx.step, or move it to inner.lr_schedule"
        )
    merges_move_params = config.method != "data_parallel" and config.inner.payload == "params"
    if traits.reads_params_copy and merges_move_params:
        warnings.append(
            "keeps a copy of the params in opt_state, which no merge updates, so its steps may work against the "
            "merges; choose an optimiser without such a copy, such as adamw or muon, or read ctx.fold_params"
        )
    return warnings


def _batch_weights_warning(program: TrainingProgram) -> str:
    """Return a warning if a custom loss divides by a count that some mean over batches does not know."""
    config = program.config
    if not config.model.own or not numerics_of(config.model).weighs_batches:
        return ""
    loss = measured_loss(config.model)
    params = {spec.name: jax.ShapeDtypeStruct(spec.shape, spec.dtype) for spec in manifest(config.model)}
    key = jax.eval_shape(jax.random.key, 0)
    count = read_count(loss, params, _micro_batch(program, 1), key)
    if count.is_guess:
        problem = "has terms that divide by different counts, so the weight of a batch in a mean is a guess"
    elif config.inner.payload == "gradient" and not count.is_declared and not _counts_agree(program, count):
        problem = "divides by another count than the run's tokens, by which the learners' gradients are weighted"
    else:
        return ""
    name = read_part(config.model.own).name
    return f'the loss of {name} {problem}; return the count of its main term, as in loss, {{"tokens": count}}'


def _counts_agree(program: TrainingProgram, count: LossCount) -> bool:
    """Return whether the count of a loss is proportional to the tokens of some batches."""
    batches = [_micro_batch(program, n) for n in range(1, TRIAL_BATCHES + 1)]
    weights = np.array([float(count.weight_of(batch, jax.random.key(0))) for batch in batches])
    tokens = np.array([count_tokens(batch) for batch in batches])
    return np.allclose(weights * tokens.sum(), tokens * weights.sum(), rtol=COUNT_TOLERANCE)


def _micro_batch(program: TrainingProgram, n: int) -> Any:
    with LogCollector():
        return program.batch(0, n, accumulation=1).data


def _muon_head_warning(program: TrainingProgram) -> str:
    config = program.config
    tensors = program.fragmentation.tensors
    if config.inner.optimizer != "muon" or not config.model.own or any(spec.kind == "head" for spec in tensors):
        return ""
    names = [spec.name for spec in tensors if spec.kind == "matrix" and spec.layer < 0]
    if not names:
        return ""
    return (
        "no tensor of the model is recognised as its output head, so muon treats a head as any other matrix; if it "
        f'has one, declare it, as in wb.Model(…, kinds={{"{names[-1]}": "head"}})'
    )
