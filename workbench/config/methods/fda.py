"""FDA: federated dynamic averaging."""

from workbench.config.methods._base import (
    ANY_ELIGIBILITY,
    AVERAGE_PARAMS,
    EVERY_STEP,
    WAIT_FOR_SURVIVORS,
    Fidelity,
    Method,
)

METHOD = Method(
    about="learners average their params whenever their estimated variance reaches a threshold",
    paper="2405.20988",
    values={
        **EVERY_STEP,
        **WAIT_FOR_SURVIVORS,
        **AVERAGE_PARAMS,
        "trigger": "variance(threshold=4e-05, estimator='linear', depth=5, width=250)",
    },
    usual=("trigger", "sync_interval"),
    order=170,
    fidelity=Fidelity(
        compared_with="miketheologitis/FedL-Sync-FDA b69536f",
        exact="matches with the linear estimator",
        reading=(
            "Our threshold is per parameter. Until the first merge they project onto a random direction, while we"
            " use no projection."
        ),
        left_out="FDA-Opt's moving threshold; a threshold for each layer",
    ),
    earlier=ANY_ELIGIBILITY,
    all_reduces=True,
)
