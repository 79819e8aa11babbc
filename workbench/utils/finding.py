"""The answer to a comparison in words, as verdicts, what-ifs, pages and the terminal show it."""

from __future__ import annotations

from typing import Any, NamedTuple

from workbench.utils.caveat import Caveat


class Finding(NamedTuple):
    """The answer to a comparison; ``str`` gives a line for each of its sentences and caveats.

    claim: which side is ahead and by how much, or that the sides tie
    details: the numbers behind the claim, a sentence for each pair of sides
    basis: the seeds, and what the intervals mean
    caveats: those that the sentences do not state already
    leading: the best side, and then those that tie with it
    behind: the sides that the best one is ahead of, beyond seed noise
    not_comparable: code of the caveat for which there is no winner; "" if the sides compare
    proviso: code of the caveat that qualifies the claim itself, if any
    """

    claim: str
    details: tuple[str, ...] = ()
    basis: str = ""
    caveats: tuple[Caveat, ...] = ()
    leading: tuple[Any, ...] = ()
    behind: tuple[Any, ...] = ()
    not_comparable: str = ""
    proviso: str = ""

    @property
    def sentences(self) -> list[str]:
        return [sentence for sentence in (self.claim, *self.details, self.basis) if sentence]

    def __str__(self) -> str:
        return "\n".join([*self.sentences, *(f"caveat: {caveat.text}" for caveat in self.caveats)])

    def to_json(self) -> dict[str, Any]:
        """Return everything as plain data."""
        return self._asdict() | {"caveats": [caveat._asdict() for caveat in self.caveats]}


def without_repeats(findings: list[Finding]) -> list[Finding]:
    """Return findings to show below each other: a basis or caveat that all of them have stays only with the last."""
    shortened = []
    for finding in findings[:-1]:
        caveats = [caveat for caveat in finding.caveats if not all(caveat in other.caveats for other in findings)]
        basis = "" if all(finding.basis == other.basis for other in findings) else finding.basis
        shortened.append(finding._replace(basis=basis, caveats=tuple(caveats)))
    return [*shortened, *findings[-1:]]
