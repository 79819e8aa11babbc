"""Warnings about a model or an inner optimiser that trains, but probably not as its user expects."""

from workbench.algorithms.statistic_tensors import describe_bypassed_parts
from workbench.config import RunConfig, flatten
from workbench.config.inner_optimizers import optimizer_name
from workbench.models.custom import custom_model
from workbench.models.refusals import model_name
from workbench.training.optim.optimizer_traits import FLAT, MODEL, TREE_KEY, OptimizerTraits
from workbench.training.optim.optimizers import INNER_OPTIMIZERS, read_traits
from workbench.training.program import TrainingProgram
from workbench.training.trainer import Program


def optimizer_warnings(program: Program, with_statistics: bool = True) -> list[str]:
    """Return the warnings about a new run's model and optimiser; a script's client checks all but its statistics."""
    config = program.config
    bypassed = None
    if with_statistics:
        bypassed = describe_bypassed_parts(flatten(config), program.fragmentation.tensors, config.model.numerics)
    if not isinstance(program, TrainingProgram):
        return [bypassed] if bypassed else []
    warnings = [program.validation_note, program.trial_note, _muon_head_warning(program), bypassed]
    if config.model.custom:
        notes = sorted(custom_model(config.model).adapter.notes)
        warnings += [f"{model_name(config.model)}: {note}" for note in notes]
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


def _muon_head_warning(program: TrainingProgram) -> str:
    config = program.config
    tensors = program.fragmentation.tensors
    if config.inner.optimizer != "muon" or not config.model.custom or any(spec.kind == "head" for spec in tensors):
        return ""
    names = [spec.name for spec in tensors if spec.kind == "matrix" and spec.layer < 0]
    if not names:
        return ""
    return (
        "no tensor of the model is recognised as its output head, so muon treats a head as any other matrix; if it "
        f'has one, declare it, as in wb.Model(…, kinds={{"{names[-1]}": "head"}})'
    )
