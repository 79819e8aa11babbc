"""Gaps between sides as a finding: which are ahead, which tie, and by how much."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from workbench.analysis.compare.caveats import in_order
from workbench.analysis.compare.gaps import POWER, Contender, Gap, TokenSaving
from workbench.analysis.compare.judge import LAST_LOSS, Judge
from workbench.analysis.compare.other_causes import other_cause, recorded_side_effects
from workbench.analysis.compare.point import TOKENS
from workbench.analysis.statistics import PAIRED, ConfidenceInterval
from workbench.protocol.divergence import FAILED
from workbench.utils.caveat import Caveat
from workbench.utils.finding import Finding
from workbench.utils.formatting import listed, plus_minus, two_digits

PROVISOS = {
    "part_failed": "a part failed at times",
    "confounded": "other settings differ too",
    "schedule_stages": "at different stages of the learning rate schedule",
    "uncut": "at unequal tokens",
    "too_short": "in runs too short to decide",
}
"""Caveats that qualify the claim itself, by code."""
ONE_SEED = "With only one seed, a small difference may be seed noise."
CUT_SHORT = "The shortest run ends at that point; the learning rate of the others may have decayed less by then."
FROM_CURVES = "Tokens to reach a loss are read from the curves, which the learning rate schedule shapes."
LOST_TOKENS = "The tokens that a fault costs are part of its effect; set until.tokens to compare at equal tokens."
NO_DIRECTION = "No side is called better, since it is not known whether lower or higher is."
DETAILS_MAX = 4
"""Most pairs whose numbers a finding gives."""
NOTICEABLE = 0.05
"""Smallest difference in the share of merged tokens, and relative one in time or tokens, that a finding mentions."""


class Wording(NamedTuple):
    """The words of a comparison.

    figure, unit: what is compared
    setting: stands before the first name, as in "Grace window 0.1 s"
    remark: a sentence to follow the basis
    """

    figure: str = "validation loss"
    unit: str = ""
    setting: str = ""
    remark: str = ""


def ranking(judge: Judge, wording: Wording, labels: Sequence[Any] = ()) -> Finding:
    """Return the finding about two sides or more, by default about all."""
    best, *others = sides = [judge.contenders[label] for label in judge.ranked(labels)]
    rulings = [judge.rule(best.label, other.label) for other in others]
    caveats = in_order(*(caveat for ruling in rulings for caveat in ruling.caveats))
    gaps = [ruling.gap for ruling in rulings]
    better = judge.criterion.better
    won = [gap for gap in gaps if gap.is_won(better)]
    undecided = [gap for gap in gaps if not (gap.is_won(better) or best.failed or gap.second.failed)]
    tied = [gap for gap in undecided if gap.seeds > 1]
    if not better and any(gap.seeds for gap in gaps):
        return _unranked(judge, wording, gaps, caveats)
    if won or tied:
        # To tie with the best is not yet to be ahead of what the best is ahead of.
        all_lead = all(judge.rule(tie.second.label, win.second.label).gap.is_won(better) for tie in tied for win in won)
        leads = won
        standing = _standing(judge, best, won, tied, all_lead)
    else:
        leads = [gap for gap in undecided if gap.seeds and gap.difference.middle]
        equal = [gap for gap in undecided if gap.seeds and not gap.difference.middle]
        standing = _standing(judge, best, leads, equal, True) + " in one seed" * bool(leads) if leads or equal else ""
    failed = [_failure(judge, side) for side in sides if side.failed]
    code = next((caveat.code for caveat in caveats if standing and caveat.code in PROVISOS), "")
    if standing:
        proviso = f" ({PROVISOS[code]})" if code else ""
        margin = f": {_margin(leads[0], wording, len(sides) > 2)}" if leads else ""
        claim = f"{wording.setting} {standing}{proviso}{margin}.".lstrip()
        if leads:
            claim = f"{claim} {_sentence_case(other_cause(judge, best.label, leads[0].second.label))}".rstrip()
    elif refusal := next(filter(None, (ruling.refusal for ruling in rulings)), None):
        claim = f"Not comparable: {refusal.text}."
        return Finding(claim, caveats=unstated(caveats, refusal.code), not_comparable=refusal.code)
    elif failed:
        claim = f"No winner. {' '.join(failed)}"
    else:
        claim = (
            f"No result: there is no {wording.figure} of {listed([side.name for side in sides if not side.values])}."
        )
    measured = [*won, *(gap for gap in gaps if gap.seeds and not gap.is_won(better))]
    details = [_detail(gap, wording) for gap in measured[:DETAILS_MAX]]
    if len(sides) == 2 and leads and not failed:  # the claim has named both, and may have given the difference
        clauses = [clause for clause in _clauses(leads[0], wording) if clause not in claim]
        details = [f"It {listed(clauses)}."] if clauses else []
    details += _on_the_way(measured[:DETAILS_MAX])
    if refused := [ruling.gap for ruling in rulings if ruling.refusal]:
        details.append(f"Not comparable with {best.name}: {_names(refused)}.")
    faults_cost_tokens = any(gap.faults_cost_tokens for gap in measured)
    has_tokens = any(gap.saving or gap.tokens_saved for gap in measured)
    remarks = (
        _basis(measured, judge),
        FROM_CURVES if has_tokens else "",
        CUT_SHORT if judge.point else "",
        LOST_TOKENS if faults_cost_tokens else "",
        wording.remark,
    )
    if faults_cost_tokens:
        caveats = unstated(caveats, "unequal_tokens")
    return Finding(
        _sentence_case(claim),
        tuple(details),
        " ".join(filter(None, remarks)),
        unstated(caveats),
        (best.label, *(gap.second.label for gap in tied)) if won or tied else (),
        tuple(gap.second.label for gap in won),
        proviso=code,
        tokens_saved=tuple(
            gap.tokens_saved.swapped()._replace(position=list(judge.sides).index(gap.second.label))
            for gap in gaps
            if gap.tokens_saved
        ),
    )


def _unranked(judge: Judge, wording: Wording, gaps: Sequence[Gap], caveats: Sequence[Caveat]) -> Finding:
    """Return how the highest side differs from the others, in a figure whose better direction is unknown."""
    measured = sorted((gap for gap in gaps if gap.seeds), key=lambda gap: not gap.is_won("higher"))
    gap = measured[0]
    code = next((caveat.code for caveat in caveats if caveat.code in PROVISOS), "")
    proviso = f" ({PROVISOS[code]})" if code else ""
    claim = f"{wording.setting} {_detail(gap, wording, _where(judge) + proviso)}".lstrip()
    remarks = (_basis(measured, judge), CUT_SHORT if judge.point else "", wording.remark, NO_DIRECTION)
    details = tuple(_detail(other, wording) for other in measured[1:DETAILS_MAX])
    return Finding(claim, details, " ".join(filter(None, remarks)), unstated(caveats), proviso=code)


def change_finding(judge: Judge, conditions: tuple[str, str], unit: str) -> Finding:
    """Return the finding about a parent, the side 0, and its what-if, the side 1.

    conditions: of the what-if and of the parent, such as "without the kill of L3" and "with it"
    """
    gap, caveats, _ = judge.rule(1, 0)
    if not gap.seeds:
        return ranking(judge, Wording(unit=unit))
    change = gap.difference.middle
    changed, unchanged = conditions
    direction = "higher" if change > 0 else "lower"
    size = f"{two_digits(abs(change))} {unit} {direction} than" if change else "the same as"
    clauses = list(_side_effects(gap))
    if "unequal_tokens" in dict(caveats) and gap.second.tokens and not judge.point:
        clauses.insert(0, _total_tokens_text(gap))
    if gap.saving is not None:
        clauses.insert(0, _saving_text(gap.saving))
    details = [f"That run {listed(clauses)}."] if clauses else []
    verb = f"{_where(judge)} is" if judge.point else " ends"
    claim = f"{changed[0].upper()}{changed[1:]}, the validation loss{verb} {size} {unchanged}."
    if change:
        claim = f"{claim} {recorded_side_effects(judge.sides[1]).sentence}".rstrip()
    if [caveat.code for caveat in caveats].count("unfinished") == 2:  # as for any what-if of a stopped run
        caveats = (*unstated(caveats, "unfinished"), Caveat("unfinished", "neither run has reached a planned end"))
    basis = " ".join(filter(None, (ONE_SEED if change else "", FROM_CURVES if gap.saving else "")))
    tokens_saved = (gap.tokens_saved,) if gap.tokens_saved else ()
    return Finding(claim, tuple(details), basis, unstated(caveats, "unequal_tokens"), tokens_saved=tokens_saved)


def unstated(caveats: Iterable[Caveat], *stated: str) -> tuple[Caveat, ...]:
    """Return caveats, each once, without the ``stated`` codes and that of seed noise, which every finding states."""
    distinct: dict[str, Caveat] = {}
    for caveat in caveats:
        if caveat.code not in ("within_seed_noise", *stated):
            distinct.setdefault(caveat.code if caveat.code in ("too_short", "coarse_curves") else caveat.text, caveat)
    return tuple(distinct.values())


def as_subject(name: str) -> str:
    """Return the name of a side so that it can be ahead of another.

    >>> as_subject("without the kill of L3"), as_subject("rda")
    ('training without the kill of L3', 'rda')
    """
    return f"training {name}" if name.startswith(("with ", "without ", "as ")) else name


def _sentence_case(text: str) -> str:
    """Capitalise only our own first words: keys and values stay as they are typed."""
    return text[0].upper() + text[1:] if text.startswith(("training ", "the ")) else text


def _names(gaps: Sequence[Gap], *first: Contender) -> str:
    return listed([side.name for side in (*first, *(gap.second for gap in gaps))])


def _failure(judge: Judge, side: Contender) -> str:
    first, *others = judge.sides[side.label].runs
    if others or first.record.outcome not in FAILED:
        return f"Runs of {side.name} failed."
    return _sentence_case(f"{side.name} {first.record.outcome}.")


def _where(judge: Judge) -> str:
    if judge.point is None:
        return " at the end" if judge.judged_as == LAST_LOSS else ""
    axis, place = judge.point
    return f" at {place:,.0f} tokens" if axis == TOKENS else f" at {axis} = {place:g}"


def _standing(judge: Judge, best: Contender, won: Sequence[Gap], tied: Sequence[Gap], all_lead: bool) -> str:
    where = _where(judge)
    if not won:
        return f"{_names(tied, best)} tie{where}" + ", within seed noise" * any(gap.difference.high > 0 for gap in tied)
    if not tied:
        return f"{best.name} is ahead of {_names(won)}{where if judge.point else ''}"
    if all_lead:
        return f"{_names(tied, best)} tie{where}, and are ahead of {_names(won)}"
    return f"{best.name} ties with {_names(tied)}{where}, and is ahead of {_names(won)}"


def _margin(gap: Gap, wording: Wording, needs_names: bool) -> str:
    """Return the size of a lead, always in the figure that was asked about."""
    if needs_names:
        return f"{gap.first.name} {_difference_text(gap, wording, f' than {gap.second.name}')}"
    return f"it {_difference_text(gap, wording)}"


def _size(interval: ConfidenceInterval) -> str:
    return plus_minus(abs(interval.middle), interval.high - interval.middle)


def _difference_text(gap: Gap, wording: Wording, than: str = "") -> str:
    if not gap.difference.middle and not gap.difference.high > 0:
        return f"has the same {wording.figure}"
    direction = "higher" if gap.difference.middle > 0 else "lower"
    return f"has a {direction} {wording.figure}{than} by {_size(gap.difference)} {wording.unit}".rstrip()


def _saving_text(saving: TokenSaving) -> str:
    direction = "fewer" if saving.share > 0 else "more"
    share = two_digits(100 * abs(saving.share))
    return f"needs {_size(saving.tokens)} {direction} tokens ({share} %) to reach a loss of {saving.loss:g}"


def _total_tokens_text(gap: Gap) -> str:
    share = gap.first.tokens / gap.second.tokens - 1
    return f"trains on {two_digits(100 * abs(share))} % {'more' if share > 0 else 'fewer'} tokens in all"


def _on_the_way(gaps: Sequence[Gap]) -> Iterator[str]:
    """Yield a sentence on the sample efficiency of each second side, where the seeds give it an interval."""
    for curve in (gap.tokens_saved.swapped() for gap in gaps if gap.tokens_saved and gap.seeds > 1):
        yield (
            f"For losses from {curve.target_loss[0]:g} to {curve.target_loss[-1]:g}, {curve.name} needs on average "
            f"{curve.ratio:.2f} times the tokens of {curve.against} ({curve.ratio_low:.2f} to {curve.ratio_high:.2f})."
        )


def _side_effects(gap: Gap) -> Iterator[str]:
    """Yield what else the first side does differently, which may be the cause or the price of its loss."""
    first, second = gap.first, gap.second
    if abs(first.merged_share - second.merged_share) >= NOTICEABLE:
        yield f"merges {100 * first.merged_share:.0f} % of its tokens instead of {100 * second.merged_share:.0f} %"
    if second.time_s and abs(longer := first.time_s / second.time_s - 1) >= NOTICEABLE:
        yield f"takes {two_digits(100 * abs(longer))} % {'more' if longer > 0 else 'less'} time"


def _is_tie(gap: Gap) -> bool:
    return gap.difference.low <= 0 <= gap.difference.high


def _clauses(gap: Gap, wording: Wording) -> Iterator[str]:
    if _is_tie(gap) and gap.difference.high:
        direction = "higher" if gap.difference.middle > 0 else "lower"
        size = f"{_size(gap.difference)} {wording.unit}".rstrip()
        yield f"ties in {wording.figure} ({direction} by {size})"
    else:
        yield _difference_text(gap, wording)
    if gap.saving is not None and not _is_tie(gap):
        yield _saving_text(gap.saving)
    if gap.faults_cost_tokens:
        yield _total_tokens_text(gap)
    yield from _side_effects(gap)


def _detail(gap: Gap, wording: Wording, where: str = "") -> str:
    has_failures = bool(gap.first.failed or gap.second.failed)
    survivors = " in the seeds that did not fail" * has_failures
    pair = _sentence_case(f"{gap.first.name} against {gap.second.name}{survivors}{where}")
    needed = gap.seeds_needed() if _is_tie(gap) and not has_failures else None
    more = ""
    if needed:
        seeds = f"{float(f'{needed:.2g}'):,.0f} seeds"
        more = f" About {seeds} would resolve a difference of that size, with {100 * POWER:.0f} % power."
    return f"{pair}: it {listed([*_clauses(gap, wording)])}.{more}"


def _basis(gaps: Sequence[Gap], judge: Judge) -> str:
    if not gaps:
        return ""
    fewest, most = min(gap.seeds for gap in gaps), max(gap.seeds for gap in gaps)
    if most == 1:
        return "An interval needs two seeds of each configuration."
    count = f"{most}" if fewest == most else f"{fewest} to {most}"
    are_paired = all(gap.difference.method == PAIRED for gap in gaps if gap.seeds > 1)
    seeds = f"{count} paired seeds" if are_paired else f"at least {fewest} seeds of each configuration"
    together = f", for all {judge.criterion.pairs} comparisons at once" if judge.criterion.pairs > 1 else ""
    return f"± gives the {100 * judge.criterion.level:.4g} % interval over {seeds}{together}."
