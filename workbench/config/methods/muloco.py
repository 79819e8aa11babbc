"""MuLoCo."""

from workbench.config.methods._base import DILOCO, Fidelity, Method

METHOD = Method(
    about="DiLoCo with Muon inside, and outer gradients of 2 bits with error feedback",
    paper="2505.23725",
    values={
        **DILOCO,
        "inner.optimizer": "muon",
        "codec": "two_bit(block=256, feedback=True)",
        "topology": "all_gather",
    },
    usual=("outer", "codec", "topology"),
    order=120,
    fidelity=Fidelity(
        exact="optax's Muon inside, error feedback",
        emulated="all-gather",
        left_out="quantising again while reducing",
        reading="Muon's updates have the root mean square of AdamW's, and the quantiser is `two_bit`.",
    ),
)
