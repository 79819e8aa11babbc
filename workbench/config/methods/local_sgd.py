"""Local SGD."""

from workbench.config.methods._base import LOCAL_SGD, WAIT_FOR_ALL, Fidelity, Method

METHOD = Method(
    about="learners average after H steps, and wait for each other",
    paper="1805.09767",
    values=LOCAL_SGD,
    order=40,
    fidelity=Fidelity(
        compared_with="pytorch/torchft 73dafea",
        exact="matches",
    ),
    earlier=WAIT_FOR_ALL,
    all_reduces=True,
)
