"""The effects of a timeline, from the findings that are stored with its run."""

from __future__ import annotations

import msgspec
import xarray as xr

from workbench.analysis.tables import tables_of
from workbench.effects.findings import PAIRS, EffectFinding, read_findings
from workbench.tape.run_files import folder_of
from workbench.tape.run_folder import RunFolder
from workbench.views.timeline.model import EffectTrack


def stored_effects(tape: xr.DataTree) -> list[EffectTrack]:
    """Return the effects that a page or `workbench.effect` has computed for a run; none for a tape in memory."""
    folder, merges = folder_of(tape), tables_of(tape).sliced["merges"]
    if folder is None or not merges.count or not RunFolder(folder).effects.is_dir():
        return []
    epoch = int(merges["epoch"][merges.count - 1])
    return [effect_track(finding) for finding in read_findings(folder, epoch, tape.attrs.get("run_id"))]


def effect_track(finding: EffectFinding) -> EffectTrack:
    again = "" if finding.is_whole else "Look further"
    if finding.while_it_lasted:
        again = "Lasting cost"
    if finding.pairs < PAIRS:
        again = "Add pairs"
    return {
        "incident": finding.incident,
        "name": finding.name,
        "sentence": finding.sentence,
        "summary": "outdated" if finding.is_outdated else finding.summary or "answered",
        "is_whole": finding.is_whole,
        "while_it_lasted": finding.while_it_lasted,
        "is_outdated": finding.is_outdated,
        "interim": finding.interim,
        "level": finding.level,
        "caveats": finding.caveats,
        "pairs": finding.pairs,
        "horizon": finding.horizon,
        "band": msgspec.structs.asdict(finding.band),
        "again": "Ask again" if finding.is_outdated else again,
    }
