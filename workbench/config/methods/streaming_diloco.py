"""Streaming DiLoCo."""

from workbench.config.methods._base import UNIFORM_MEAN, WAIT_FOR_ALL, Fidelity, Method, SameAs

METHOD = Method(
    about="DiLoCo that syncs one fragment at a time, and overlaps communication with training",
    paper="2501.18512",
    values={
        **WAIT_FOR_ALL,
        **UNIFORM_MEAN,
        "outer": "nesterov",
        "lead": SameAs("overlap"),
        "capture_at": "due",
        "fold": "blend",
        "fold_at": "due",
        "pace": "steps",
    },
    usual=("outer",),
    order=60,
    fidelity=Fidelity(
        compared_with="pytorch/torchft 73dafea",
        exact="matches, also with learners of unequal speed",
        reading="torchft sends and blends each fragment `overlap` steps earlier; the comparison offsets its step "
        "counter to compensate.",
    ),
    earlier={"capture_at": "pull"},
)
