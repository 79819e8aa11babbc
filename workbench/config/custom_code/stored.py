"""Functions that stored texts call as ``stored_`` to rebuild their values. Every later release must keep them."""

from types import CodeType, FunctionType, SimpleNamespace
from typing import Any

from workbench.config.custom_code.array_files import load_array
from workbench.config.custom_code.packing import unpack

__all__ = ["Restored", "arrow_table", "generic_source", "jax_array", "jax_key", "load_array", "torch_tensor", "unpack"]


def jax_array(values: Any, is_weak: bool) -> Any:
    """Return a numpy array on the default device, also while a function is traced."""
    import jax
    import jax.numpy as jnp

    with jax.ensure_compile_time_eval():
        array = jnp.asarray(values)
        if array.dtype != values.dtype:
            raise TypeError(f"an array of JAX is {values.dtype}, which needs JAX_ENABLE_X64=1")
        if is_weak:  # only Python's numbers make a weak type, and an update keeps it
            array = jnp.full(values.shape, values.dtype.type(0).item()).at[...].set(array)
        return array


def jax_key(key_data: Any, implementation: str) -> Any:
    import jax

    with jax.ensure_compile_time_eval():
        return jax.random.wrap_key_data(key_data, impl=implementation)


def torch_tensor(content: Any, dtype: str, shape: tuple[int, ...]) -> Any:
    """Return a tensor on the CPU for its bytes, uint8 (n,)."""
    import torch  # no dependency: only the text of a part that held a tensor calls this

    if not content.size:
        return torch.empty(shape, dtype=getattr(torch, dtype))
    return torch.from_numpy(content).view(getattr(torch, dtype)).reshape(shape)


def arrow_table(stream: Any) -> Any:
    """Return a table that reads Arrow's streaming format, uint8 (n,), in place."""
    import pyarrow  # type: ignore[import-untyped]

    return pyarrow.ipc.open_stream(pyarrow.py_buffer(stream)).read_all()


def generic_source(source: FunctionType) -> SimpleNamespace:
    """Return a stand-in for a function around ``def f[T]``, whose code Python nests in a further scope for T."""
    scopes = [constant for constant in source.__code__.co_consts if isinstance(constant, CodeType)]
    return SimpleNamespace(__code__=scopes[-1])


class Restored:
    """An object that takes its state as `pickle` would give it, by an assignment to ``state``."""

    def __init__(self, target: Any) -> None:
        self._target = target

    def _restore(self, state: Any) -> None:
        if hasattr(type(self._target), "__setstate__"):
            self._target.__setstate__(state)
            return
        if not isinstance(state, tuple):
            state = state, {}
        attributes, slots = state
        if attributes:
            vars(self._target).update(attributes)
        for name, value in slots.items():
            object.__setattr__(self._target, name, value)

    state = property(fset=_restore)
