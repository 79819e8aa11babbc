"""The refusal of a budget of tokens that would end a run before its first merge.

The last rounds of a budget merge whatever work there is. So a learner needs only one step that began with the syncer's
params. A learner that never waits (``lead = none``) makes steps before these have arrived, at least one.
`workbench.virtual.first_merge` estimates how long they take on a virtual network.
"""

import math

from workbench.config.schema import RunConfig
from workbench.errors import ConfigError


def check_token_budget(
    config: RunConfig, step_tokens: float, download_steps: float = 0.0, reserve_steps: int = 0, further_advice: str = ""
) -> None:
    """Raise `ConfigError` if ``until.tokens`` is too small for a merge.

    Parameters
    ----------
    config
        A new run, with its epochs as tokens.
    step_tokens
        The tokens of a joint step, which is one step of all learners together.
    download_steps
        The joint steps that fit into the download of the first params.
    reserve_steps
        The joint steps that the advised budget has beyond the smallest one.
    further_advice
        A clause on other settings that the advised budget needs.
    """
    # A step that is begun is finished. But a budget below one joint step would be exceeded many times over.
    smallest = math.ceil(step_tokens)
    if config.lead is None:
        lost_steps = 1 + math.floor(download_steps)
        smallest = math.floor(lost_steps * step_tokens) + 1

    if 0 < config.until.tokens < smallest:
        advised = smallest + math.ceil(reserve_steps * step_tokens)
        raise ConfigError(
            f"a budget of {config.until.tokens:,} tokens is too small for one merge, since a step of all learners "
            f"has {step_tokens:,.0f}; in place of it, or of its epochs, give at least until.tokens={advised}"
            f"{further_advice}",
            code="out_of_range",
            key="until.tokens",
        )
