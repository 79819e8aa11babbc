"""The effects of a timeline, from the findings that are stored with its run."""

import math

import msgspec
import xarray as xr

from workbench.analysis.tables import tables_of
from workbench.effects.findings import PAIRS, CostRow, EffectFinding, read_findings
from workbench.reporting.result_table import ResultRow, ResultTable
from workbench.reporting.side_effects import format_step_ratio
from workbench.tape.run_files import folder_of
from workbench.tape.run_folder import RunFolder
from workbench.views.result import table_html
from workbench.views.timeline.model import EffectTrack

TABLES_MAX = 40
"""Most stored effects that come with their tables, which would crowd the tracks out of a notebook's output."""


def read_effect_tracks(tape: xr.DataTree) -> list[EffectTrack]:
    """Return the effects that a page or `workbench.effect` has computed for a run; none for a tape in memory."""
    findings = read_tape_findings(tape)
    return [build_effect_track(finding, with_table=len(findings) <= TABLES_MAX) for finding in findings]


def read_tape_findings(tape: xr.DataTree) -> list[EffectFinding]:
    """Return the best stored finding on each fault or change whose effect was computed; none for a tape in memory.

    Only findings of the last merge's epoch count, since a resume may take merges back.
    """
    folder = folder_of(tape)
    merges = tables_of(tape).sliced["merges"]
    if folder is None or not merges.count or not RunFolder(folder).effects.is_dir():
        return []
    last_epoch = int(merges["epoch"][merges.count - 1])
    return read_findings(folder, last_epoch, tape.attrs.get("run_id"))


def build_effect_track(finding: EffectFinding, with_table: bool = True) -> EffectTrack:
    """Return a finding as a timeline shows it. Without ``with_table``, its table is empty.

    A finding on the lasting cost of a fault may also have the cost while the fault lasted: as the sentence ``interim``,
    and as ``interim_rows``.
    """
    rows = []
    interim = finding.interim
    if with_table and finding.rows:
        rows = [_to_result_row(row) for row in (*finding.interim_rows, *finding.rows)]
        if finding.interim_rows:  # the table has them, so the sentence is not needed
            interim = ""
    summary = finding.summary or "answered"
    if finding.is_outdated:
        summary = "outdated"
    return {
        "incident": finding.incident,
        "name": finding.name,
        "sentence": finding.sentence,
        "summary": summary,
        "remarks": _list_remarks(finding),
        "is_whole": finding.is_whole,
        "while_it_lasted": finding.while_it_lasted,
        "is_outdated": finding.is_outdated,
        "interim": interim,
        "table_html": str(table_html(ResultTable(rows=tuple(rows), difference_head="cost"))),
        "notes": finding.notes,
        "basis": finding.basis,
        "level": finding.level,
        "caveats": finding.caveats,
        "pairs": finding.pairs,
        "horizon": finding.horizon,
        "band": msgspec.structs.asdict(finding.band),
        "again": _label_next_question(finding),
    }


def _label_next_question(finding: EffectFinding) -> str:
    """Return the label of the button that would improve a finding; "" if nothing would."""
    if finding.is_outdated:
        return "Ask again"
    if finding.pairs < PAIRS:  # it has fewer pairs of runs, with and without the incident, than a page trains
        return "Add pairs"
    if finding.while_it_lasted:  # it has only the mean cost during the incident
        return "Lasting cost"
    if not finding.is_whole:  # it does not reach the end of the run
        return "Look further"
    return ""


def _list_remarks(finding: EffectFinding) -> list[str]:
    """Return what a reader must see beside the cost: how the outer step's length changed, and the gravest caveat."""
    if finding.is_outdated:  # its cost is not shown
        return []
    remarks = []
    if finding.step_ratio is not None:
        remarks.append(f"outer step {format_step_ratio(finding.step_ratio)}")

    caveat = finding.gravest_caveat
    if caveat is None and finding.caveats:  # an earlier release did not rank them
        caveat = finding.caveats[0]
    if caveat:
        remarks.append(f"caveat: {caveat}")
    return remarks


def _to_result_row(row: CostRow) -> ResultRow:
    mean, low, high = (math.nan if value is None else value for value in row.interval)
    return ResultRow(name=row.span, outcome=row.outcome, difference=mean, low=low, high=high)
