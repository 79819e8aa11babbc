"""Any optimiser or transformation of optax, by name."""

from __future__ import annotations

import ast
import inspect
from typing import Any


def optax(*, name: str = "adam", rate: float = 0.01, more: str = "") -> Any:
    """Return the result of the function ``name`` in optax or optax.contrib, with a learning rate.

    ``more`` has its other arguments, as in ``b1=0.8,nesterov=True``. A transformation without a learning rate, such as
    ``scale_by_lion``, is followed by one.
    """
    import optax as library
    from optax import contrib

    constructor = getattr(library, name, None) or getattr(contrib, name, None)
    if not callable(constructor) or inspect.isclass(constructor):
        raise ValueError(f"name = {name!r:.60} is not a function of optax; for example adam, lion, sgd")
    call: Any = ast.parse(f"f({more})", mode="eval").body
    arguments = {word.arg: ast.literal_eval(word.value) for word in call.keywords}
    if "learning_rate" in inspect.signature(constructor).parameters:
        return constructor(learning_rate=rate, **arguments)
    return library.chain(constructor(**arguments), library.scale(-rate))
