"""The default of ``inner.max_grad_norm``, which follows the inner optimiser until the user gives a value.

A configuration always holds the norm in force, so a stored run keeps it.
"""

BUILT_IN_OPTIMIZERS = ("adamw", "sgd", "muon")
BUILT_IN_MAX_GRAD_NORM = 1.0

_CLIPPED_OPTIMIZERS = (*BUILT_IN_OPTIMIZERS, "sign_sgd")
"""DeMo clips before its codec, and then steps by ``sign_sgd``. On its own, that ignores the norm of the grads."""


def default_max_grad_norm(optimizer: str) -> float:
    """Return the norm to which grads are clipped unasked, for a stored value of ``inner.optimizer``; 0 for none.

    >>> default_max_grad_norm("sgd"), default_max_grad_norm("sgd(momentum=0.9)")
    (1.0, 0.0)
    """
    if optimizer in _CLIPPED_OPTIMIZERS:
        return BUILT_IN_MAX_GRAD_NORM
    return 0.0
