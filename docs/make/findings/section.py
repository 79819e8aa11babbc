"""The parts of the page: a section for each study, and its rows in the table of claims."""

from collections.abc import Callable
from typing import NamedTuple

from docs.make.findings.estimates import Gap, percent
from docs.make.findings.sides import PARITY

Picture = Callable[[str, str, str], str]
"""Function that saves an SVG under a name, and returns its Markdown with an alternative text."""


class Claim(NamedTuple):
    """A claim of the paper, with its evidence there and here."""

    claim: str
    paper: str
    here: str
    verdict: str


class Section(NamedTuple):
    """Heading, paragraphs in Markdown, and the claims that they test."""

    title: str
    paragraphs: list[str]
    claims: tuple[Claim, ...] = ()

    @property
    def anchor(self) -> str:
        return "".join(letter for letter in self.title.lower().replace(" ", "-") if letter.isalnum() or letter == "-")


HOLDS = "**holds**"
DIFFERS = "**differs**"
INCONCLUSIVE = "inconclusive"
WITHIN_TUNING = f"{INCONCLUSIVE}: within the error of tuning"


def if_lower(gap: Gap) -> str:
    """Return the verdict on a claim that a side's loss is lower than the reference's."""
    if gap.is_within_tuning and not gap.is_parity:
        return WITHIN_TUNING
    if gap.difference.sign < 0 and not gap.is_within_tuning:
        return HOLDS
    if gap.is_parity:
        return f"{DIFFERS}: they are within {percent(PARITY)} of each other"
    return f"{DIFFERS}: it is worse" if gap.difference.sign else INCONCLUSIVE


def if_no_cost(cost: Gap) -> str:
    """Return the verdict on a claim that something costs nothing, with the cost that the runs cannot rule out."""
    if cost.largest_cost <= PARITY:
        digits = 2 if 0 < cost.largest_cost < 0.001 else 1  # a small cost must not read as none at all
        return f"{HOLDS}: the cost is at most {percent(max(0.0, cost.largest_cost), digits)}"
    if cost.is_within_tuning:
        return WITHIN_TUNING
    if cost.difference.mean - cost.difference.half > PARITY * cost.reference:
        return f"{DIFFERS}: the cost is above {percent(PARITY)}"
    return f"{INCONCLUSIVE}: the cost may be up to {percent(cost.largest_cost, 1)}"
