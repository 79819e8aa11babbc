"""`train_tiny`: a run in virtual time that raises where an ordinary one would warn and go on."""

import atexit
import os
import shutil
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Unpack

import xarray as xr

from workbench.algorithms.custom_parts import RuleFailed
from workbench.algorithms.part_errors import keep_last_error
from workbench.analysis.metrics.failures import find_failures
from workbench.analysis.reports import unexpected_incidents
from workbench.config import RunConfig
from workbench.config.arguments import ConfigLike
from workbench.config.completion import offer_keywords_of
from workbench.config.keywords import RunKeywords, collect_run_settings
from workbench.errors import ConfigError
from workbench.faults.kinds import NO_FAULTS
from workbench.faults.scenario import FaultPlanLike, build_fault_plan
from workbench.health.failure_text import describe_nonfinite_losses, describe_skipped_merges
from workbench.run_plan import build_run_config
from workbench.testing.failures import CheckFailed
from workbench.testing.invariants import TrainingInvariantChecker
from workbench.testing.tiny import build_tiny_config
from workbench.utils.call_scope import call_scope
from workbench.utils.formatting import plural
from workbench.views.incident_text import uninjected_text
from workbench.virtual.fuzz.journal_checks import InvariantBroken
from workbench.virtual.results import PartsKeepFailing, RunFailed, RunLost, TrainedRun
from workbench.virtual.train import train_config


@offer_keywords_of(collect_run_settings)
@call_scope()
def train_tiny(
    config: ConfigLike | None = None,
    out: str | Path | None = None,
    faults: FaultPlanLike = NO_FAULTS,
    trust: bool = False,
    **settings: Unpack[RunKeywords],
) -> TrainedRun:
    """Train a tiny model in virtual time, and raise if a part fails, a merge is skipped or an invariant breaks.

    By default four learners train a transformer of width 16 for 24 merges, which take about five virtual seconds.

    Parameters
    ----------
    config : RunConfig, str, path or mapping, optional
        A `RunConfig`, the name of a preset or a TOML file replaces the tiny defaults. A dict changes them.
    out : path, optional
        Folder in which to keep the run. By default it is in a temporary one, which is removed when Python exits.
    faults, trust, **settings
        As for `workbench.train_virtual`.

    Returns
    -------
    TrainedRun
        The finished run, with its ``tape``.

    Raises
    ------
    CheckFailed
        Its ``check`` is ``failed_part``, ``skipped_merge``, ``invariant``, ``finite_loss``, ``run_ends`` if the run
        diverged or stalled, or ``faults_injected`` if it ended before a fault. A part's error is the ``__cause__``.
    ConfigError
        No run could start with these settings.

    Examples
    --------
    >>> kill = {"kind": "kill", "learner": 1, "at_s": 1.0, "down_s": 1.0}
    >>> run = wb.testing.train_tiny(merge="mean", faults=[kill])  # doctest: +SKIP
    """
    __tracebackhide__ = True
    tiny_config = build_tiny_config(config, collect_run_settings(**settings))
    run_config = build_run_config(tiny_config, {}, clock="virtual", trust=trust)
    inputs = _describe_run(run_config, faults)
    if out is None:
        out = _make_temporary_folder()

    with keep_last_error() as part_errors:
        try:
            run = train_config(run_config, out, faults, progress=None, build_observer=TrainingInvariantChecker)
        except InvariantBroken as error:
            advice = "report it as a bug of the workbench, since no part should be able to cause it"
            raise CheckFailed(f"the protocol broke an invariant: {error}", "invariant", inputs, advice) from error
        except ConfigError as error:
            if not isinstance(error.__cause__, RuleFailed):
                raise
            raise CheckFailed(str(error), "failed_part", f"a trial call before {inputs}") from _last(part_errors)
        except RunLost as error:
            if isinstance(error, RunFailed):
                _check_parts(error.run.tape, inputs, part_errors)
            check = "failed_part" if isinstance(error, PartsKeepFailing) else "run_ends"
            raise CheckFailed(str(error), check, inputs) from _last(part_errors)

    tape = run.tape
    _check_parts(tape, inputs, part_errors)
    _check_outcome(tape, inputs)
    return run


def _check_parts(tape: xr.DataTree, inputs: str, part_errors: Sequence[BaseException]) -> None:
    """Raise `CheckFailed` if a part has failed in a run; ``part_errors`` holds the last of their exceptions."""
    __tracebackhide__ = True
    failures = find_failures(tape)
    if not failures["failed_parts"]:
        return

    lines = [f"{row['place']}: {row['error']} ({plural(row['times'], 'time')})" for row in failures["failed_parts"]]
    if failures["skipped_merges"]:
        lines.append(describe_skipped_merges(failures["skipped_merges"]))
    raise CheckFailed("\n".join(lines), "failed_part", inputs) from _last(part_errors)


def _check_outcome(tape: xr.DataTree, inputs: str) -> None:
    """Raise `CheckFailed` for a skipped merge, a last loss that is not finite, or a fault that never came."""
    __tracebackhide__ = True
    failures = find_failures(tape)
    if failures["skipped_merges"]:
        raise CheckFailed(describe_skipped_merges(failures["skipped_merges"]), "skipped_merge", inputs)
    if failures["nonfinite_losses"]:
        raise CheckFailed(describe_nonfinite_losses(failures["nonfinite_losses"]), "finite_loss", inputs)

    uninjected = unexpected_incidents(tape)["faults_unstruck"]
    if uninjected:  # the test would pass without having tested them
        problem = f"never injected: {uninjected_text(uninjected)}"
        raise CheckFailed(problem, "faults_injected", inputs, "plan the fault earlier, or raise rounds")


def _last(part_errors: Sequence[BaseException]) -> BaseException | None:
    return part_errors[-1] if part_errors else None


def _describe_run(config: RunConfig, faults: FaultPlanLike) -> str:
    kinds = [fault.kind for fault in build_fault_plan(faults, config).faults]
    fault_text = f"the faults {', '.join(dict.fromkeys(kinds))}" if kinds else "no fault"
    return f"a run of {plural(config.learners, 'learner')} with a quorum of {config.quorum}, and {fault_text}"


def _make_temporary_folder() -> Path:
    """Return a new folder that lasts as long as this process, since a tape reads its files only when it is asked."""
    folder = Path(tempfile.mkdtemp(prefix="workbench-test-"))
    atexit.register(_remove_folder, folder, os.getpid())
    return folder / "run"


def _remove_folder(folder: Path, owner_pid: int) -> None:
    if os.getpid() == owner_pid:  # a forked child inherits the handlers
        shutil.rmtree(folder, ignore_errors=True)
