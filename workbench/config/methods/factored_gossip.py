"""Factored Gossip DiLoCo."""

from workbench.config.methods._base import GOSSIP, Fidelity, Method

METHOD = Method(
    about="params are averaged in the background; learners wait only for outer gradients, in random pairs",
    paper="2606.22768",
    values={**GOSSIP, "topology": "factored(params_group=0, gradients_group=2)"},
    usual=("topology", "outer"),
    order=150,
    fidelity=Fidelity(
        compared_with="the abstract and summaries only; no code of the authors was found",
        emulated="gossip",
        reading=(
            "A Nesterov buffer for each learner is our choice. `topology=factored_layers` mixes the outer gradients "
            "of chosen layers only."
        ),
        left_out="distances between outputs",
    ),
)
