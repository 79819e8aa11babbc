"""MuLoCo."""

from workbench.config.methods._base import DILOCO, WAIT_FOR_ALL, Fidelity, Method

METHOD = Method(
    about="DiLoCo with Muon as the inner optimiser, and 2-bit outer gradients with error feedback",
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
        compared_with="KellerJordan/Muon 857d1ad; facebookresearch/MuLoCo 475bbf4",
        exact="with their updates scaled like ours, the relative error is 0.014 against Muon and 0.09 against "
        "MuLoCo; error feedback was checked by reading only",
        emulated="all-gather",
        reading=(
            "Ours is optax's Muon, scaled to AdamW's root mean square, with Nesterov's term also in the AdamW of "
            "other tensors. MuLoCo's has another scale and polynomial, and a plain momentum of 0.9. Its error "
            "feedback decays by 0.9, and applies the outer learning rate twice. On Gaussian noise, its 2-bit "
            "quantiser has a relative error of 0.42, and ours of 0.35."
        ),
        left_out="quantising again while reducing",
    ),
    earlier=WAIT_FOR_ALL,
)
