"""Any optimiser or transformation of optax, by name."""

import ast
import inspect
from typing import Any

from workbench.utils.signatures import read_signature


def optax(*, name: str = "adam", rate: float = 0.01, more: str = "") -> Any:
    """Build a gradient transformation of optax, for use as the outer optimiser.

    Parameters
    ----------
    name : str
        A function in optax or optax.contrib.
    rate : float
        The learning rate. A transformation that takes none, such as ``scale_by_lion``, is followed by ``scale(-rate)``.
    more : str
        The function's other arguments, as in ``b1=0.8,nesterov=True``.
    """
    import optax as library
    from optax import contrib

    constructor = getattr(library, name, None)
    if constructor is None:
        constructor = getattr(contrib, name, None)
    if not callable(constructor) or inspect.isclass(constructor):
        raise ValueError(f"name = {name!r:.60} is not a function of optax; for example adam, lion, sgd")

    call_node: Any = ast.parse(f"f({more})", mode="eval").body
    arguments = {keyword.arg: ast.literal_eval(keyword.value) for keyword in call_node.keywords}

    if "learning_rate" in read_signature(constructor).parameters:
        return constructor(learning_rate=rate, **arguments)
    return library.chain(constructor(**arguments), library.scale(-rate))
