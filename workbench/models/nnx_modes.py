"""Training and evaluation mode of an NNX module, in which a layer may be fixed to evaluation by its author."""

from collections.abc import Callable
from typing import Any, NamedTuple

from flax import nnx

from workbench.models.freezing import summarise_names
from workbench.models.nnx_state import name_of, paths_of

MODE_FLAGS = ("deterministic", "use_running_average")
"""The attributes that `flax.nnx.Module.eval` sets, and that `flax.nnx.Module.train` clears."""

type _Flag = tuple[tuple[Any, ...], str]
"""The path of a layer, and one of `MODE_FLAGS`."""


class FixedModes(NamedTuple):
    """The flags of a module that stay set in training, and `workbench.models.adapters.ModelAdapter.notes` on them."""

    flags: tuple[_Flag, ...] = ()
    notes: tuple[str, ...] = ()


def find_fixed_modes(module: nnx.Module, is_ready_made: Callable[[], bool]) -> FixedModes:
    """Return the layers that are in evaluation mode on purpose.

    Nothing in a module tells a fixed layer from one that ``model.eval()`` has left so. A module from a notebook whose
    every layer is in that mode has most likely just been evaluated, and is trained. Either way the user gets a note.

    Parameters
    ----------
    module
        The module as the user's function returns it.
    is_ready_made
        Tells whether the module existed before that function was called. It is asked only if that matters.
    """
    values = _read_flags(module)
    flags = tuple(flag for flag, value in values.items() if value is True)
    if not flags:
        return FixedModes()
    layers = summarise_names(dict.fromkeys(name_of(path) or "the module itself" for path, _ in flags))
    if len(flags) == len(values) and is_ready_made():
        note = (
            f"the module was made outside the function, and all its layers with a mode ({layers}) are in evaluation "
            "mode; the run takes that for a leftover of model.eval() and trains them; to keep their mode, return "
            "nnx.clone(module)"
        )
        return FixedModes(notes=(note,))
    note = (
        f"the run keeps {layers} in evaluation mode, as the module has it; if your own loop calls model.train(), call "
        "that before you return the module"
    )
    return FixedModes(flags=flags, notes=(note,))


def set_mode(module: nnx.Module, train: bool, fixed_modes: FixedModes) -> None:
    """Put a module into training mode, apart from the ``fixed_modes``, or wholly into evaluation mode."""
    if not train:
        module.eval()
        return
    module.train()  # a flag may be None, and a module may have a method of its own
    layers = paths_of(module, nnx.Module)
    for path, flag in fixed_modes.flags:
        setattr(layers[path], flag, True)


def _read_flags(module: nnx.Module) -> dict[_Flag, Any]:
    return {
        (path, flag): getattr(layer, flag)
        for path, layer in paths_of(module, nnx.Module).items()
        for flag in MODE_FLAGS
        if hasattr(layer, flag)
    }
