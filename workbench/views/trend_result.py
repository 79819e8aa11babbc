"""A verdict along an axis as HTML, for the study page and a shared file: its claim, its figure, and its table."""

from markupsafe import Markup

from workbench.analysis.run_sets.rules_of_thumb import RuleOfThumb
from workbench.sweeps.verdicts import Verdict
from workbench.views.map_result import rule_html, varied_html
from workbench.views.markup import html
from workbench.views.result import result_html
from workbench.views.sharing.document import figure_html
from workbench.views.trends import CAPTION, trend


def trend_figure_html(answer: Verdict) -> Markup:
    """Return the figure of a verdict's trends; nothing if it has none."""
    if not answer.trends:
        return Markup()
    return figure_html(trend(answer), CAPTION)


def trend_result_html(answer: Verdict, figure: str, rule: RuleOfThumb | None = None) -> Markup:
    """Return the finding of a verdict with its figure, and the folded note on other settings that vary.

    Parameters
    ----------
    answer
        The verdict.
    figure
        The result of `trend_figure_html`.
    rule
        The rule of thumb of a stored trend. It comes first, with the figure, and the finding follows.
    """
    # The note on other settings that vary leaves the finding, since it stands folded at the end.
    notes = tuple(note for note in answer.finding.notes if note != answer.varied_note)
    finding = answer.finding._replace(notes=notes)
    if rule is None:
        result = html(t'<div class="map" style="display:block">{result_html(finding, figure)}</div>')
    else:
        result = rule_html(rule, figure) + result_html(finding)
    return result + varied_html(answer.varied_note)
