"""Weight rules for contributions; the module imports nothing heavy, because the syncer's machine calls them."""

from collections.abc import Callable

type WeightRule = Callable[[int, int, int], float]
"""Function from (c_steps [steps], c_tokens [tokens], age [versions]) to a weight of at least 0."""


def tokens2_per_step(c_steps: int, c_tokens: int, age: int) -> float:
    """Return the token count times the tokens per step, w = c_tokens (c_tokens / c_steps) (arXiv 2604.21428).

    This is the weight of Decoupled DiLoCo (arXiv 2604.21428, Section 3.2). It is linear in the steps at a constant
    batch, and quadratic in the batch size. It is 0.0 without a step or a token.

    Parameters
    ----------
    c_steps, c_tokens : int
        The local steps and tokens in the contribution, counted since the learner last folded the fragment.
    age : int
        Its staleness [versions]; unused.

    Examples
    --------
    >>> tokens2_per_step(22, 22 * 4096, 0)
    369098752.0
    """
    if c_steps <= 0 or c_tokens <= 0:
        return 0.0
    return c_tokens * c_tokens / c_steps


def tokens(c_steps: int, c_tokens: int, age: int) -> float:
    """Return the token count, w = c_tokens; 0.0 for an empty contribution.

    Parameters
    ----------
    c_steps, c_tokens : int
        The local steps and tokens in the contribution.
    age : int
        Its staleness [versions]; unused.
    """
    if c_steps <= 0 or c_tokens <= 0:
        return 0.0
    return float(c_tokens)


def uniform(c_steps: int, c_tokens: int, age: int) -> float:
    """Return 1 for every contributor (FedAvg's plain mean); 0.0 for an empty contribution.

    Parameters
    ----------
    c_steps, c_tokens : int
        The local steps and tokens in the contribution.
    age : int
        Its staleness [versions]; unused.
    """
    if c_steps <= 0 or c_tokens <= 0:
        return 0.0
    return 1.0


def discounted(c_steps: int, c_tokens: int, age: int, *, of: str = "tokens2_per_step", power: float = 0.5) -> float:
    """Return another rule's weight times (1 + staleness)^-power (FedAsync, arXiv 1903.03934).

    The outer gradient shrinks by the same factor as the sum of the weights, so the discount also acts on a contribution
    that is merged alone.

    Parameters
    ----------
    c_steps, c_tokens : int
        The local steps and tokens in the contribution.
    age : int
        Its staleness: the versions between its base and the merge.
    of : str
        The rule whose weight is discounted.
    power : float
        The exponent; 0 is no discount.
    """
    if of not in WEIGHTS or of == "discounted":
        allowed = ", ".join(name for name in WEIGHTS if name != "discounted")
        raise ValueError(f"of = {of!r:.60} is unknown; allowed: {allowed}")

    full_weight = WEIGHTS[of](c_steps, c_tokens, age)
    discount = (1.0 + age) ** -power
    return full_weight * discount


WEIGHTS: dict[str, WeightRule] = {
    "tokens2_per_step": tokens2_per_step,
    "tokens": tokens,
    "uniform": uniform,
    "discounted": discounted,
}
"""Weight rules by their names in configuration and tape."""
