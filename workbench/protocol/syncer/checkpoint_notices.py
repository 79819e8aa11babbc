"""Troubles of checkpoints in words, from their records: for the terminal, the status and ``inspect``."""

from workbench.protocol.details import Detail
from workbench.protocol.records import AUTOSAVE, Kind, Record, label_of
from workbench.protocol.settings import LIMITS_MAX


def why_given_up(reason: str, detail: Detail) -> str:
    """Return why a checkpoint was abandoned, with the setting that bears on it.

    >>> why_given_up("unanswered", {"missing": ["L1"]})
    'L1 did not answer within state_limit_s'
    """
    if detail.get("missing"):
        return f"{', '.join(detail['missing'])} did not answer within state_limit_s"
    if detail.get("damaged"):
        return f"the state of {detail['damaged']} did not come whole"
    if reason == "unwritten":
        return f"it was not on disk {LIMITS_MAX} times state_limit_s after the end of the run"
    if reason == "run_ended":
        return "run ended"
    line = " ".join(str(detail.get("fault") or reason).split())
    is_full = "no space left" in line.lower() or "quota" in line.lower()
    return f"{line}; free some space on the run's disk, which must hold two checkpoints" if is_full else line


def why_without(detail: Detail) -> str:
    """Return which learners a complete checkpoint has left out, and why; "" for none.

    >>> why_without({"late": {"L1": "silent"}, "limit_s": 30.0})
    'L1 sent nothing of its state for 30 s (state_limit_s)'
    """
    limit_s = detail.get("limit_s", 0.0)
    causes = {
        "silent": f"sent nothing of its state for {limit_s:g} s (state_limit_s)",
        "slow": f"was still sending after {LIMITS_MAX * limit_s:g} s ({LIMITS_MAX} times state_limit_s)",
        "stop": "was too late for the notice (machine.notice_s)",
        "damaged": "sent a state that did not come whole",
    }
    return "; ".join(f"{label} {causes[cause]}" for label, cause in detail.get("late", {}).items())


def checkpoint_name(number: int) -> str:
    """Return what to call the source of an opt_state.

    >>> checkpoint_name(2), checkpoint_name(AUTOSAVE)
    ('checkpoint 2', 'the autosave')
    """
    return "the autosave" if number == AUTOSAVE else f"checkpoint {number}"


def fallback_line(label: str, detail: Detail, source: str = "") -> str:
    """Return what a learner starts with in place of its part of a checkpoint; ``source`` is the record's reason.

    >>> fallback_line("L0", {"checkpoint": 2, "cause": "damaged", "instead": 1})
    "L0's part of checkpoint 2 is damaged; it tries checkpoint 1"
    """
    cause = "is not on its host" if detail["cause"] == "absent" else "is damaged"
    instead = f"tries checkpoint {detail['instead']}" if detail["instead"] >= 0 else "starts with a new optimiser state"
    if source == "peer":
        instead = "asks a peer"
    return f"{label}'s part of {checkpoint_name(detail['checkpoint'])} {cause}; it {instead}"


def notice_of(record: Record) -> str:
    """Return the line for a checkpoint that failed, lacks a learner or cannot be used; "" for other records."""
    if record.kind == Kind.CHECKPOINT_ABANDONED and record.reason != "run_ended":
        return f"checkpoint {record.value:.0f} failed: {why_given_up(record.reason, record.detail)}"
    if record.kind == Kind.CHECKPOINT_COMPLETED and "late" in record.detail:
        labels = ", ".join(record.detail["late"])
        return f"checkpoint {record.value:.0f} is saved without {labels}: {why_without(record.detail)}"
    if record.kind == Kind.STATE_UNAVAILABLE and "checkpoint" in record.detail:
        return fallback_line(label_of(record.peer), record.detail, record.reason)
    return ""
