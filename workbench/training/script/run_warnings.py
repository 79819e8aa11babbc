"""Warnings about a script that arise while its run goes on: those of its copies, wrong rates, and skipped data."""

from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np

from workbench.config import from_toml
from workbench.training.script.file_view.changed_files import shared_files_warning
from workbench_loop.script_warnings import read_stored_warnings

if TYPE_CHECKING:
    import xarray as xr

TOLERANCE = 1e-3
STEPS_MIN = 4
"""A live change of the rate reaches the learners a few steps apart."""
SKIPPED_SHARE_MIN = 0.1
"""Share of the batches of all epochs from which it is worth a warning that learners skipped them."""
RATE_ADVICE = (
    "compute the rate from the step or epoch that the learner yields; "
    "if it depends on losses, keep that state in a dict, and give that to join in carry="
)
"""A carried count of updates would not do: it falls behind the global step when a learner skips steps."""


def copy_warnings(run: Path) -> list[str]:
    """Return the distinct warnings of the copies on this machine."""
    return list(
        dict.fromkeys(line for folder in sorted(run.glob("script/*/")) for line in read_stored_warnings(folder))
    )


def final_warnings(run: Path, tape: xr.DataTree) -> list[str]:
    """Return the warnings of a run that is over, without those that it gave at its start."""
    if not (script := tape.attrs.get("script")):
        return []
    steps = tape["steps"].dataset
    global_steps = steps["g"].values
    learning_rates = steps["learning_rate"].values
    processes = np.stack([steps["learner"].values, steps["incarnation"].values], axis=1)
    process_numbers = np.unique(processes, axis=0, return_inverse=True)[1].reshape(-1)
    has_scheduler = bool(script.get("cadences"))  # the client sets its rates, which may well rise again
    restarted = "" if has_scheduler else restarted_rate_warning(global_steps, learning_rates, process_numbers)
    lines = [*copy_warnings(run), restarted or unequal_rates_warning(global_steps, learning_rates)]
    lines.append(shared_files_warning(run))
    if script.get("shape", {}).get("batches"):  # without epochs a learner reads on from its own position
        learners = from_toml(tape.attrs["config"]).learners
        lines.append(skipped_batches_warning(global_steps, steps["learner"].values, learners))
    return [line for line in lines if line and line not in script.get("warnings", ())]


def first_batch_warning(trial_digest: str | None, run_digest: str | None) -> str:
    """Return a line if the first batch of learner 0 differs from that of the trial, else "".

    Seed the code that splits, shuffles or augments the data.
    """
    if trial_digest in (None, run_digest):
        return ""
    return (
        "the script's first batch differs from one start to the next, so its copies may overlap or train on each "
        "other's validation data, and a replay will differ; seed what splits, shuffles or augments the data"
    )


def outdated_carry_warning(is_current: bool, source: str) -> str:
    """Return a line if no learner is left at the end, and no checkpoint has the final weights, else "".

    The code after the loop then has older ``carry`` objects and integer buffers, so do not rely on an EMA that it
    saves.
    """
    if is_current:
        return ""
    return f"no learner was left, so the code after the loop had the carry= and integer buffers of {source}"


def changed_code_warning(name: str, recorded: str, present: str) -> str:
    """Return a line if a module of the script or the version of a library has changed since the run began, else "".

    Restore it, or a replay may differ.
    """
    return "" if recorded == present else f"the script's {name} is not that with which the run began"


def skipped_batches_warning(global_steps: np.ndarray, step_learners: np.ndarray, learners: int) -> str:
    """Return a line if slow or dead learners left out a tenth of the batches of the epochs or more, else "".

    No batch is left out if the script reads ``batches`` inside ``steps``.

    ``global_steps`` and ``step_learners`` are (step,).

    >>> "25 %" in skipped_batches_warning(np.array([0, 1, 2, 3, 0, 3]), np.array([0, 0, 0, 0, 1, 1]), 2)
    True
    >>> skipped_batches_warning(np.array([0, 1, 0, 1]), np.array([0, 0, 1, 1]), 2)
    ''
    """
    if not len(global_steps):
        return ""
    batch_count = learners * (global_steps.max() + 1)
    taken = np.unique(learners * global_steps + step_learners)  # an added learner has batches of the next turn
    share = 1 - np.count_nonzero(taken < batch_count) / batch_count
    if share < SKIPPED_SHARE_MIN:
        return ""
    return (
        f"{100 * share:.0f} % of the batches of the epochs so far were left out, because a learner that is slow or "
        "down skips global steps; under DDP it would have held the others up"
    )


def restarted_rate_warning(global_steps: np.ndarray, learning_rates: np.ndarray, processes: np.ndarray) -> str:
    """Return a line if a restarted copy went back in the learning rate schedule, else "".

    Compute the learning rate from the step or the epoch, or put its state into ``carry=``.

    The arguments are (step,), in the order of the tape; ``processes`` has a number for each start of a copy.

    >>> steps, processes = np.arange(4), np.array([0, 0, 1, 1])
    >>> schedules = ([4, 2, 1, 1], [4, 2, 4, 2], [4, 2, 3, 1], [1, 2, 3, 4], [1, 2, 1, 2])
    >>> [bool(restarted_rate_warning(steps, np.array(rates), processes)) for rates in schedules]
    [False, True, True, False, True]
    """
    has_rate = np.isfinite(learning_rates)
    steps = global_steps[has_rate]
    rates = learning_rates[has_rate]
    _, starts, processes = np.unique(processes[has_rate], return_index=True, return_inverse=True)
    for start in np.sort(starts):
        step = steps[start]
        rate = rates[start]
        is_earlier = steps[:start] <= step
        history = rates[:start][is_earlier][np.unique(steps[:start][is_earlier], return_index=True)[1]]
        is_witness = (steps == step) & (steps[starts][processes] < step)  # a copy that came through this step
        if _goes_back(history, rate) and not np.isclose(rates[is_witness], rate, TOLERANCE, 0).any():
            return (
                f"a restart or a resume set the learning rate back from {history[-1]:.3g} to {rate:.3g} at global step "
                f"{step:,}; {RATE_ADVICE}"
            )
    return ""


def _goes_back(history: np.ndarray, rate: float) -> bool:
    """Return whether a rate ends the steady decay of the earlier ones (step,), or is the first to begin them anew."""
    if not len(history) or np.isclose(rate, history[-1], TOLERANCE, 0):
        return False
    since_peak = history[history.argmax() :]
    if since_peak[-1] < min(rate, since_peak[0]) and (np.diff(since_peak) <= 0).all():
        return True
    is_first_rate = np.isclose(history, history[0], TOLERANCE, 0)
    has_returned = (np.diff(is_first_rate.astype(int)) > 0).any()
    return bool(np.isclose(rate, history[0], TOLERANCE, 0) and not has_returned)


def unequal_rates_warning(global_steps: np.ndarray, learning_rates: np.ndarray) -> str:
    """Return a line if learners had different learning rates at the same global steps, else "".

    Compute the learning rate from the step or the epoch, and not from a learner's own validation loss.

    Both arguments are (step,).

    >>> steps = np.tile(np.arange(5), 2)
    >>> [bool(unequal_rates_warning(steps, rates)) for rates in (0.5**steps, np.repeat([1.0, 0.1], 5), steps * np.nan)]
    [False, True, False]
    """
    order = np.lexsort((learning_rates, global_steps))
    steps = global_steps[order]
    rates = learning_rates[order]
    unequal = np.unique(steps[1:][(np.diff(steps) == 0) & (np.diff(rates) > TOLERANCE * np.abs(rates[1:]))])
    if len(unequal) < STEPS_MIN:
        return ""
    return (
        f"the script's copies had unequal learning rates at {len(unequal):,} global steps, first at {unequal[0]:,}; "
        f"{RATE_ADVICE}"
    )
