"""Requests and answers on the control socket of a run."""

from typing import Any, Literal, TypedDict

from workbench.supervisor.status import RunStatus

ControlVerb = Literal["status", "fault", "heal", "set", "add", "remove", "release", "revive", "snapshot", "stop"]


class ControlRequest(TypedDict, total=False):
    """Request as a client should send it; the supervisor checks every value."""

    verb: ControlVerb
    token: str  # added by `control.ask`
    who: str  # name under which the tape records it
    target: int | str  # heal, remove, release, revive: a learner, or "syncer"
    fault: dict[str, Any]  # fault: a table as in a scenario
    values: dict[str, Any]  # set: live settings by key
    reason: str  # stop


class ControlAnswer(TypedDict, total=False):
    """Answer of the supervisor: it has ``status``, ``done`` or ``error``."""

    status: RunStatus

    done: str  # the verb, or the kind of the fault
    target: str  # label
    fault: int  # fault: its number in the run
    healed: int  # heal: faults that it ended
    learner: int  # add
    revision: int  # set
    round: int  # set: the next to open
    notes: list[str]  # set: on settings without effect
    snapshot: int  # number of the checkpoint

    error: str
    code: str  # of the `ConfigError`
    key: str  # the setting that is refused
