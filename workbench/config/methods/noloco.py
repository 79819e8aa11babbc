"""NoLoCo."""

from collections.abc import Mapping
from typing import Any

from workbench.config.methods._base import GOSSIP, Fidelity, Method
from workbench.config.registry import read_part
from workbench.config.requirements import is_built_in
from workbench.errors import ConfigError


def pull_limit(momentum: float, learners: int) -> float:
    """Return NoLoCo's gamma below which random pairs reach consensus in mean square, without gradients.

    >>> round(pull_limit(0.9, 16), 2)
    0.4
    """
    return 2 * (1 - momentum**2) / (1 - momentum / (learners - 1))


def check_stable(values: Mapping[str, Any], learners: int) -> None:
    """Refuse NoLoCo outside its stable range, which is known for pairs under heavy-ball momentum."""
    if not is_built_in(values["topology"], "pairs"):
        return
    options = read_part(values["topology"]).options
    if options["allow_unstable"]:
        return
    if values["outer"] not in ("heavy_ball", "sgd") or options["size"] != 2 or learners < 2:
        return
    if isinstance(values["outer_learning_rate"], str):  # the range is that of a constant learning rate
        return

    momentum = values["outer_momentum"]
    if values["outer"] == "sgd":
        momentum = 0.0
    gamma = options["pull"] * values["outer_learning_rate"]
    limit = pull_limit(momentum, learners)
    if not 0 < gamma < limit:
        raise ConfigError(
            f"NoLoCo is unstable at topology.pull x outer_learning_rate = {gamma:g} with outer_momentum = "
            f"{momentum:g} and {learners} learners; allowed: above 0 and below {limit:.3g}, or "
            "topology.allow_unstable=true",
            code="conflict",
            key="topology",
        )


METHOD = Method(
    about="random pairs average their outer gradients and pull their params together; no all-reduce",
    paper="2506.10911",
    values={
        **GOSSIP,
        "topology": "pairs(size=2, pull=1.0, allow_unstable=False)",
        "outer": "heavy_ball",
        "outer_learning_rate": 0.7,
        "outer_momentum": 0.5,
    },
    usual=("topology", "outer_learning_rate", "outer_momentum"),
    order=160,
    fidelity=Fidelity(
        compared_with="gensyn-ai/noloco a1b4a42",
        exact="matches when given the same pairs",
        emulated="gossip",
        left_out="random routing between pipeline stages",
    ),
    check=check_stable,
)
