"""A module that is given as ``model``, where the function that returns it is expected."""

from __future__ import annotations

from typing import Any

from workbench.config.custom_code.inspection import innermost
from workbench.errors import ConfigError


def is_model_declaration(value: Any) -> bool:
    """Return whether a value is a `workbench.Model`, whose class would load JAX."""
    return {"module", "loss", "kinds"} <= getattr(type(value), "__dataclass_fields__", {}).keys()


def refuse_bare_model(value: Any) -> None:
    """Refuse a Flax module or a class, alone or with its loss, and a `workbench.Model`; show the function for it."""
    module = innermost(value[0] if isinstance(value, tuple | list) and value else value)
    is_class = isinstance(module, type)
    kind = module if is_class else type(module)
    packages = {".".join(base.__module__.split(".")[:2]) for base in kind.__mro__}
    if is_model_declaration(value):
        given = "a wb.Model"
        returned = "wb.Model(…)"
    elif is_class or packages & {"flax.nnx", "flax.linen"}:
        given = f"the {'class' if is_class else 'module'} {kind.__name__}"
        made = f"{kind.__name__}(…)" if is_class else "module"
        returned = f"wb.Model({made}, loss, example=batch)" if "flax.linen" in packages else f"{made}, loss"
    else:
        return
    raise ConfigError(
        f"model has {given}, but takes a function that returns the model; pass model=make, with def make(): return "
        f"{returned}",
        code="wrong_type",
        key="model.own",
    )
