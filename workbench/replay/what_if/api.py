"""`what_if`: rerun a recorded run with something changed."""

import logging
from collections.abc import Callable, Mapping, Sequence
from copy import replace
from functools import lru_cache
from pathlib import Path
from typing import Any, Unpack

import xarray as xr

from workbench.config import from_toml
from workbench.config.arguments import join_changes
from workbench.config.completion import offer_keywords_of
from workbench.config.footprint import Work
from workbench.config.keywords import WhatIfKeywords, collect_what_if_settings
from workbench.config.typed_settings import read_settings
from workbench.errors import ConfigError
from workbench.faults.counts import check_fault_counts
from workbench.faults.kinds import Fault
from workbench.faults.scenario import FaultPlanLike, build_faults
from workbench.health.failure_warnings import FailureWarner
from workbench.replay.environment import admit_parts, check_room_for
from workbench.replay.stored_checkpoints import UnusableCheckpoint
from workbench.replay.what_if.answer import Answer, answer
from workbench.replay.what_if.answer_folder import keep_only_complete_runs, remove_unfinished_runs
from workbench.replay.what_if.parent import open_parent
from workbench.replay.what_if.plan import NeedsSimulation, WhatIfPlan, WhatIfQuestion
from workbench.replay.what_if.planner import Planner
from workbench.replay.what_if.result import WhatIf
from workbench.tape.run_files import describe_changed_parts
from workbench.tape.run_folder import check_free, reserved_folder
from workbench.utils.call_scope import call_scope
from workbench.utils.limits import PLANNED_FAULTS_MAX, SEEDS_MAX, check_count, check_optional_number, take_values
from workbench.utils.logs import log_notes
from workbench.utils.paths import PathArgument
from workbench.utils.progress import resolve_progress
from workbench.utils.scalars import takes_table_values

__all__ = ["WhatIf", "what_if"]

type Progress = Callable[[int, int], None]
"""Function that takes the merges that are done, and the run's stored ``rounds``."""

logger = logging.getLogger(__name__)


@offer_keywords_of(collect_what_if_settings)
@call_scope()
@takes_table_values
def what_if(
    run: PathArgument | xr.DataTree,
    changes: Mapping[str, Any] | None = None,
    /,
    *,
    seeds: int = 1,
    from_round: int | None = None,
    without: Sequence[int | str] | int | None = (),
    moved: Mapping[int, float] | None = None,
    added: FaultPlanLike | Sequence[Fault] = (),
    resimulate: bool = False,
    out: str | Path | None = None,
    path: str = "",
    progress: Progress | None = None,
    trust: Any = False,
    **values: Unpack[WhatIfKeywords],
) -> WhatIf:
    """Rerun a recorded run with something changed; the answer is a run of its own.

    A change of arithmetic, such as the merge rule, the outer optimiser or a learning rate, keeps the recorded schedule.
    The training is recomputed, which gives one exact answer. A change of the schedule, such as the quorum, the grace
    window or a fault, runs the protocol's state machines on their recorded inputs until one acts differently. From
    there the run is simulated in virtual time with the recorded durations, and missing ones are drawn at random.

    A change that comes late in the run is recomputed from the nearest checkpoint before it whose files have the tape's
    digests; ``start`` of the answer names it. The earlier past is shared with the parent, and not read.
    `workbench.effect` gives the cost of a change with an interval.

    With ``method=`` the answer is a virtual twin: that method runs from the start on the recorded step times, links and
    failures. ``sync_interval``, ``fragments``, ``overlap`` and ``inner.optimizer`` can then change too.

    Parameters
    ----------
    run : path or xarray.DataTree
        Run folder, tape, or an open tape.
    changes, **values
        Keys of the configuration with their new values; dotted ones in ``changes``.
    seeds : int
        Number of answers, each with other random durations. A change of arithmetic always has a single answer.
    from_round : int, optional
        Number of the round from which the change applies, to the settings that held then. If a resume repeated
        that round, the repetition is meant. This does not move faults, which have their own times.
    without : sequence of int or str
        Faults to remove: numbers, kinds (``"kill"``) or kinds at a learner (``"kill:2"``). Outages go by their
        kinds, whoever caused them: ``"hang"``, ``"hang:2"``, its first ``"hang:2:1"``, or ``"death:syncer"``. A live
        change of settings is named by a setting that it changed (``"grace"``) or by its number (``"change:1"``).
    moved : mapping of int to float, optional
        Fault by number to the time at which it is injected instead [s from the start of training].
    added : path, or sequence of dict or Fault, optional
        Faults to add, as ``faults`` of `workbench.launch`; their times count from the start of training.
    resimulate : bool
        Simulate from the start, whatever is changed. Without a change this tests the timing model: ``calibration``
        compares the merges with the parent's.
    out : path, optional
        Folder of the answer, or of ``seed-0``, ``seed-1``, … with several seeds; by default the next free one below
        ``runs/``.
    path : str, optional
        Folder of the parent, if ``run`` is an open tape.
    progress : callable, optional
        Called repeatedly with (merges done, the run's ``rounds``). Those are 10**9 if only a budget ends the run.
    trust : bool, function or list of functions
        Allows functions that are stored with the run to be executed; see `workbench.replay`.

    Returns
    -------
    WhatIf
        The answer. Print it for the finding. ``tape`` is that of its run, ``route`` says how it was made, and
        ``caveats`` what it assumes.

    Raises
    ------
    TapeError
        There is no tape, or it lacks what the question needs.
    ConfigError
        The setting cannot be changed in a what-if, or a key, value, fault or outage is unknown. With the code
        ``idle_setting``, all changed settings have no effect beside the others, as ``grace_s`` with ``grace="none"``.
        With ``wrong_incidents``, the answer lacks a fault or outage that it should keep, or has a removed one.
    ReplayDiffers
        The run's past does not come out as recorded, and no other hardware explains that. The message names the step.
    StorageFull, KeyboardInterrupt
        On a full disk, or on Ctrl-C. Finished answers are kept and named, and the others are removed.

    Notes
    -----
    The header of an answer names its parent, and the event at which the two runs begin to differ. A change of
    arithmetic is not exact if the new values alter a decision of the protocol, for example when a guard refuses another
    contribution. On another kind of device no answer is exact. The parent is then recomputed too, into the folder
    ``recomputed-parent`` of the answer. The answer is compared with that recomputed run, and has the caveat
    ``other_device``. The parent's later live changes are applied again, even those of the setting that you ask about.
    ``changed_again`` of the answer lists those. If the parent is still running, the answer covers its merges so far.

    A run of earlier rules of the protocol is simulated from the start under today's, whatever is changed. So is its
    ``recomputed-parent``, with which the answer is compared. The caveat ``other_revision`` says so.

    A checkpoint is used for ``from_round``, for changed faults, and for changes of ``rounds``, ``quorum``,
    ``eligibility`` and ``grace``. Other changes act from the first merge on, and the route ``simulate`` never uses a
    checkpoint. Each answer about a script starts from the initial weights. An answer remains usable if you delete its
    parent. It has only the checkpoint at which it began, and cannot be resumed.

    The recomputed past is compared with the tape, as a replay does: the loss and tokens of each step, and the norm and
    hashes of each merge. Other metrics, such as a speed that a script logs, are not compared. In the run's own
    environment, or after an edit of its script, any differing bit raises ``ReplayDiffers``. A common cause is a script
    that loads its own last checkpoint when it starts. Remove that file, and ask again. In another environment, a
    difference above 1e-6 gives the caveat ``other_device``. A what-if without any change does not stop, but counts the
    records that differ.

    Examples
    --------
    >>> import tempfile
    >>> import workbench as wb
    >>> folder = tempfile.TemporaryDirectory()
    >>> config = wb.preset("tiny-4").set(rounds=8, model_layers=1, model_width=16, fragments=2, sync_interval=4)
    >>> run = wb.train_virtual(config, f"{folder.name}/run")
    >>> answer = wb.what_if(run, merge="mean", out=f"{folder.name}/with-mean")
    >>> answer.route, answer.exact, answer.changes
    ('recompute', True, {'merge': 'mean'})
    >>> folder.cleanup()
    """
    progress = resolve_progress(progress)
    changes = join_changes(changes, collect_what_if_settings(**values))
    check_count("seeds", seeds, SEEDS_MAX)
    if out is not None:
        check_free(Path(out))
    tape, path = open_parent(run, path)
    admit_parts(tape, trust)
    question = replace(build_question(tape, changes, from_round, without, moved, added), resimulate=resimulate)
    check_room_for(tape, Work.WHAT_IF)

    @lru_cache(maxsize=1)  # so that the same numbers are reported only once
    def report_progress(merges: int, total: int) -> None:
        if progress is not None:
            progress(merges, total)

    with reserved_folder(out, "what-if") as folder, keep_only_complete_runs(folder) as complete_runs:
        existed = folder.exists()

        def attempt(plan: WhatIfPlan) -> Answer:
            """Answer by one plan. If it turns out not to work, remove all that it wrote and raise again."""
            log_notes(logger, plan.check_idle_settings(), logging.WARNING)
            rounds = plan.changes.config.rounds
            try:
                return answer(plan, folder, seeds, complete_runs, lambda merges: report_progress(merges, rounds))
            except UnusableCheckpoint, NeedsSimulation:  # the next plan needs an empty folder
                complete_runs.clear()
                remove_unfinished_runs(folder, complete_runs, existed)
                raise

        (result, child_tapes), passed_over = Planner(tape, path).try_plans(question, attempt)

    notes = describe_changed_parts(tape.attrs, from_toml(tape.attrs["config"]), question.values)
    log_notes(logger, notes, logging.WARNING)
    warner = FailureWarner()
    for child_tape, child in zip(child_tapes, result.runs, strict=True):
        warner.warn_of_tape(child_tape, child)
    return replace(result, start=result.start._replace(passed_over=passed_over))


def build_question(
    tape: xr.DataTree,
    values: Mapping[str, Any],
    from_round: int | None,
    without: Sequence[int | str] | int | None,
    moved: Mapping[int, float] | None,
    added: FaultPlanLike | Sequence[Fault],
) -> WhatIfQuestion:
    """Return the question about a ``tape`` for the arguments of `what_if`; `ConfigError` if one has the wrong form."""
    check_optional_number("from_round", from_round)
    try:
        moved = dict(moved or {})
    except TypeError, ValueError:
        message = f"moved = {moved!r:.60} is no dict; allowed: new times by fault number, as in {{1: 20.0}}"
        raise ConfigError(message, code="wrong_type", key="moved") from None

    if without is None:
        without = ()
    elif isinstance(without, str | int):
        without = (without,)
    without = tuple(take_values("without", without, PLANNED_FAULTS_MAX))

    config = from_toml(tape.attrs["config"])
    added = tuple(build_faults(added, config))
    check_fault_counts(added, config)
    return WhatIfQuestion(read_settings(values), from_round, without, moved, added)
