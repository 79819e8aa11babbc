"""Decoupled DiLoCo without this workbench's additions; docs/reference/methods.md lists what still differs."""

from workbench.config.methods import decoupled
from workbench.config.methods._base import Fidelity, Method

METHOD = Method(
    about="the paper's Algorithms 1 and 2: no late contributions, no early pulls, no quarantine",
    paper=decoupled.METHOD.paper,
    values={
        **decoupled.METHOD.values,
        "max_staleness": 0,
        "early_pull": False,
        "grace_cap_steps": 1.0,
        "guard_norm": 10.0,  # which the paper lacks; a healthy run is the same with it
        "quarantine_after": 0,
    },
    usual=decoupled.METHOD.usual,
    order=75,
    earlier={"guard_norm": 0.0},
    fidelity=Fidelity(
        compared_with="the paper",
        exact="matches [our plain loop](../design/decoupled_diloco.py) of its algorithms, when given the same timing; "
        "the timing was checked by reading only",
    ),
)
