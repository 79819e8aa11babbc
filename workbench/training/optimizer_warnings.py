"""Warnings about an inner optimiser that trains, but probably not as its user expects."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import jax

from workbench.config.registry import read_part
from workbench.training.optimizers import INNER_OPTIMIZERS
from workbench.training.program import TrainingProgram
from workbench.training.step import train_step
from workbench.training.trainer import Program

_KEEPING_VALUES = frozenset({"copy", "convert_element_type", "stop_gradient", "reshape", "concatenate", "device_put"})
"""Primitives whose result holds the values of their operands."""


def optimizer_warnings(program: Program) -> list[str]:
    """Return the warnings about the built-in trainer's optimiser; a script's client checks its own."""
    if not isinstance(program, TrainingProgram):
        return []
    return [warning for warning in (_params_copy_warning(program), _muon_head_warning(program)) if warning]


def _params_copy_warning(program: TrainingProgram) -> str:
    config = program.config
    if config.inner.optimizer in INNER_OPTIMIZERS or config.method == "data_parallel":  # its merges change nothing
        return ""
    # The devices of a mesh may be on another machine.
    step = train_step(config.model, replace(config.inner, mesh=""), program.fragmentation.tensors)
    jaxpr = jax.make_jaxpr(step.init)(step.shapes[0]).jaxpr
    if not any(_copied_outputs(jaxpr, [True] * len(jaxpr.invars))):
        return ""
    return (
        f"{read_part(config.inner.optimizer).name} keeps a copy of the params in opt_state, which no merge updates, so "
        "its steps may work against the merges; choose an optimiser without such a copy, such as adamw or muon, "
        'unless it renews the copy itself (docs/extend/extending.md, "An inner optimiser")'
    )


def _copied_outputs(jaxpr: Any, is_param: list[bool]) -> list[bool]:
    """Return for each output whether it holds the values of a marked input; ``0 * params`` does not."""
    copies = {id(variable) for variable, marked in zip(jaxpr.invars, is_param, strict=True) if marked}
    for equation in jaxpr.eqns:
        operands = [id(variable) in copies for variable in equation.invars]
        if equation.primitive.name in ("jit", "pjit"):
            results = _copied_outputs(equation.params["jaxpr"].jaxpr, operands)
            copies.update(id(variable) for variable, marked in zip(equation.outvars, results, strict=True) if marked)
        elif equation.primitive.name in _KEEPING_VALUES and any(operands):
            copies.update(map(id, equation.outvars))
    return [id(variable) in copies for variable in jaxpr.outvars]


def _muon_head_warning(program: TrainingProgram) -> str:
    config, tensors = program.config, program.fragmentation.tensors
    if config.inner.optimizer != "muon" or not config.model.own or any(spec.kind == "head" for spec in tensors):
        return ""
    names = [spec.name for spec in tensors if spec.kind == "matrix" and spec.layer < 0]
    if not names:
        return ""
    return (
        "no tensor of the model is recognised as its output head, so muon treats a head as any other matrix; if it "
        f'has one, declare it, as in wb.Model(…, kinds={{"{names[-1]}": "head"}})'
    )
