"""HeLoCo."""

import math
from collections.abc import Mapping
from typing import Any

from workbench.config.methods._base import (
    ASYNCHRONOUS,
    STALENESS_BY_LEARNERS,
    ByLearners,
    Fidelity,
    Method,
    shrink_beyond_four,
)
from workbench.config.registry import read_part
from workbench.config.requirements import is_built_in
from workbench.config.schema import WITH_MOMENTUM
from workbench.errors import ConfigError


def _check(values: Mapping[str, Any], learners: int) -> None:
    if is_built_in(values["correct"], "heloco") and values["outer"] not in WITH_MOMENTUM:
        outer = read_part(values["outer"]).name
        allowed = " or ".join(WITH_MOMENTUM)
        line = f"correct = heloco needs the momentum of outer = {allowed}, not {outer}"
        raise ConfigError(line, code="conflict", key="correct")


METHOD = Method(
    about="each arrival is corrected against the outer momentum; learners start from a look-ahead point",
    paper="2606.00271",
    values={
        **ASYNCHRONOUS,
        "outer": "momentum_lookahead",
        "outer_learning_rate": 0.3,
        "outer_momentum": 0.9,
        "correct": "heloco(c_ok=0.2, k_s=0.5, k_d=1.0, beta_max=0.5, kappa=3.0, rho=0.5, min_age=0)",
    },
    usual=("max_staleness", "outer_learning_rate", "outer_momentum"),
    by_learners={
        **STALENESS_BY_LEARNERS,
        "outer_learning_rate": shrink_beyond_four(0.3),
        "correct.rho": ByLearners("1 / sqrt(M)", lambda learners: 1 / math.sqrt(learners)),
    },
    order=110,
    fidelity=Fidelity(
        compared_with="PanocularAI/torchft 0b0bae4",
        exact="the server's updates match",
        reading="Their outer learning rate is 0.7.",
    ),
    check=_check,
)
