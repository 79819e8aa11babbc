"""Asynchronous local SGD with Delayed Nesterov and dynamic local updates."""

from workbench.config.methods._base import ASYNCHRONOUS, STALENESS_BY_LEARNERS, ByLearners, Fidelity, Method

METHOD = Method(
    about="each arriving contribution triggers a Delayed Nesterov step; slower learners take fewer local steps",
    paper="2401.09135",
    values={
        **ASYNCHRONOUS,
        "outer": "delayed_nesterov(rate=0.5, momentum=0.5, every=4, spread=0.0)",
        "dynamic_steps": True,
    },
    usual=("max_staleness", "outer"),
    by_learners={**STALENESS_BY_LEARNERS, "outer.every": ByLearners("M", lambda learners: learners)},
    order=100,
    fidelity=Fidelity(
        compared_with="google-deepmind/asyncdiloco e783a30; utnslab/halos 4b5bf73",
        exact="the server's updates match both",
        reading=(
            "The authors' notebook has no Delayed Nesterov, but a buffered Nesterov optimiser that agrees with it"
            " at every fourth arrival. Its learners wait for the syncer, and have a grace window, which"
            " [helps early on](../results/findings.md#does-a-published-asynchronous-experiment-reproduce)."
        ),
    ),
)
