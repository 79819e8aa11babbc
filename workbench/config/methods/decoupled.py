"""Decoupled DiLoCo; its settings are the defaults of `RunConfig`."""

from workbench.config.methods._base import Fidelity, Method

METHOD = Method(
    about="learners never wait; each round merges the contributions of those that are ready",
    paper="2604.21428",
    values={
        "inner.payload": "params",
        "quorum": 1,
        "grace": "adaptive",
        "merge": "rda",
        "weights": "tokens2_per_step",
        "outer": "nesterov",
        "lead": None,
        "fold": "overwrite",
        "fold_at": "receipt",
        "pace": "steps",
    },
    usual=("quorum", "grace", "merge", "weights", "outer", "fold", "fold_at"),
    order=70,
    fidelity=Fidelity(
        compared_with="the paper",
        exact="checked by reading only",
        reading="As `decoupled_paper`, with [our additions](../start/paper.md#what-the-default-method-adds).",
    ),
)
