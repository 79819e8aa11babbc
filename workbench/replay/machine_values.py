"""Check of the values that the parts in the syncer's machine logged, such as a policy or a rule for weights."""

from __future__ import annotations

import xarray as xr

from workbench.algorithms.logged.entries import LOGGED, get_entries
from workbench.replay.machines import rerun_machines
from workbench.replay.program import ProgramStep
from workbench.replay.report import DifferenceLog
from workbench.tape.slices.tape import sliced


def compare_machine_values(findings: DifferenceLog, tape: xr.DataTree) -> None:
    """Run the machines again if their parts logged anything: a replay of the arithmetic never calls those parts."""
    details = sliced(tape).details.search(LOGGED)
    if not any(entry.get("machine") for detail in details.values() for entry in get_entries(detail)):
        return
    report = rerun_machines(tape)
    if report.first_difference is not None:
        event = min(report.compared, report.records - 1)
        step = ProgramStep(event, tape.wb.records()[event])
        findings.contradiction(step, "protocol", f"the state machines differ ({report.first_difference})")
