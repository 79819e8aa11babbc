"""FedAsync: asynchronous federated optimisation."""

from workbench.config.methods._base import ASYNCHRONOUS, DISCOUNT_BY_AGE, STALENESS_BY_LEARNERS, Fidelity, Method

METHOD = Method(
    about="each arriving model is mixed into the syncer's, with less weight the older it is",
    paper="1903.03934",
    values={**ASYNCHRONOUS, **DISCOUNT_BY_AGE, "correct": "mixing"},
    usual=("max_staleness", "weights"),
    by_learners=STALENESS_BY_LEARNERS,
    order=80,
    fidelity=Fidelity(
        compared_with="xcgoner/async_fl 912ecf3",
        exact="the server's updates match",
        left_out="the learners' proximal term; the decay of the mixing rate",
    ),
)
