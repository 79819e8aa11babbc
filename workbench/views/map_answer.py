"""The answer of a map in one line, read from its tiles.

A map has a column for each regime and a row for each choice. The first row is the reference, and the outcome of each
tile says how its choice did against the reference in that regime.
"""

from workbench.reporting.finding import PROVISOS, Finding
from workbench.reporting.result_table import INCONCLUSIVE
from workbench.sweeps.maps import StudyMap
from workbench.sweeps.regimes import BETTER, FAILED, WORSE
from workbench.utils.formatting import quote_labels
from workbench.views.study_text import name_setting

PREDICATES = {BETTER: "is better than “{}”", FAILED: "fails", WORSE: "is worse than “{}”"}
"""The outcomes that an answer reports, the most notable first. The reference takes the place of the braces."""
NAMED_MAX = 3
"""Most regimes that a clause lists; it counts any more."""


def state_map_answer(study: StudyMap) -> str:
    """Return a sentence on the regimes in which the most notable choice differs from the reference.

    That choice is the one of `find_notable_row`. The sentence carries the caveats that qualify the claim of any regime:
    those that make a comparison unfair stand before it, and the others follow in brackets.
    """
    row = find_notable_row(study)
    claim = _state_no_difference(study) if row is None else _state_row(study, row)

    findings = [regime.finding for regime in study.regimes]
    unfair_codes = tuple(dict.fromkeys(code for finding in findings for code in finding.unfair))
    proviso_codes = {finding.proviso for finding in findings}.difference(unfair_codes)
    provisos = "; ".join(text for code, text in PROVISOS.items() if code in proviso_codes)
    if provisos:
        claim += f" ({provisos})"
    return Finding(claim=f"{claim}.", unfair=unfair_codes).warned_claim


def find_notable_row(study: StudyMap) -> int | None:
    """Return the row that is better in the most regimes, else that fails or is worse in the most; None without any.

    Among rows with equally many such regimes, the sum of their absolute differences decides.
    """
    outcome = _find_notable_outcome(study)
    if outcome is None:
        return None
    scores = []
    for row in zip(*(regime.cells for regime in study.regimes), strict=True):
        differences = [abs(cell.difference) for cell in row if cell.outcome == outcome]
        scores.append((len(differences), sum(differences)))
    return scores.index(max(scores))


def find_notable_regime(study: StudyMap) -> int:
    """Return the index of the regime in which the row of `find_notable_row` differs most from the reference.

    Only the regimes with the outcome that made the row notable count. The result is 0 if no row is notable.
    """
    row = find_notable_row(study)
    if row is None:
        return 0
    outcome = _find_notable_outcome(study)
    cells = [regime.cells[row] for regime in study.regimes]
    candidates = [index for index, cell in enumerate(cells) if cell.outcome == outcome]
    return max(candidates, key=lambda index: abs(cells[index].difference))


def _find_notable_outcome(study: StudyMap) -> str | None:
    """Return the first of better, failed and worse that any tile of the map has; None if no tile has one."""
    for outcome in PREDICATES:
        if any(cell.outcome == outcome for regime in study.regimes for cell in regime.cells):
            return outcome
    return None


def _state_row(study: StudyMap, row: int) -> str:
    """Return in which regimes the choice of a row is better than the reference, fails, or is worse."""
    cells = study.regimes[0].cells
    reference = cells[0].name
    clauses = {}
    for outcome, predicate in PREDICATES.items():
        regimes = [regime.name for regime in study.regimes if regime.cells[row].outcome == outcome]
        if regimes:
            clauses[outcome] = f"{predicate.format(reference)} {_name_regimes(study, regimes)}"

    claim = f"“{cells[row].name}” {', and '.join(clauses.values())}"
    setting = name_setting(study.choice_key)
    if BETTER in clauses or row == 0:  # row 0: the reference itself fails
        return f"For {setting}, {claim}"
    return f"No value of {setting} is shown to beat “{reference}”. {claim}"


def _name_regimes(study: StudyMap, names: list[str]) -> str:
    """Return the phrase that says where a claim holds: in all regimes, in a number of them, or in the named ones."""
    setting = name_setting(study.regime_key)
    if len(names) == len(study.regimes):
        return f"at every tested value of {setting}"
    if len(names) > NAMED_MAX:
        return f"at {len(names)} of {len(study.regimes)} values of {setting}"
    return f"with {setting} {quote_labels(names)}"


def _state_no_difference(study: StudyMap) -> str:
    """Return the claim for a map in which no choice is better than the reference, is worse, or fails."""
    reference = study.regimes[0].cells[0].name
    outcomes = list(dict.fromkeys(cell.outcome for regime in study.regimes for cell in regime.cells[1:]))
    claim = f"value of {name_setting(study.choice_key)} is shown to be better or worse than “{reference}”"
    if outcomes == [INCONCLUSIVE]:
        return f"Inconclusive: no {claim}"
    return f"No {claim}; the outcomes are {quote_labels(outcomes)}"
