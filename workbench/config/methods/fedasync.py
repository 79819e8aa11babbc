"""FedAsync: asynchronous federated optimisation."""

from workbench.config.methods._base import ASYNCHRONOUS, DISCOUNT_BY_AGE, Method

METHOD = Method(
    about="each arriving model is mixed into the syncer's, with less weight the older it is",
    paper="1903.03934",
    values={**ASYNCHRONOUS, **DISCOUNT_BY_AGE, "correct": "mixing"},
    usual=("max_staleness", "weights"),
    order=80,
)
