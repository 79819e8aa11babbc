"""The answer of a map as HTML, for the study page and a shared file: one line, its figure, and the verdicts."""

import itertools
import re
from collections.abc import Sequence

from markupsafe import Markup

from workbench.analysis.run_sets.rules_of_thumb import RuleOfThumb
from workbench.sweeps.maps import StudyMap
from workbench.sweeps.regimes import Regime, gather_caveats
from workbench.sweeps.varied_settings import describe_varied
from workbench.views.map_answer import state_map_answer
from workbench.views.maps import draw_map
from workbench.views.markup import html, join
from workbench.views.result import caveat_html, result_html
from workbench.views.sharing.document import figure_html
from workbench.views.study_text import name_setting

CAPTION = "Difference from the reference, paired by seed. Intervals are corrected for all comparisons in a column."
CLICKABLE_CAPTION = "Paired by seed; intervals are corrected within a column. Click a column to draw its runs below."
TOKEN_RATIO_CAVEAT = "coarse_curves"
"""Code of the caveat about token ratios. Only the regimes' tables show those, so it stands with each table."""
CHOOSE_REGIME = "regime"
"""Name of the message that a click on a tile sends; its ``index`` is that of the regime."""
TILES = re.compile(r'<g id="PatchCollection_1">.*?</g>', re.DOTALL)
"""The group in which matplotlib writes a path for each tile, column by column."""


def map_figure_html(study: StudyMap) -> Markup:
    """Return the figure of a map as inline SVG, with its caption."""
    return figure_html(draw_map(study, provisos=False), CAPTION)


def clickable_map_html(study: StudyMap) -> Markup:
    """Return the figure for a page, where a click on a tile chooses its regime; `outline_regime` marks that one."""
    figure = figure_html(draw_map(study, provisos=False), CLICKABLE_CAPTION)
    tile_numbers = itertools.count()

    def link_tile(_: re.Match[str]) -> str:
        # The tiles come column by column, and each column is a regime.
        index = next(tile_numbers) // len(study.regimes[0].cells)
        return f'<path data-do="{CHOOSE_REGIME}" data-index="{index}" stroke-width="var(--regime-{index}, 0)" '

    linked_figure = TILES.sub(lambda tiles: re.sub("<path ", link_tile, tiles[0]), figure, count=1)
    return Markup(linked_figure)


def outline_regime(study: StudyMap, chosen: int) -> dict[str, str]:
    """Return the styles with which the pane of a `clickable_map_html` outlines one column, without a new figure.

    ``chosen`` is the index of its regime. Each CSS variable is the width of the outline of one column's tiles.
    """
    # Bokeh keeps a style that is no longer given, so each column gets one.
    return {f"--regime-{index}": "1.5px" if index == chosen else "0" for index in range(len(study.regimes))}


def map_result_html(study: StudyMap, figure: str, rule: RuleOfThumb | None = None) -> Markup:
    """Return a map's answer above its figure, and below them the folded verdicts and every caveat once.

    Parameters
    ----------
    study
        The judged map.
    figure
        The result of `map_figure_html` or `clickable_map_html`.
    rule
        The rule of thumb of a stored map, which is then the answer. Without one, the answer is read from the tiles,
        and each regime's claim stands beside them.
    """
    setting = name_setting(study.regime_key)
    if rule is None:
        notes = [(f"{setting}: {regime.name}", regime.finding.warned_claim) for regime in study.regimes]
        answer = _render_answer(state_map_answer(study), figure, notes)
    else:
        answer = rule_html(rule, figure)
    tables = join(_render_verdict(regime, setting) for regime in study.regimes)
    caveats = [caveat for caveat in gather_caveats(study.regimes) if caveat.code != TOKEN_RATIO_CAVEAT]
    varied = varied_html(describe_varied(study.varied, setting))
    caveats_html = join(map(caveat_html, caveats))
    return html(
        t'{answer}<details class="regimes"><summary>Detailed results</summary>{tables}</details>{varied}{caveats_html}'
    )


def varied_html(note: str | None) -> Markup:
    """Return the folded note on all else that changes along a study's axis; nothing without one."""
    if note is None:
        return Markup()
    return html(t'<details class="regimes"><summary>Other settings that vary</summary><p>{note}</p></details>')


def rule_html(rule: RuleOfThumb, figure: str) -> Markup:
    """Return a rule of thumb above a figure, or above the notice that takes its place while the map is read."""
    notes = [("Evidence", _mark_code(rule.evidence)), ("Limits", _mark_code(rule.limits))]
    return _render_answer(_mark_code(rule.advice), figure, notes)


def _render_answer(answer: str, figure: str, notes: Sequence[tuple[str, str]]) -> Markup:
    """Return an answer above a figure, with notes beside the figure. Each note is a heading and a text."""
    entries = join(html(t"<dt>{head}</dt><dd>{text}</dd>") for head, text in notes)
    return html(t'<p class="answer map-answer">{answer}</p><div class="map">{figure}<dl>{entries}</dl></div>')


def _mark_code(text: str) -> Markup:
    """Return a text with the parts between backticks as code."""
    parts = text.split("`")
    parts[1::2] = [html(t"<code>{code}</code>") for code in parts[1::2]]  # text and code alternate
    return join(parts)


def _render_verdict(regime: Regime, setting: str) -> Markup:
    """Return the table of one regime, under its name in place of its claim.

    ``setting`` names the setting whose values are the regimes. Of the caveats, only the one on token ratios is kept,
    since `map_result_html` lists the others once for all regimes.
    """
    caveats = tuple(caveat for caveat in regime.finding.caveats if caveat.code == TOKEN_RATIO_CAVEAT)
    return result_html(regime.finding._replace(claim=f"{setting}: {regime.name}", caveats=caveats))
