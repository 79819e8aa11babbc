"""The variables of a Linen module: which of them last from step to step, and their initial values."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
from flax import core, linen, traverse_util

from workbench.models.adapters import PARAMS, LossFn

DROPOUT = "dropout"
INTERMEDIATES = "intermediates"
PERTURBATIONS = "perturbations"
"""Collection of `flax.linen.Module.perturb`, which does nothing without it."""
_PLACEHOLDER = "workbench_placeholder"

Path = tuple[str, ...]


class LinenInitializer:
    """Function from a key to the variables that last from step to step, by path. What is sown does not.

    Parameters
    ----------
    module, loss
        The loss is called on the bound module, and so makes its variables.
    example
        A batch, from which the shapes follow.

    Attributes
    ----------
    immutable
        Collections that are left out, as a plain loop leaves them out.
    streams
        Names of the random streams for which the module asks in training, beside ``params`` and ``dropout``.
    """

    def __init__(self, module: linen.Module, loss: LossFn, example: Any) -> None:
        self._module = module
        self._loss = loss
        self._example = example
        self.immutable = [PERTURBATIONS]
        self.streams: list[str] = []
        try:
            self._survey()
        except Exception as error:  # what one branch of a cond sows for debugging cannot be collected
            self.immutable.append(INTERMEDIATES)
            try:
                self._survey()
            except Exception:
                raise error from error.__cause__

    def __call__(self, key: jax.Array) -> dict[Path, Any]:
        variables = self._all_variables(key, train=False)
        if self._needs_training_mode:
            variables |= self._all_variables(key, train=True)
        return {path: variable for path, variable in variables.items() if path in self._lasting_paths}

    def _survey(self) -> None:
        in_evaluation, _ = self._watch_init(train=False)
        in_training, streams = self._watch_init(train=True)
        self._lasting_paths = in_evaluation | in_training
        self._needs_training_mode = bool(in_training - in_evaluation)  # as for an auxiliary head
        self.streams = sorted(streams - {PARAMS, DROPOUT})

    def _watch_init(self, train: bool) -> tuple[set[Path], set[str]]:
        """Return the paths of the variables that are not sown, and the streams that were asked for."""
        paths: set[Path] = set()
        # Under a new axis JAX finds no earlier trace of a module under nn.jit, whose calls could not be watched.
        trace = jax.make_jaxpr(lambda key: paths.update(self._all_variables(key, train)), axis_env=[(object(), 1)])
        with _watching_calls() as calls:
            trace(jax.eval_shape(jax.random.key, 0))
        lasting = {path for path in paths if (path[0], path[-1]) not in calls.sown and path[0] != INTERMEDIATES}
        return lasting - {(PARAMS, _PLACEHOLDER)}, calls.streams

    def _all_variables(self, key: jax.Array, train: bool) -> dict[Path, Any]:
        example = jax.tree.map(jnp.asarray, self._example)
        method = partial(_init_by_loss, self._loss)
        mutable = core.DenyList(tuple(self.immutable))
        # Not module.init, which some models override with other arguments.
        variables = linen.Module.init(self._module, key, example, key, train, method=method, mutable=mutable)
        return traverse_util.flatten_dict(core.unfreeze(variables))


class _Calls(NamedTuple):
    """Collection and name of all that modules have sown, and the random streams for which they have asked."""

    sown: set[tuple[str, str]]
    streams: set[str]


@contextmanager
def _watching_calls() -> Iterator[_Calls]:
    """Collect the `_Calls` of modules in this context. Only their bound copies are touched."""
    calls = _Calls(sown=set(), streams=set())

    def sow(module: linen.Module, col: str, name: str, *args: Any, **kwargs: Any) -> Any:
        calls.sown.add((col, name))
        return type(module).sow(module, col, name, *args, **kwargs)

    def ask_stream(method: Callable[..., Any], module: linen.Module, name: str = PARAMS) -> Any:
        calls.streams.add(name)
        return method(module, name)

    def watch(method: Callable[..., Any], args: Any, kwargs: Any, context: Any) -> Any:
        module = context.module
        if module.scope is not None:
            vars(module)["sow"] = partial(sow, module)
            vars(module)["make_rng"] = partial(ask_stream, type(module).make_rng, module)
            vars(module)["has_rng"] = partial(ask_stream, type(module).has_rng, module)
        return method(*args, **kwargs)

    with linen.intercept_methods(watch):
        yield calls


def _init_by_loss(loss: LossFn, bound: linen.Module, *args: Any) -> Any:
    """Call a loss to make the variables, also one that passes ``model.variables`` to ``model.apply``."""

    def apply(
        variables: Any, *args: Any, rngs: Any = None, method: Any = None, mutable: Any = False, **kwargs: Any
    ) -> Any:
        function = method or "__call__"
        if isinstance(function, str):
            function = getattr(type(bound), function)
        kwargs.pop("capture_intermediates", None)
        output = getattr(function, "__func__", function)(bound, *args, **kwargs)
        if mutable is False:
            return output
        return output, {name: values for name, values in bound.variables.items() if core.scope.in_filter(mutable, name)}

    bound.put_variable(PARAMS, _PLACEHOLDER, 0)  # so that the collection exists before the first param does
    vars(bound)["apply"] = apply
    return loss(bound, *args)
