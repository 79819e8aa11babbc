"""DiLoCo: distributed low-communication training."""

from workbench.config.methods._base import DILOCO, WAIT_FOR_ALL, Fidelity, Method

METHOD = Method(
    about="local SGD with an outer optimiser",
    paper="2311.08105",
    values=DILOCO,
    usual=("outer",),
    order=50,
    fidelity=Fidelity(
        compared_with="pytorch/torchft 73dafea",
        exact="matches",
    ),
    earlier=WAIT_FOR_ALL,
    all_reduces=True,
)
