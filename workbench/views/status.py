"""Status of a running run in words: states of learners as word, sign and colour, cells of the learner grid, alerts."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from workbench.health.failure_text import describe_skipped_merges
from workbench.health.text import describe_short_start, health_notes, learners_text
from workbench.protocol.records import label_of
from workbench.protocol.syncer.fresh_opt_states import fresh_opt_state_line
from workbench.protocol.syncer_status import LinkStatus, StarvedStatus
from workbench.supervisor.hangs import name_hung_part
from workbench.supervisor.status import HangStatus, LearnerCondition, LearnerProcessStatus, RunStatus
from workbench.utils import formatting
from workbench.views import tape_text
from workbench.views.palette import BLUE, GREEN, ORANGE, PURPLE, SKY, VERMILLION

if TYPE_CHECKING:
    from workbench.tape.causality.run_state import LearnerAtMoment, Moment

STATE_STYLES = {
    "training": ("▸", GREEN),
    "starting": ("…", SKY),
    "waiting": ("…", SKY),
    "syncing": ("↻", BLUE),
    "quarantined": ("⊘", PURPLE),
    "slow": ("~", ORANGE),
    "stalled": ("‖", ORANGE),
    "stopped": ("‖", ORANGE),
    "partitioned": ("⇎", PURPLE),
    "silent": ("✕", VERMILLION),
    "down": ("✕", VERMILLION),
    "lost": ("✕", VERMILLION),
    "failed": ("✕", VERMILLION),
    "left": ("·", "#808080"),
    "ended": ("·", "#808080"),
    "removed": ("·", "#808080"),
}
"""Sign and colour of each state; the word always stands beside them."""
STATES = {word: sign for word, (sign, _) in STATE_STYLES.items()}

COLOURS = {word: colour for word, (_, colour) in STATE_STYLES.items()}
LOST_AS = {"heartbeat": "silent", "ended": "ended", "left": "left", "removed": "removed"}
"""State of a learner without a connection, by the reason for its loss."""
OVER = ("left", "ended", "removed")
"""States that are final. They are also the reasons of a planned departure, as opposed to a loss."""
FOR_GOOD = ("left", "ended", "removed", "failed", "quarantined")
"""States that end only on request: such learners are not waited for."""


def since(status: RunStatus, digits: int = 1) -> str:
    """Return how long a run has lasted, as text: from the start of training, or before that from its own start.

    >>> since({"elapsed_s": 12.5, "began_s": 2.5}), since({"elapsed_s": 1.0})
    ('10.0 s of training', '1.0 s since the start')
    """
    origin_s = status.get("began_s")
    if origin_s is None:
        return f"{status['elapsed_s']:.{digits}f} s since the start"
    return f"{max(0.0, status['elapsed_s'] - origin_s):.{digits}f} s of training"


def absent(learners: Sequence[LearnerProcessStatus]) -> tuple[list[int], dict[str, list[int]]]:
    """Return the learners that may still come by themselves, and the other absent ones by state.

    >>> absent([{"learner": 0, "state": "ended"}, {"learner": 1, "state": "starting"}])
    ([1], {'ended': [0]})
    """
    waited_for: list[int] = []
    gone: dict[str, list[int]] = {}
    for learner in learners:
        if learner.get("counts"):
            continue
        state = state_of(learner)
        (gone.setdefault(state, []) if state in FOR_GOOD else waited_for).append(learner["learner"])
    return waited_for, gone


def describe_start(status: RunStatus) -> str | None:
    """Return a line while the first round waits for loading learners, or while one that missed it has not joined."""
    if loading := status.get("loading"):
        return f"the first round waits for {learners_text(sorted(loading))}, still loading"
    began_without = status.get("began_without", [])
    has_joined = {learner["learner"] for learner in status["learners"] if learner.get("starts")}
    if has_joined.issuperset(began_without):
        return None
    return describe_short_start(began_without)


def troubles(status: RunStatus) -> list[tuple[str, str]]:
    """Return what holds a run up, by name."""
    skipped_merges = status.get("skipped_merges")
    candidates = [("skipped merges", describe_skipped_merges(skipped_merges))] if skipped_merges else []
    part_errors = status.get("part_errors") or [status.get("rule_failed", "")]  # which outlasts a syncer's restart
    candidates += [("custom part", "; ".join(part_errors))]
    candidates += [("in no merge", left_out(status)), ("syncer", syncer_silence(status))]
    candidates += [("hung", describe_hangs(status)), ("start", describe_start(status) or "")]
    candidates += [("storage", status.get("storage_full", ""))]
    candidates += [("mirror", mirror_lag(status)), ("evaluation", status.get("evaluation_failed", ""))]
    candidates += [(label, note.line) for label, note in health_notes(status)]
    return [(name, text) for name, text in candidates if text]


def describe_hangs(status: RunStatus) -> str:
    """Return who makes no progress, or is down after a hang; empty if nobody is."""
    return "; ".join(hang_line(hang) for hang in status.get("hangs", ()) if hang["state"] != "replaced")


def hang_line(hang: HangStatus) -> str:
    """Return what hangs, and what becomes of its process.

    >>> hang_line({"name": "L2", "part": "step", "state": "overdue", "silent_s": 12.2, "limit_s": 30.0})
    'the step of L2 has made no progress for 12 s (limit: 30 s)'
    """
    subject = name_hung_part(hang["part"], hang["name"])
    if hang["state"] == "overdue":
        return f"{subject} has made no progress for {hang['silent_s']:.0f} s (limit: {hang['limit_s']:.0f} s)"
    if hang["state"] == "given_up":
        return f"{subject} keeps hanging, and is not restarted; its stack is in {hang['log']}"
    return f"{subject} hung for {hang['silent_s']:.0f} s, and was ended; its stack is in {hang['log']}"


MIRROR_LAG_S = 15.0
"""Lag of a mirror that is shown even without an error [s]."""


def mirror_lag(status: RunStatus) -> str:
    """Return how far the mirror is behind and why; empty if it keeps up.

    >>> mirror_lag({"mirror": {"lag_s": 42.2, "error": "the mirror s3://b/run cannot be used: it cannot be reached"}})
    '42 s behind: it cannot be reached'
    """
    mirror = status.get("mirror")
    if not mirror or mirror.get("standby") or not (mirror["error"] or mirror["lag_s"] > MIRROR_LAG_S):
        return ""
    cause = _read_mirror_cause(mirror["error"])
    return f"{mirror['lag_s']:.0f} s behind" + (f": {cause}" if cause else "")


def _read_mirror_cause(stored_error: str) -> str:
    """Return the cause in a status file's "the mirror URL cannot be used: CAUSE"; any other error is returned whole."""
    return stored_error.rpartition("cannot be used: ")[2]


def last_merge(status: RunStatus) -> str:
    last = status.get("last_merge")
    if not last:
        return "none yet"
    ago_s = max(0.0, status["elapsed_s"] - last["time_s"])
    who = tape_text.labels(last["learners"]) or "nobody"
    return f"{ago_s:4.1f} s ago, step {last['round']:,}, fragment {last['fragment']}, from {who}"


def quorum_of(status: RunStatus) -> tuple[int, str]:
    """Return how many learners count for the quorum, and who else does not.

    >>> quorum_of({"learners": [{"learner": 0, "state": "ended"}, {"learner": 1, "state": "starting"}]})
    (0, ', L0 ended, waiting for L1')
    """
    waited_for, gone = absent(status["learners"])
    missing = "".join(f", {tape_text.labels(learners)} {state}" for state, learners in gone.items())
    present = sum(bool(learner.get("counts")) for learner in status["learners"])
    waits = status.get("quorum_lost") or status.get("gathers") or present < status.get("quorum", 1)
    if waited_for:
        verb = "waiting for" if waits or not status.get("began", True) else "merging without"
        missing += f", {verb} {tape_text.labels(waited_for)}"
    return present, missing


def remaining(learners: Sequence[LearnerProcessStatus]) -> int:
    """Return the number of learners in the run, without removed ones.

    >>> remaining([{"learner": 0, "state": "removed"}, {"learner": 1, "state": "failed"}])
    1
    """
    return sum(state_of(learner) != "removed" for learner in learners)


def kept_out(status: RunStatus) -> list[int]:
    """Return the quarantined learners that the quorum needs: nothing merges until one is released.

    >>> kept_out({"quorum_lost": True, "learners": [{"learner": 0}, {"learner": 1, "quarantined": True}]})
    [1]
    """
    learners = status["learners"] if status.get("quorum_lost") else ()
    return [learner["learner"] for learner in learners if learner.get("quarantined")]


def left_out(status: RunStatus) -> str:
    """Return a note about learners that no merge takes, with what would help, "" if there is none.

    >>> starved = {"cause": "pull_limit", "remedy": "overlap = 7", "rounds": 24}
    >>> left_out({"learners": [{"learner": 0}, {"learner": 2, "starved": starved}]})
    'L2 (timed out; try overlap = 7)'
    """
    starved = _undiagnosed(status)
    return ", ".join(f"L{m} ({tape_text.word(row['cause'])}{_helps(row)})" for m, row in starved.items())


def _undiagnosed(status: RunStatus) -> dict[int, StarvedStatus]:
    """Return the learners that have missed many rounds in a row, and that ``lost_work`` does not explain."""
    diagnosed = {row["learner"] for row in status.get("lost_work", ())}
    others = (learner for learner in status["learners"] if learner["learner"] not in diagnosed)
    return {learner["learner"]: row for learner in others if (row := learner.get("starved"))}


def _helps(starved: StarvedStatus) -> str:
    return f"; try {starved['remedy']}" if starved["remedy"] else ""


def losses(learners: Sequence[LearnerProcessStatus]) -> list[float]:
    """Return the last losses of the learners that train as usual: not of one that is new, quarantined or not there."""
    there = (
        learner
        for learner in learners
        if learner.get("connected") and learner.get("healed", True) and not learner.get("quarantined")
    )
    return [loss for learner in there if (loss := learner.get("loss")) is not None and math.isfinite(loss)]


BEHIND = 1.0
"""Versions behind the median from which a learner is named."""
NAMED = 2
"""Most learners that are named."""


def troubled(learners: Sequence[LearnerProcessStatus]) -> str:
    """Return who is gone, held up or behind, the worst first; "" if nobody is.

    >>> fine = {"state": "running", "connected": True, "healed": True, "behind": 0.2}
    >>> troubled([{**fine, "learner": 0}, {**fine, "learner": 1, "behind": 3.0}, {"learner": 2, "state": "failed"}])
    'L2 failed, L1 is 3.0 versions behind'
    """
    states = {learner["learner"]: state_of(learner) for learner in learners}
    held_up = {m: state for m, state in states.items() if state not in ("training", "slow", *OVER)}
    named = [f"L{m} failed" if state == "failed" else f"L{m} is {state}" for m, state in held_up.items()]
    there = (learner for learner in learners if states[learner["learner"]] in ("training", "slow"))
    lag = {learner["learner"]: float(learner.get("behind") or 0.0) for learner in there}
    usual = sorted(lag.values())[(len(lag) - 1) // 2] if lag else 0.0
    late = sorted(((value, m) for m, value in lag.items() if value >= usual + BEHIND), reverse=True)
    left = len(named) + len(late) - NAMED
    lags = ", ".join(f"L{m} is {value:.1f}" for value, m in late[: max(0, NAMED - len(named))])
    text = ", ".join([*named[:NAMED], *([f"{lags} versions behind"] if lags else [])])
    return f"{text} and {left} more" if left > 0 else text


def fault_name(kind: str, process: int) -> str:
    """Return the name of a fault with its target.

    >>> fault_name("kill", 4), fault_name("kill_syncer", 0), fault_name("lose_up", 3)
    ('kill L1', 'kill syncer', 'lose up L0')
    """
    return f"{fault_word(kind)} {label_of(process)}"


def fault_word(kind: str) -> str:
    return kind.removesuffix("_syncer").replace("_", " ")


SILENT_S = 2.0


def syncer_silence(status: RunStatus) -> str:
    """Return a note about a syncer that has not reported for a while, "" if it has.

    >>> syncer_silence({"syncer": {"state": "stopped", "silent_s": 7.4}})
    'stopped, silent for 7 s: showing its last known status'
    >>> syncer_silence({"syncer": {"state": "running", "silent_s": 0.3}})
    ''
    """
    syncer = status.get("syncer")
    silent_s = float(syncer.get("silent_s") or 0.0) if syncer else 0.0
    if silent_s < SILENT_S:
        return ""
    return f"{syncer['state']}, silent for {silent_s:.0f} s: showing its last known status"


def silence(learner: LearnerProcessStatus) -> str:
    return f"no heartbeat for {learner.get('silent_s') or 0.0:.0f} s"


def state_of(learner: LearnerCondition) -> str:
    """Return the word for a learner's state, from its process and its connection."""
    process = learner["state"]
    if process in ("failed", "ended", "removed", "stopped", "starting", "lost", "left", "silent"):
        return str(process)
    if process == "waiting":
        return "down" if learner["number"] else "waiting"
    acting = learner.get("acting", ())
    if any(kind.startswith("cut") for kind in acting):
        return "partitioned"
    if not learner.get("connected"):
        return LOST_AS.get(learner.get("lost", ""), "waiting")
    if learner.get("stalled"):
        return "stalled"
    if not learner.get("healed"):
        return "syncing"
    if learner.get("quarantined"):
        return "quarantined"
    return "slow" if "slow" in acting else "training"


LearnerCell = dict[str, Any]
GONE = ("down", "failed", "ended", "removed", "lost", "left")


def live_cell(learner: LearnerProcessStatus) -> LearnerCell:
    state = state_of(learner)
    starts = max(learner.get("number") or 0, learner.get("starts") or 0)
    acting = [kind.replace("_", " ") for kind in learner.get("acting", ())]
    reason = ""
    if state == "silent":
        reason = silence(learner)
    elif state in GONE:
        reason = str(learner.get("how") or "")
    notes = [
        reason,
        formatting.plural(starts - 1, "restart") if starts > 1 else "",
        f"fault: {', '.join(acting)}" if acting else "",
    ]
    link = learner.get("link")
    if link and ("rtt_s" in link or not {*acting}.isdisjoint(("delay", "bandwidth", "loss"))):
        notes.append(link_words(link))
    return cell(str(learner["label"]), state, learner.get("step"), learner.get("behind"), learner.get("loss"), notes)


def link_words(link: LinkStatus) -> str:
    """Return what passes over a learner's link both ways, of what the run needs, and its round trip.

    >>> passes, needed = {"up_per_s": 2e5, "down_per_s": 3e5}, {"up_needed_per_s": 1e6, "down_needed_per_s": 1e6}
    >>> link_words({**passes, **needed, "rtt_s": 0.08})
    '0.5 of 2 MB/s, 80 ms'
    """
    passing = link["up_per_s"] + link["down_per_s"]
    needed = link["up_needed_per_s"] + link["down_needed_per_s"]
    scale, unit = formatting.speed_unit(needed)
    round_trip = f", {link['rtt_s'] * 1e3:.3g} ms" if "rtt_s" in link else ""
    return f"{passing / scale:,.3g} of {needed / scale:,.3g} {unit}{round_trip}"


def ended_cell(learner: LearnerProcessStatus) -> LearnerCell:
    """Return the cell of a learner of a run that is over."""
    kept = state_of(learner) if learner["state"] in ("removed", "left", "failed") else "ended"
    return {**live_cell(learner), "word": kept, "sign": STATES[kept], "colour": COLOURS[kept]}


def then_cells(moment: Moment) -> list[LearnerCell]:
    return [then_cell(learner, moment) for learner in moment.learners if learner.expected]


def then_cell(then: LearnerAtMoment, moment: Moment) -> LearnerCell:
    notes = [f"fault: {', '.join(then.faults)}" if then.faults else "", f"merged {then.merged:,}"]
    behind = _behind(then, moment)
    return cell(f"L{then.learner}", state_then(then, moment), then.n, behind, then.loss, notes)


def behind_then(moment: Moment) -> dict[int, float]:
    """Return how many versions each learner was behind at a moment, as the mean over fragments."""
    return {learner.learner: _behind(learner, moment) for learner in moment.learners}


def _behind(then: LearnerAtMoment, moment: Moment) -> float:
    versions = list(moment.versions)
    held = [max(base, 0) for base in then.base] or [0] * len(versions)
    return sum(v - b for v, b in zip(versions, held, strict=True)) / max(len(versions), 1)


def state_then(then: LearnerAtMoment, moment: Moment) -> str:
    if then.removed or moment.ended:
        return "removed" if then.removed else "ended"
    process = "running"
    if not then.alive:
        process = "waiting"
    elif any(kind.startswith("stall") for kind in then.faults):
        process = "stopped"
    elif not then.connected and not any(kind.startswith("cut") for kind in then.faults):
        process = "lost" if then.incarnation else "starting"
    return state_of(
        {
            "state": process,
            "number": then.n >= 0 or then.incarnation,
            "acting": then.faults,
            "connected": True,
            "stalled": then.stalled,
            "healed": then.healed,
            "quarantined": then.quarantined,
        }
    )


def cell(label: str, state: str, step: Any, behind: Any, loss: Any, notes: list[str]) -> LearnerCell:
    numbers = [
        f"step {step:,}" if step is not None and step >= 0 else "",
        f"loss {loss:.3f}" if loss is not None and loss == loss else "",
    ]
    late = [f"{behind:.1f} versions behind" if behind is not None and state not in GONE else ""]
    return {
        "label": label,
        "word": state,
        "sign": STATES[state],
        "colour": COLOURS[state],
        "numbers": " · ".join(filter(None, numbers)),
        "note": " · ".join(filter(None, late + notes)),
    }


DEAD = ("down", "failed", "lost", "silent")
DEAD_S = 10.0
"""Time without a learner's process that raises an alert [s]."""
STALLED_S = 15.0
"""Time without a merge that raises an alert [s]."""
LOSS_RISE_MAX = 0.2
"""Rise of the validation loss, as a share of the lowest one's size, above which a run diverges."""
FREE_LEAST = 2 << 30
"""Free space on the run's disk below which it is an alert [bytes]."""
UNANSWERED_S = 60.0
"""Time without an answer of a run after which it is an alert [s]."""
CHECKPOINT_SLACK_S = 60.0
"""A checkpoint is old at twice the age that its schedule allows, plus this [s]."""
OPT_STATE_S = 600.0
"""Time for which a fresh opt_state is an alert [s]."""


class Alert(NamedTuple):
    """One alert.

    kind: ``stalled``, ``diverging``, ``dead``, ``starved``, ``long_rounds``, ``opt_state``, ``disk`` (nearly full),
      ``full``, ``mirror``, ``checkpoint`` or ``silent``; of a run that is over, ``died`` or ``failed``
    learner: -1: the whole run
    predicate: what the text says of its learner, if a page may say it of several at once
    """

    kind: str
    learner: int
    text: str
    predicate: str = ""


class AlertTracker:
    """Alerts of one run; it remembers since when things have been as they are."""

    def __init__(self) -> None:
        self._merges = -1
        self._merged_s = 0.0
        self._lowest = math.inf
        self._gone_s: dict[int, float] = {}

    def on_status(self, status: RunStatus, *, why: str = "", free: int = FREE_LEAST) -> list[Alert]:
        """Return the present alerts.

        status: of the run
        why: why its last rounds brought no merge, if that is known
        free: space on its disk [bytes]
        """
        now_s = status["elapsed_s"]
        learners = status["learners"]
        if status.get("began_s") is None or status["phase"] != "running":
            # A run that has merged, and now waits for its syncer or its learners to return, is stalled all the same.
            has_run = status["phase"] == "starting" and self._merges >= 0
            return [*(self._stalled(status, now_s, why) if has_run else ()), *_storage_alerts(status, free)]
        alerts = [*self._stalled(status, now_s, why), *self._diverging(status), *_health_alerts(status)]
        undiagnosed = _undiagnosed(status)
        for learner in learners:
            m = learner["learner"]
            state = state_of(learner)
            if state not in DEAD:
                self._gone_s.pop(m, None)
            elif now_s - self._gone_s.setdefault(m, now_s) >= DEAD_S:
                alerts.append(Alert("dead", m, f"L{m} is {state}"))
            if starved := undiagnosed.get(m):
                under = f" under {', '.join(map(tape_text.word, learner['acting']))}" if learner.get("acting") else ""
                why = tape_text.REASONS.get(starved["cause"], tape_text.word(starved["cause"]))
                predicate = f"is in no merge{under}: {why}{_helps(starved)}"
                alerts.append(Alert("starved", m, f"L{m} {predicate}", predicate))
            if (fresh_at_s := learner.get("fresh_opt_state_at_s")) is not None and now_s - fresh_at_s < OPT_STATE_S:
                alerts.append(Alert("opt_state", m, fresh_opt_state_line(m)))
        return [*alerts, *_storage_alerts(status, free), *_checkpoint_alerts(status)]

    def _stalled(self, status: RunStatus, now_s: float, why: str) -> list[Alert]:
        if (done := status["merges"] + status.get("declined", 0)) != self._merges:
            self._merges = done
            self._merged_s = now_s
        if now_s - self._merged_s < STALLED_S:
            return []
        at_s = self._merged_s - (status.get("began_s") or 0.0)
        return [Alert("stalled", -1, f"no merge since the one at {at_s:.0f} s{f': {why}' if why else ''}")]

    def _diverging(self, status: RunStatus) -> list[Alert]:
        reported = [
            loss
            for learner in status["learners"]
            if learner.get("connected") and (loss := learner.get("loss")) is not None
        ]
        if reported and not losses(status["learners"]) and not any(map(math.isfinite, reported)):
            return [Alert("diverging", -1, "the training loss is NaN")]
        loss = status.get("val_loss")
        if loss is None:
            return []
        self._lowest = min(self._lowest, loss if math.isfinite(loss) else math.inf)
        if math.isfinite(loss) and loss - self._lowest <= LOSS_RISE_MAX * abs(self._lowest):
            return []
        return [Alert("diverging", -1, f"the validation loss is {loss:.3f}, up from {self._lowest:.3f}")]


def _health_alerts(status: RunStatus) -> list[Alert]:
    alerts = []
    for _, note in health_notes(status):
        starved = [Alert("starved", learner, note.line) for learner in note.learners]
        alerts += starved or [Alert("long_rounds", -1, note.line)]
    return alerts


def _storage_alerts(status: RunStatus, free: int) -> list[Alert]:
    alerts = []
    if status.get("storage_full"):  # a quota or a full /dev/shm leaves ``free`` high
        alerts.append(Alert("full", -1, f"the run waits: {status['storage_full']}"))
    elif free < FREE_LEAST:
        alerts.append(Alert("disk", -1, f"{formatting.byte_size(free, 'GB')} are left on the disk of the run"))
    mirror = status.get("mirror")
    if (lag := mirror_lag(status)) and mirror and mirror["lag_s"] > MIRROR_LAG_S:  # not for one failed request
        alerts.append(Alert("mirror", -1, f"the mirror is {lag}"))
    return alerts


def _checkpoint_alerts(status: RunStatus) -> list[Alert]:
    """Return an alert if the last checkpoint failed, or the newest one, here or in the mirror, is overdue."""
    checkpoint = status.get("checkpoint") or {}
    mirror = status.get("mirror")
    if checkpoint.get("failed"):
        return [Alert("checkpoint", -1, checkpoint["failed"])]
    if (due_s := checkpoint.get("due_s")) is None:
        return []
    limit_s = 2 * due_s + CHECKPOINT_SLACK_S
    if checkpoint["unprotected_s"] > limit_s:
        return [Alert("checkpoint", -1, f"no checkpoint for {formatting.seconds(checkpoint['unprotected_s'])}")]
    if mirror and not mirror.get("standby"):
        age_s = mirror.get("checkpoint_age_s")
        age_s = status["elapsed_s"] - (status["began_s"] or 0.0) if age_s is None else age_s
        if age_s > limit_s:
            return [Alert("checkpoint", -1, f"no checkpoint has reached the mirror for {formatting.seconds(age_s)}")]
    return []
