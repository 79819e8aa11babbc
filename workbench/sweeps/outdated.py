"""Outdated runs in the folder of a sweep: they are kept and marked, and shown only until a valid one exists."""

from collections import Counter
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path

from workbench.analysis.run_sets.sweep_files import (
    CRASHED,
    FINISHED,
    INPUTS,
    OUTDATED_NOTE,
    RESULT,
    outcome_of,
    read_inputs,
    read_json,
    write_versioned,
)
from workbench.sweeps.results import TrainedCells
from workbench.sweeps.run_result import SweepRunResult
from workbench.sweeps.training import RunSpec, SweepCell, changed_inputs_of, file_name, result_of, stored_result
from workbench.tape.validity import ARITHMETIC, CONFIG, DEVICES, UNKNOWN, changed_inputs, mixed_inputs
from workbench.utils.files import write_private

OUTDATED_BY = "outdated_by"
"""Attribute of the Dataset that a page shows: the inputs that have changed since its runs were trained."""


def forget_outputs(results: Mapping[RunSpec, SweepRunResult]) -> None:
    """Take a script's outputs from the inputs of its failed runs, which named them, but ended before writing them."""
    finished = [Path(order.folder) for order, result in results.items() if outcome_of(result) == FINISHED]
    read = {name for folder in finished for name in read_inputs(folder)}
    for folder in {Path(order.folder) for order in results}.difference(finished) if finished else ():
        if outputs := {path for path in changed_inputs_of(folder) if path not in read and not path.endswith(".py")}:
            inputs = {name: value for name, value in read_inputs(folder).items() if name not in outputs}
            write_versioned(folder / INPUTS, inputs)


def mark_outdated(out: Path, orders: Collection[RunSpec]) -> None:
    """Mark the runs in a folder that have the settings of these, with any seed, but other inputs."""
    asked = {order.inputs[CONFIG]: order.inputs for order in orders}
    for folder in (path.parent for path in out.glob(f"*/{INPUTS}")):
        inputs = read_inputs(folder)
        if inputs.get(CONFIG) not in asked:
            continue
        with suppress(OSError):  # a folder that cannot be written still serves its cached results
            if changed := changed_inputs(inputs, asked[inputs[CONFIG]]):
                write_private(folder / OUTDATED_NOTE, "\n".join(changed).encode(errors="replace"))
            else:
                (folder / OUTDATED_NOTE).unlink(missing_ok=True)
    _mark_unrecorded(out, {Path(order.folder).name for order in orders})


def _mark_unrecorded(out: Path, folder_names: set[str]) -> None:
    """Mark the runs of earlier releases that these replace. They record no settings, so their names must tell."""
    combinations = {name.rpartition("seed-")[0] for name in folder_names}
    for path in out.glob(f"*seed-*/{RESULT}"):
        folder = path.parent
        is_replaced = folder.name not in folder_names and folder.name.rpartition("seed-")[0] in combinations
        if is_replaced and CONFIG not in read_inputs(folder) and outcome_of(read_json(path)) != CRASHED:
            with suppress(OSError):
                write_private(folder / OUTDATED_NOTE, ARITHMETIC.encode())


def stored_runs(orders: Mapping[SweepCell, RunSpec]) -> TrainedCells:
    """Return the valid results, for display. If there is none, return the latest ones that share their inputs."""
    runs: TrainedCells = {cell: (order, result_of(order)) for cell, order in orders.items()}
    if any(result for _, result in runs.values()):
        return runs
    names = Counter(map(file_name, orders))
    cells = {
        path: cell
        for cell, order in orders.items()
        if names[file_name(cell)] == 1
        for path in Path(order.folder).parent.glob(f"{file_name(cell)}_*/{RESULT}")
    }
    shown: list[dict[str, str]] = []
    for path in sorted(cells, key=lambda path: -path.stat().st_mtime_ns):
        order, result = runs[cells[path]]
        # Runs of one name but other settings must not mix either.
        inputs = read_inputs(path.parent)
        inputs[cells[path].name] = inputs.get(CONFIG, UNKNOWN)
        if result is None and (inputs in shown or not mixed_inputs([*shown, inputs])):
            runs[cells[path]] = order._replace(folder=str(path.parent)), stored_result(path.parent)
            shown.append(inputs)
    return runs


def outdated_by(runs: TrainedCells) -> list[str]:
    """Return the inputs that have changed since these results were trained; they may be shown on any device."""
    changed = []
    for order, result in runs.values():
        if outcome_of(result) not in ("", CRASHED):
            asked = {name: value for name, value in order.inputs.items() if name != DEVICES}
            changed += changed_inputs({ARITHMETIC: UNKNOWN, **read_inputs(Path(order.folder))}, asked)
    return list(dict.fromkeys(changed))
