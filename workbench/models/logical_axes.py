"""The mesh axes that a custom model names in its sharding constraints.

A model written for its author's mesh cannot be traced without those axes. Here each has the size that ``inner.mesh``
gives it, and otherwise size 1, so a constraint changes where arrays lie and never what is computed.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import jax
from jax.sharding import AbstractMesh, AxisType, PartitionSpec

from workbench.errors import ConfigError
from workbench.host.cores import DATA

_SPEC = re.compile(r"\b(?:P|PartitionSpec)\((?:[^()]|\([^()]*\))*\)")


class _Axes(NamedTuple):
    names: frozenset[str] = frozenset()
    is_explicit: bool = False  # ``out_sharding=`` needs explicit axes, and ``with_sharding_constraint`` automatic ones


class LogicalAxes:
    """The axes of one model. JAX cannot list them, so they are learnt from the specs that it rejects."""

    def __init__(self) -> None:
        self._axes = _Axes()

    @property
    def has_names(self) -> bool:
        return bool(self._axes.names)

    def call(self, function: Callable[..., Any], *args: Any, sizes: Mapping[str, int] | None = None) -> Any:
        """Call a function of the model on trees of arrays; ``sizes`` are those of the learner's mesh, by axis."""
        axes = self._axes
        first_error = None
        while True:
            try:
                result = _call_in_mesh(function, args, axes, dict(sizes or {}))
            except Exception as error:
                first_error = first_error or error
                if (next_axes := _axes_to_try(axes, error)) == axes:
                    raise _error_to_report(first_error, error) from first_error.__cause__
                axes = next_axes
            else:
                self._axes = axes
                return result


def _call_in_mesh(function: Callable[..., Any], args: tuple[Any, ...], axes: _Axes, sizes: dict[str, int]) -> Any:
    if not axes.names:
        return function(*args)
    sizes |= {name: 1 for name in sorted(axes.names) if name not in sizes}
    axis_type = AxisType.Explicit if axes.is_explicit and not args else AxisType.Auto
    mesh = AbstractMesh(tuple(sizes.values()), tuple(sizes), (axis_type,) * len(sizes))
    with jax.sharding.use_abstract_mesh(mesh):
        if not axes.is_explicit or not args:
            return function(*args)
        # The arguments still carry the learner's mesh, which may lack some of the axes.
        args = jax.lax.with_sharding_constraint(args, PartitionSpec())
        return jax.sharding.explicit_axes(function, in_sharding=PartitionSpec())(*args)


def _axes_to_try(axes: _Axes, error: Exception) -> _Axes:
    """Return the axes with which a call that has failed may succeed; the same ones if there are no others."""
    if not axes.names:  # without any mesh, JAX does not say which spec it has met
        return _Axes(frozenset({DATA}))
    names = _axis_names_in(error)
    if names - axes.names:
        return axes._replace(names=axes.names | names)
    return axes._replace(is_explicit=True) if names else axes


def _axis_names_in(error: Exception) -> frozenset[str]:
    return frozenset(name for spec in _SPEC.findall(str(error)) for name in re.findall(r"'([^']+)'", spec))


def _error_to_report(first: Exception, last: Exception) -> Exception:
    if "set_mesh" in str(last):
        line = "it calls jax.set_mesh, but a learner's mesh is inner.mesh; remove that call, and keep the model's specs"
        return ConfigError(line, code="conflict", key="model")
    lacked_only_a_mesh = "mesh" in str(first)
    return last if lacked_only_a_mesh else first
