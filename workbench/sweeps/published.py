"""Published figures and the margin of parity of a sweep's file, attached to its runs."""

from pathlib import Path

import xarray as xr

from workbench.analysis.run_sets.sweep_files import ARM, SWEEP
from workbench.sweeps.arms import PAPER, SweepArm
from workbench.sweeps.conditions import TIME
from workbench.sweeps.parity import MARGIN, check_margin
from workbench.sweeps.spec import SweepSpec, spec_of

PAPER_HEAD = "the paper"
"""Head of the column of published figures."""


def annotate_runs(runs: xr.Dataset, spec: SweepSpec) -> xr.Dataset:
    """Return runs with what their sweep's spec states beside the settings, as far as it does.

    The published figure of each arm becomes the coordinate `PAPER`. The margin of parity, the note on the paper, the
    question and a budget of equal time become attributes.
    """
    if ARM in runs.dims:
        figures = [spec.arms.get(name, SweepArm()).paper for name in runs[ARM].values.tolist()]
        if any(figures):
            runs = runs.assign_coords({PAPER: (ARM, figures)})

    attrs = {MARGIN: check_margin(spec.margin), PAPER: spec.paper, "question": spec.question}
    if _has_time_budget(spec):
        attrs["budget"] = TIME
    return runs.assign_attrs({name: value for name, value in attrs.items() if value})


def _has_time_budget(spec: SweepSpec) -> bool:
    """Return whether all runs of a sweep have a budget of time. An arm's own budget overrides the sweep's."""
    sweep_budget = spec.conditions.get("budget")
    if not spec.arms:
        return sweep_budget == TIME
    return all(arm.conditions.get("budget", sweep_budget) == TIME for arm in spec.arms.values())


def annotate_from_folder(runs: xr.Dataset, folder: Path) -> xr.Dataset:
    """Apply `annotate_runs` with the sweep's file in a folder, if there is one. No code in that file is executed."""
    path = folder / SWEEP
    if not path.is_file():
        return runs
    return annotate_runs(runs, spec_of(path))


def paper_note(runs: xr.Dataset) -> str:
    """Return the sentence that says what the published figures are; empty without one."""
    note = runs.attrs.get(PAPER)
    if not note:
        return ""
    return f"The paper: {note}"
