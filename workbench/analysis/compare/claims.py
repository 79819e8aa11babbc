"""The one sentence above the table of a finding."""

from collections.abc import Sequence

from workbench.analysis.compare.finding_table import (
    AHEAD,
    BEHIND,
    EQUAL,
    IDENTICAL,
    TIES,
    Standing,
    Wording,
    select_standings,
)
from workbench.analysis.compare.gaps import Contender, Gap
from workbench.analysis.compare.judge import Judge
from workbench.analysis.compare.point import TOKENS
from workbench.protocol.divergence import FAILED
from workbench.reporting.result_table import INCONCLUSIVE
from workbench.utils.formatting import listed, plus_minus, two_digits

NAMED_MAX = 3
"""Most sides that a sentence lists; it counts any more."""
RELATIONS = {
    AHEAD: "ahead of",
    BEHIND: "behind",
    IDENTICAL: "identical to",
    INCONCLUSIVE: "not significantly different from",
}
"""The relation of a side to a chosen reference, by its outcome."""


def state_ranking(judge: Judge, standings: Sequence[Standing], wording: Wording, margin: float) -> str | None:
    """Return a claim about the best side, such as "rda is ahead of mean in validation loss, by 0.02 ± 0.01 nats."

    Return None if no other side is behind it or ties with it, as when all have failed.

    Parameters
    ----------
    judge : Judge
        The judge of the sides.
    standings : sequence of Standing
        The other sides against the best.
    wording : Wording
        The words for the figure and the setting.
    margin : float
        The margin with which parity was tested, as a share.
    """
    judged = select_standings(standings, BEHIND, *TIES)
    if not judged:
        return None
    figure = _name_figure(judge, wording)
    inconclusive = select_standings(judged, INCONCLUSIVE)
    if len(inconclusive) == len(judged):
        return _state_inconclusive_ranking(inconclusive, figure, wording)

    best = _capitalise_subject(_name_subject(wording.setting, judged[0].reference))
    within_margin = f"within {100 * margin:g} % of"
    if len(judged) == 1 and judged[0].outcome == BEHIND:
        loser = judged[0]
        lead = f"{best} is ahead of {loser.side.name} in {figure}, by {_format_size(loser.gap, wording.unit)}"
        if loser.parity:
            return f"{lead}, but {within_margin} it."
        return f"{lead}."

    clauses = []
    for outcome, relation in ((BEHIND, "ahead of"), (EQUAL, within_margin), (IDENTICAL, "identical to")):
        if group := select_standings(judged, outcome):
            clauses.append(f"{relation} {_name_sides(group)}")
    decided = f"{best} is {', and '.join(clauses)} in {figure}"
    if inconclusive:
        return f"{decided}; inconclusive vs {_name_sides(inconclusive)}."
    return f"{decided}."


def _state_inconclusive_ranking(standings: Sequence[Standing], figure: str, wording: Wording) -> str:
    """Return the claim that the best side beats none of these sides; with one seed, give its lead over the first."""
    best = _name_subject(wording.setting.lower(), standings[0].reference)
    if _have_one_seed(standings):
        return f"Inconclusive with one seed: {best} {_state_difference(standings[0].gap, figure, wording.unit)}."
    return f"Inconclusive: {best} is not significantly ahead of {_name_sides(standings)} in {figure}."


def state_against_reference(judge: Judge, standings: Sequence[Standing], wording: Wording) -> str | None:
    """Return a claim with a clause for each outcome, such as "B and C are ahead of A in loss; D is identical to it."

    The ``standings`` are against a chosen reference. Return None if none of them has an outcome of `RELATIONS`.
    """
    judged = select_standings(standings, *RELATIONS)
    if not judged:
        return None
    reference = judged[0].reference
    figure = _name_figure(judge, wording)
    first_target = f"{reference.name} in {figure}"

    if all(standing.outcome == INCONCLUSIVE for standing in judged):
        if _have_one_seed(judged):
            gap = judge.rule(judged[0].side.label, reference.label).gap
            return f"Inconclusive with one seed: {gap.first.name} {_state_difference(gap, figure, wording.unit)}."
        return f"Inconclusive: {_name_sides(judged)} {_state_relation(judged, first_target, wording.unit)}."

    groups = [select_standings(judged, outcome) for outcome in RELATIONS]
    first_group, *later_groups = [group for group in groups if group]
    first_subject = _capitalise_subject(_name_sides(first_group))
    clauses = [f"{first_subject} {_state_relation(first_group, first_target, wording.unit)}"]
    for group in later_groups:
        clauses.append(f"{_name_sides(group)} {_state_relation(group, 'it', wording.unit)}")
    return f"{'; '.join(clauses)}."


def _state_relation(group: Sequence[Standing], target: str, unit: str) -> str:
    """Return a predicate such as "are behind ``target``" for sides of one outcome; a single lead gets its size."""
    outcome = group[0].outcome
    relation = f"{RELATIONS[outcome]} {target}"
    if len(group) > 1:
        return f"are {relation}"
    if outcome in (AHEAD, BEHIND):
        return f"is {relation}, by {_format_size(group[0].gap, unit)}"
    return f"is {relation}"


def state_unranked(judge: Judge, gap: Gap, wording: Wording) -> str:
    """Return how two sides differ in a figure whose better direction is unknown; the gap has the higher side first."""
    subject = _name_subject(wording.setting, gap.first)
    predicate = _state_difference(gap, _name_figure(judge, wording), wording.unit)
    if gap.is_zero or gap.is_won("higher"):
        return f"{_join_words(_capitalise_subject(subject), predicate)}."
    return f"Inconclusive: {_join_words(subject, predicate)}."


def state_change(judge: Judge, change: float, conditions: tuple[str, str], wording: Wording) -> str:
    """Return a claim such as "Without the kill of L3, the validation loss ends 0.02 nats lower than with it."

    Parameters
    ----------
    judge : Judge
        The judge of a what-if and its parent.
    change : float
        The what-if's loss minus the parent's.
    conditions : tuple of str
        The labels of the what-if and of the parent, such as "without the kill of L3" and "with it".
    wording : Wording
        The words for the figure and its unit.
    """
    what_if_label, parent_label = conditions
    opening = what_if_label[0].upper() + what_if_label[1:]
    verb = "ends" if judge.point is None else "is"
    relation = "the same as"
    if change:
        relation = f"{two_digits(abs(change))} {wording.unit} {_name_direction(change)} than"
    return f"{opening}, the {_name_figure(judge, wording)} {verb} {relation} {parent_label}."


def state_no_result(judge: Judge, sides: Sequence[Contender], wording: Wording) -> str:
    """Return the claim that names the sides whose runs failed, or else those that have no values."""
    failed_sides = [side for side in sides if side.failed]
    if not failed_sides:
        names = [side.name for side in sides if not side.values]
        return f"No result: there is no {wording.figure} of {listed(names)}."

    runs = [run for side in failed_sides for run in judge.sides[side.label].runs]
    if len(runs) == 1 and runs[0].record.outcome in FAILED:  # such an outcome is a verb: diverged or stalled
        return f"No winner: {failed_sides[0].name} {runs[0].record.outcome}."
    names = [side.name for side in failed_sides]
    return f"No winner: runs of {listed(names)} failed."


def _have_one_seed(standings: Sequence[Standing]) -> bool:
    return all(standing.gap.seeds == 1 for standing in standings)


def _name_figure(judge: Judge, wording: Wording) -> str:
    """Return the name of the compared figure, with the place at which the runs are cut if they are."""
    if judge.point is None:
        return wording.figure
    axis, place = judge.point
    if axis == TOKENS:
        return f"{wording.figure} at {place:,.0f} tokens"
    return f"{wording.figure} at {axis} = {place:g}"


def _name_subject(setting: str, side: Contender) -> str:
    """Return a side's name after the title of its setting, which may be empty: "Grace window 0.1 s"."""
    return f"{setting} {side.name}".lstrip()


def _join_words(*words: str) -> str:
    return " ".join(word for word in words if word)


def _capitalise_subject(subject: str) -> str:
    """Return a name for the start of a sentence. Only our own words change: keys and values stay as they are typed."""
    first_word, space, rest = subject.partition(" ")
    if first_word in ("training", "the"):
        return first_word.capitalize() + space + rest
    return subject


def _name_sides(standings: Sequence[Standing]) -> str:
    if len(standings) > NAMED_MAX:
        return f"{len(standings)} others"
    return listed([standing.side.name for standing in standings])


def _name_direction(difference: float) -> str:
    return "higher" if difference > 0 else "lower"


def _format_size(gap: Gap, unit: str) -> str:
    """Return a difference without its sign, and with the half-width of its interval: "0.02 ± 0.01 nats"."""
    half_width = gap.difference.high - gap.difference.middle
    return _join_words(plus_minus(abs(gap.difference.middle), half_width), unit)


def _state_difference(gap: Gap, figure: str, unit: str) -> str:
    """Return a predicate about a gap's first side that names no winner: "has a lower loss than B, by 0.02 nats"."""
    if gap.difference.middle == 0:
        return f"has the same {figure} as {gap.second.name}"
    direction = _name_direction(gap.difference.middle)
    return f"has a {direction} {figure} than {gap.second.name}, by {_format_size(gap, unit)}"
