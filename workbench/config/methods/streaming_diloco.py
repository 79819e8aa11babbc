"""Streaming DiLoCo."""

from workbench.config.methods._base import UNIFORM_MEAN, WAIT_FOR_ALL, WAIT_FOR_SURVIVORS, Fidelity, Method, SameAs

METHOD = Method(
    about="DiLoCo that syncs one fragment at a time, and overlaps communication with training",
    paper="2501.18512",
    values={
        **WAIT_FOR_SURVIVORS,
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
        compared_with="pytorch/torchft 73dafea; MaxText 0.2.5",
        exact="matches both, also with learners of unequal speed",
        reading="The relative error against the step of MaxText's DiLoCo trainer is 1.2e-7 at overlap 0 and 1.4e-7 at "
        "overlap 2 (on a CPU, with three learners, four fragments, `sync_interval=16` and 48 steps of AdamW).\n\n"
        "torchft sends and blends each fragment `overlap` steps earlier; the comparison offsets its step "
        "counter to compensate. MaxText's unsigned step counter wraps when it subtracts the overlap, so with some "
        "intervals it blends before the first merge. With `sync_interval=12` that gives a relative error of 0.032.",
    ),
    earlier=WAIT_FOR_ALL,
    earliest={"capture_at": "pull"},
    all_reduces=True,
)
