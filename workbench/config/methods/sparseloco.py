"""SparseLoCo."""

from workbench.config.methods._base import LOCAL_SGD, Fidelity, Method

METHOD = Method(
    about="learners send the top-k of each chunk in 2 bits; error feedback replaces the outer momentum",
    paper="2508.15706",
    values={**LOCAL_SGD, "codec": "chunk_topk(k=64, chunk=64, decay=0.95, bits=2)", "topology": "all_gather"},
    usual=("outer_rate", "codec", "topology"),
    order=130,
    fidelity=Fidelity(
        exact="chunked top-k, decayed error feedback, outer SGD",
        emulated="all-gather",
        left_out="entropy coding of indices",
        reading="2-bit bins of 1.5 standard deviations around a tensor's mean.",
    ),
)
