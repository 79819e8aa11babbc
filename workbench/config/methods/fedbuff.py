"""FedBuff: buffered asynchronous aggregation."""

from workbench.config.methods._base import (
    ASYNCHRONOUS,
    DISCOUNT_BY_AGE,
    STALENESS_BY_LEARNERS,
    ByLearners,
    Fidelity,
    Method,
)

METHOD = Method(
    about="the syncer buffers K contributions, discounts them by staleness and averages them",
    paper="2106.06639",
    values={**ASYNCHRONOUS, **DISCOUNT_BY_AGE, "quorum": 2},
    usual=("max_staleness", "weights", "quorum", "outer"),
    by_learners={
        **STALENESS_BY_LEARNERS,
        "quorum": ByLearners("M / 2, and at least 2", lambda learners: max(2, learners // 2)),
    },
    order=90,
    fidelity=Fidelity(
        compared_with="facebookresearch/FLSim 7311f2d",
        exact="the server's updates match",
        reading="FLSim sums the buffer, so its learning rate is ours divided by K. The comparison sets its "
        "`avg_staleness` to 0.",
    ),
)
