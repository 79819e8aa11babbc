"""The mesh axes that a custom model names in its sharding constraints.

A model written for its author's mesh cannot be traced without those axes. Here each has the size that ``inner.mesh``
gives it, and otherwise size 1, so a constraint changes where arrays lie and never what is computed.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, NamedTuple

import jax
import numpy as np
from jax.sharding import AbstractMesh, AxisType, Mesh, PartitionSpec

from workbench.host.cores import DATA
from workbench.host.jax_internals import use_abstract_mesh_as_concrete
from workbench.models.refusals import model_refusal
from workbench.utils.call_scope import call_setup

_SPEC = re.compile(r"\b(?:P|PartitionSpec)\((?:[^()]|\([^()]*\))*\)")
_SET_MESH_IN_TRACE = "set_mesh` can only be used outside"


class _Axes(NamedTuple):
    """The mesh that a model needs.

    Attributes
    ----------
    names
        Its axes. Without any, the model needs no mesh.
    is_explicit
        ``out_sharding=`` needs explicit axes, and ``with_sharding_constraint`` automatic ones.
    is_concrete
        ``jax.device_put(x, spec)``, and what is computed outside a trace, need a mesh that `jax.set_mesh` has set.
    batch_axis
        The explicit axis on which it expects its batch to be sharded, as the carry of a scan may.
    """

    names: frozenset[str] = frozenset()
    is_explicit: bool = False
    is_concrete: bool = False
    batch_axis: str | None = None


class LogicalAxes:
    """The axes of one model. JAX cannot list them, so they are learnt from the specs that it rejects."""

    def __init__(self) -> None:
        self._axes = _Axes()

    @property
    def has_names(self) -> bool:
        return bool(self._axes.names)

    def call(self, function: Callable[..., Any], *args: Any, sizes: Mapping[str, int] | None = None) -> Any:
        """Call a function of the model in the mesh that it needs.

        Parameters
        ----------
        function, args
            The arguments are trees of arrays in a trace. If there are three or more, the last two are a batch and a
            key. A function without any may compute, as loading a model does.
        sizes
            Those of the learner's mesh, by axis.
        """
        axes = self._axes
        errors: list[Exception] = []
        while True:
            try:
                result = _call_in_mesh(function, args, axes, sizes or {})
            except Exception as error:
                errors.append(error)
                next_axes = _axes_to_try(axes, error)
                if next_axes == axes:
                    raise _error_to_report(errors) from errors[0].__cause__
                axes = next_axes
            else:
                self._axes = axes
                return result


def _call_in_mesh(function: Callable[..., Any], args: tuple[Any, ...], axes: _Axes, sizes: Mapping[str, int]) -> Any:
    if not axes.names:
        return function(*args)
    all_sizes = dict(sizes) | {name: 1 for name in sorted(axes.names) if name not in sizes}
    if not args:
        with _loading_mesh(axes):
            return function()

    def call_with_placements(*args: Any) -> Any:
        if not axes.is_concrete:
            return function(*args)
        with use_abstract_mesh_as_concrete():
            return function(*args)

    mesh = AbstractMesh(tuple(all_sizes.values()), tuple(all_sizes), (AxisType.Auto,) * len(all_sizes))
    with jax.sharding.use_abstract_mesh(mesh):
        if not axes.is_explicit:
            return call_with_placements(*args)
        # The arguments still carry the learner's mesh, which may lack some of the axes.
        args = jax.lax.with_sharding_constraint(args, PartitionSpec())
        specs = _argument_specs(args, axes.batch_axis)
        return jax.sharding.explicit_axes(call_with_placements, in_sharding=specs)(*args)


def _argument_specs(args: tuple[Any, ...], batch_axis: str | None) -> Any:
    """Return specs that replicate all arguments, but shard the examples of the batch if there is an axis for them."""
    if batch_axis is None or len(args) < 3:
        return PartitionSpec()
    *others, batch, _key = args
    batch_specs = jax.tree.map(lambda leaf: PartitionSpec(*[batch_axis][: np.ndim(leaf)]), batch)
    return (*[PartitionSpec()] * len(others), batch_specs, PartitionSpec())


@contextmanager
def _loading_mesh(axes: _Axes) -> Iterator[None]:
    """Set a mesh of one device."""
    names = tuple(sorted(axes.names))
    axis_type = AxisType.Explicit if axes.is_explicit else AxisType.Auto
    axis_types = (axis_type,) * len(names)
    shape = (1,) * len(names)
    if not axes.is_concrete:
        with jax.sharding.use_abstract_mesh(AbstractMesh(shape, names, axis_types)):
            yield
        return
    with jax.core.eval_context(), jax.default_device(call_setup().host_device):  # the caller may be in a trace
        device = jax.device_put(0).device
        with jax.set_mesh(Mesh(np.full(shape, device), names, axis_types)):
            yield


def _axes_to_try(axes: _Axes, error: Exception) -> _Axes:
    """Return the axes with which a call that has failed may succeed; the same ones if there are no others."""
    if not axes.names:  # without any mesh, JAX does not say which spec it has met
        return _Axes(frozenset({DATA}))
    names = _axis_names_in(error)
    if names - axes.names:
        return axes._replace(names=axes.names | names)
    if names and not axes.is_explicit:
        return axes._replace(is_explicit=True)
    if not axes.is_concrete:
        return axes._replace(is_concrete=True)
    untried = sorted(name for name in axes.names if axes.batch_axis is None or name > axes.batch_axis)
    if axes.is_explicit and untried:
        return axes._replace(batch_axis=untried[0])
    return axes


def _axis_names_in(error: Exception) -> frozenset[str]:
    return frozenset(name for spec in _SPEC.findall(str(error)) for name in re.findall(r"'([^']+)'", spec))


def _error_to_report(errors: list[Exception]) -> Exception:
    """Return the error that tells a user most, of those of all attempts."""
    first = errors[0]
    last = errors[-1]
    if _SET_MESH_IN_TRACE in str(last):
        line = "it calls jax.set_mesh, but a learner's mesh is inner.mesh; remove that call, and keep the model's specs"
        return model_refusal(line)
    lacked_only_a_mesh = "mesh" in str(first)
    return last if lacked_only_a_mesh else first
