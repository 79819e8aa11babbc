"""Results of `why`, the replay page and `inspect` as plain values, to compare two ways of reading a tape."""

from pathlib import Path
from typing import Any

import numpy as np

from workbench.analysis.reports import REPORTS, imported
from workbench.dashboard.replay.recording import STEPS, Recording
from workbench.dashboard.replay.result import interesting_event
from workbench.dashboard.urls import SHOWN
from workbench.views.timeline import merge_window, timeline_data
from workbench.views.timeline.explanation import build_cone
from workbench.views.timeline.tracks import merge_facts


def spread_over(count: int, most: int) -> list[int]:
    return np.unique(np.linspace(0, count - 1, min(count, most)).round().astype(int)).tolist()


def results(path: Path, samples: int) -> dict[str, Any]:
    """Return the results by name, for so many merges, and for a third as many events and windows."""
    recording = Recording(path)
    tape = recording.tape
    merges = recording.tape["merges"].sizes["merge"]
    values: dict[str, Any] = {}
    for merge in spread_over(merges, samples):
        values[f"facts {merge}"] = merge_facts(tape, merge), merge_window(tape, merge // 2, merge)
        if "why" not in tape.wb.unsupported:
            values[f"why {merge}"] = tape.wb.why(merge).to_dict()
        if "rounds" not in tape.wb.unsupported:
            values[f"critical path {merge}"] = tape.wb.critical_path(merge).to_dict()
    for event in spread_over(recording.count, samples // 3):
        values[f"cursor {event}"] = _at_cursor(recording, event)
    values["whole timeline"] = timeline_data(tape, explained=0, merges_max=20, steps_max=50)
    span_s = values["whole timeline"]["span"][1]
    for start_s in np.linspace(0, span_s, samples // 3, endpoint=False).tolist():
        for width_s in (span_s / 200, span_s / 7):
            values[f"timeline {start_s} {width_s}"] = timeline_data(tape, start_s, start_s + width_s, explained=0)
    values["opening"] = interesting_event(recording), recording.places("exclusion").tolist()
    if tape.attrs.get("imported"):
        return values | {"imported": imported(tape)}
    return values | {name: report(tape) for name, report in REPORTS.items()}


def _at_cursor(recording: Recording, event: int) -> dict[str, Any]:
    tape = recording.tape
    time_s = float(recording.time_s[event])
    details = recording.event_details(event, show=SHOWN[event % len(SHOWN)], learner=event % 3 - 1, depth=2)
    return {
        "moment": details.moment.to_dict(),
        "details": (details.rows, details.counts, details.arrows, details.mark),
        "record": repr(recording.record(event)),
        "cone": build_cone(tape, event),
        "cut": tape.wb.cut(time_ns=int(recording.column("time_ns")[event])).lengths,
        "at time": recording.at_time(time_s),
        "steps": [recording.step(event, by, forward, 0) for by in (*STEPS, "lane") for forward in (False, True)],
    }
