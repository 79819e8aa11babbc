"""SparseLoCo."""

from workbench.config.methods._base import LOCAL_SGD, WAIT_FOR_ALL, Fidelity, Method, shrink_beyond_four

METHOD = Method(
    about="learners send the top-k of each chunk in 2 bits; error feedback replaces the outer momentum",
    paper="2508.15706",
    values={
        **LOCAL_SGD,
        "merge": "nonzero_mean",
        "codec": "scaled_topk(k=128, chunk=64, decay=0.95, bits=2)",
        "topology": "all_gather",
    },
    usual=("outer_learning_rate", "codec", "topology"),
    by_learners={"outer_learning_rate": shrink_beyond_four(1.0)},  # each learner brings further nonzero elements
    order=130,
    fidelity=Fidelity(
        compared_with="the authors' class in QErywan/RobustDiLoCo 276fa59",
        exact="matches",
        emulated="all-gather",
        left_out="entropy coding of indices",
        reading=(
            "The authors' code applies its outer learning rate twice, so ours is the square of theirs; theirs is 1 by "
            "default. It averages each element over its senders; `merge=mean` divides by all learners."
        ),
    ),
    earlier=WAIT_FOR_ALL,
    earliest={"merge": "mean", "codec": "chunk_topk(k=64, chunk=64, decay=0.95, bits=2)"},
)
