"""A module that is given as ``model``, where the function that returns it is expected."""

from typing import Any, NoReturn

from workbench.config.custom_code.inspection import class_of, innermost
from workbench.errors import ConfigError


def is_model_declaration(value: Any) -> bool:
    """Return whether a value is a `workbench.Model`, whose class would load JAX."""
    return {"module", "loss", "kinds"} <= getattr(type(value), "__dataclass_fields__", {}).keys()


def refuse_bare_model(value: Any) -> None:
    """Refuse a Flax module or a class, alone or with its loss, and a `workbench.Model`; show the function for it."""
    module = value
    if isinstance(value, tuple | list) and value:
        module = value[0]
    module = innermost(module)
    kind = class_of(module)
    packages = {".".join(base.__module__.split(".")[:2]) for base in kind.__mro__}

    if is_model_declaration(value):
        _refuse("a wb.Model", "wb.Model(…)")
    if module is kind:
        given = f"the class {kind.__name__}"
        instance = f"{kind.__name__}(…)"
    elif packages & {"flax.nnx", "flax.linen"}:
        given = f"the module {kind.__name__}"
        instance = "module"
    else:
        return
    if "flax.linen" in packages:
        _refuse(given, f"wb.Model({instance}, loss, example=batch)")
    _refuse(given, f"{instance}, loss")


def _refuse(given: str, returned: str) -> NoReturn:
    raise ConfigError(
        f"model has {given}, but takes a function that returns the model; pass model=make, with def make(): return "
        f"{returned}",
        code="wrong_type",
        key="model.custom",
    )
