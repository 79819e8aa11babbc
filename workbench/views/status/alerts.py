"""Alerts about a live run: conditions that need attention, such as no merge for a while or a disk that is full."""

import math
from collections.abc import Iterator
from typing import NamedTuple

from workbench.health.text import health_notes
from workbench.protocol.syncer.fresh_opt_states import fresh_opt_state_line
from workbench.protocol.syncer_status import StarvedStatus
from workbench.supervisor.status import LearnerProcessStatus, RunStatus
from workbench.utils.formatting import byte_size, seconds
from workbench.views.status.learner_states import name_state
from workbench.views.status.lines import MIRROR_LAG_S, add_remedy, describe_mirror_lag, find_starved_learners
from workbench.views.tape_text import explain_cause, word

WHOLE_RUN = -1
"""The ``learner`` of an alert that concerns no single learner."""
DEAD = ("down", "failed", "lost", "silent")
"""States of a learner, as `name_state` gives them, in which it is missing unplanned."""
DEAD_S = 10.0
"""Time in one of the states `DEAD` that raises an alert [s]."""
STALLED_S = 15.0
"""Time without a merge that raises an alert [s]."""
LOSS_RISE_MAX = 0.2
"""Rise of the validation loss above which a run diverges, as a share of the lowest loss's absolute value."""
FREE_BYTES_MIN = 2 << 30
"""Free space on the run's disk below which it is an alert."""
UNANSWERED_S = 60.0
"""Time without an answer of a run after which it is an alert [s]."""
CHECKPOINT_SLACK_S = 60.0
"""A checkpoint is overdue at twice the age that its schedule allows, plus this [s]."""
OPT_STATE_S = 600.0
"""Time for which a fresh opt_state is an alert [s]."""


class Alert(NamedTuple):
    """A condition of a run that needs attention.

    Attributes
    ----------
    kind : str
        ``stalled``, ``diverging``, ``dead``, ``starved``, ``long_rounds``, ``opt_state``, ``disk`` (nearly full),
        ``full``, ``mirror``, ``checkpoint`` or ``silent``. For a run that is over, ``died`` or ``failed``.
    learner : int
        The learner that it concerns, or `WHOLE_RUN`.
    text : str
    predicate : str
        The text without the learner's name, if a page may say it of several learners at once.
    """

    kind: str
    learner: int
    text: str
    predicate: str = ""


class AlertTracker:
    """The alerts of one run. It remembers from status to status how long each condition has lasted."""

    def __init__(self) -> None:
        self._rounds_done: int | None = None  # None until the run is seen training
        self._last_progress_s = 0.0
        self._lowest_val_loss = math.inf
        self._dead_since_s: dict[int, float] = {}

    def on_status(self, status: RunStatus, *, why: str = "", free: int = FREE_BYTES_MIN) -> list[Alert]:
        """Return all alerts that hold at the run's newest status.

        Parameters
        ----------
        status
            The result of `Run.status`.
        why
            The reason for which the last rounds brought no merge, if it is known.
        free
            Free space on the run's disk [bytes].
        """
        if status.get("began_s") is not None and status["phase"] == "running":
            return [
                *self._check_progress(status, why),
                *self._check_loss(status),
                *_check_health(status),
                *self._check_learners(status),
                *_check_storage(status, free),
                *_check_checkpoints(status),
            ]

        alerts: list[Alert] = []
        # A run that has merged, and now waits for its syncer or its learners to return, is stalled all the same.
        if status["phase"] == "starting" and self._rounds_done is not None:
            alerts += self._check_progress(status, why)
        alerts += _check_storage(status, free)
        return alerts

    def _check_progress(self, status: RunStatus, reason: str) -> Iterator[Alert]:
        """Yield an alert if no round was merged, or declined by the trigger, for `STALLED_S`.

        It notes when their number last changed, so it must see every status. ``reason`` is added to the text.
        """
        now_s = status["elapsed_s"]
        rounds_done = status["merges"] + status.get("declined", 0)
        if rounds_done != self._rounds_done:
            self._rounds_done = rounds_done
            self._last_progress_s = now_s
        if now_s - self._last_progress_s < STALLED_S:
            return

        if status["merges"]:
            training_time_s = self._last_progress_s - (status.get("began_s") or 0.0)
            text = f"no merge since the one at {training_time_s:.0f} s"
        else:
            text = "no merge yet"
        if reason:
            text += f": {reason}"
        yield _make_run_alert("stalled", text)

    def _check_loss(self, status: RunStatus) -> Iterator[Alert]:
        """Yield an alert if no connected learner's training loss is finite, or else if the validation loss diverges.

        It diverges if it is not finite, or lies more than the share `LOSS_RISE_MAX` above the lowest seen so far.
        """
        last_losses = [learner.get("loss") for learner in status["learners"] if learner.get("connected")]
        are_finite = [math.isfinite(loss) for loss in last_losses if loss is not None]
        if are_finite and not any(are_finite):
            yield _make_run_alert("diverging", "the training loss is NaN")
            return

        loss = status.get("val_loss")
        if loss is None:
            return
        if math.isfinite(loss):
            self._lowest_val_loss = min(self._lowest_val_loss, loss)
            if loss - self._lowest_val_loss <= LOSS_RISE_MAX * abs(self._lowest_val_loss):
                return
        text = f"the validation loss is {loss:.3f}"
        if math.isfinite(self._lowest_val_loss):
            text += f", up from {self._lowest_val_loss:.3f}"
        yield _make_run_alert("diverging", text)

    def _check_learners(self, status: RunStatus) -> Iterator[Alert]:
        """Yield an alert for each learner that has been dead for `DEAD_S`, or keeps missing merges.

        One that got no opt_state from a peer or a checkpoint, and so began with a fresh one, has an alert for
        `OPT_STATE_S`.
        """
        now_s = status["elapsed_s"]
        starved_learners = find_starved_learners(status)
        for learner in status["learners"]:
            learner_id = learner["learner"]
            state = name_state(learner)
            if state in DEAD:
                dead_since_s = self._dead_since_s.setdefault(learner_id, now_s)
                if now_s - dead_since_s >= DEAD_S:
                    yield Alert(kind="dead", learner=learner_id, text=f"L{learner_id} is {state}")
            else:
                self._dead_since_s.pop(learner_id, None)

            if learner_id in starved_learners:
                predicate = _describe_starvation(learner, starved_learners[learner_id])
                yield Alert(kind="starved", learner=learner_id, text=f"L{learner_id} {predicate}", predicate=predicate)

            fresh_at_s = learner.get("fresh_opt_state_at_s")
            if fresh_at_s is not None and now_s - fresh_at_s < OPT_STATE_S:
                yield Alert(kind="opt_state", learner=learner_id, text=fresh_opt_state_line(learner_id))


def _make_run_alert(kind: str, text: str) -> Alert:
    return Alert(kind=kind, learner=WHOLE_RUN, text=text)


def _describe_starvation(learner: LearnerProcessStatus, starved: StarvedStatus) -> str:
    """Return "is in no merge" with the faults that act on a learner, the cause and any remedy, to follow its name."""
    predicate = "is in no merge"
    if faults := learner.get("acting"):
        predicate += f" under {', '.join(map(word, faults))}"
    return add_remedy(f"{predicate}: {explain_cause(starved['cause'])}", starved)


def _check_health(status: RunStatus) -> Iterator[Alert]:
    """Yield the notes on lost work, as an alert for each learner that they name.

    A note that names no learner is about rounds so long that they stretch the sync interval.
    """
    for _, note in health_notes(status):
        for learner in note.learners:
            yield Alert(kind="starved", learner=learner, text=note.line)
        if not note.learners:
            yield _make_run_alert("long_rounds", note.line)


def _check_storage(status: RunStatus, free_bytes: int) -> Iterator[Alert]:
    """Yield an alert for a disk that is full or nearly so, and one for a mirror that lags."""
    if status.get("storage_full"):  # a quota or a full /dev/shm leaves ``free_bytes`` high
        yield _make_run_alert("full", f"the run waits: {status['storage_full']}")
    elif free_bytes < FREE_BYTES_MIN:
        yield _make_run_alert("disk", f"{byte_size(free_bytes, 'GB')} are left on the disk of the run")

    mirror = status.get("mirror")
    lag = describe_mirror_lag(status)
    if mirror and lag and mirror["lag_s"] > MIRROR_LAG_S:  # one failed request is no alert
        yield _make_run_alert("mirror", f"the mirror is {lag}")


def _check_checkpoints(status: RunStatus) -> list[Alert]:
    """Return an alert if the last checkpoint failed, or if the newest one, here or in the mirror, is overdue."""
    checkpoint = status.get("checkpoint") or {}
    if checkpoint.get("failed"):
        return [_make_run_alert("checkpoint", checkpoint["failed"])]
    due_s = checkpoint.get("due_s")  # the age that the schedule allows; None without a schedule
    if due_s is None:
        return []
    limit_s = 2 * due_s + CHECKPOINT_SLACK_S
    if checkpoint["unprotected_s"] > limit_s:  # the age of the newest checkpoint, or of training if there is none
        return [_make_run_alert("checkpoint", f"no checkpoint for {seconds(checkpoint['unprotected_s'])}")]

    mirror = status.get("mirror")
    if not mirror or mirror.get("standby"):  # a standby syncer has not taken the run over yet
        return []
    age_s = mirror.get("checkpoint_age_s")
    if age_s is None:  # the mirror has no checkpoint yet
        age_s = status["elapsed_s"] - (status["began_s"] or 0.0)
    if age_s > limit_s:
        return [_make_run_alert("checkpoint", f"no checkpoint has reached the mirror for {seconds(age_s)}")]
    return []
