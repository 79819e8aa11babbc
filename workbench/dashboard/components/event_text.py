"""Runs and events in words for the pages: preset, process, and one short sentence for a record."""

from collections.abc import Callable
from typing import Any

from workbench.config import PRESETS, RunConfig, diff
from workbench.config.differences import starting_point
from workbench.config.keys import as_typed
from workbench.config.script_trust import value_as_text
from workbench.protocol.details import Detail
from workbench.protocol.merged_work import merged_learners
from workbench.protocol.records import Kind, Record, label_of
from workbench.supervisor.hangs import name_hung_part
from workbench.tape.outage_table.injections import acted
from workbench.views import tape_text
from workbench.views.status import OVER, fault_name
from workbench.views.tape_text import explain_reason


def asked_for(detail: Detail) -> str:
    """Return a requested change in words.

    >>> asked_for({"values": {}, "shares": [[0, 2], [1, 1]]})
    'micro-batches L0 2, L1 1'
    >>> asked_for({"values": {"quorum": 2, "lead": None}}), asked_for({"values": {"quarantined": False}})
    ('quorum = 2, lead = none', 'a release')
    >>> asked_for({"values": {"remove": True}})
    'a removal'
    """
    values = detail.get("values") or {}
    for key, known in ROSTER_WORDS.items():
        if key in values:
            return known[bool(values[key])]
    return tape_text.describe_change(detail)


ROSTER_WORDS = {
    "quarantined": ("a release", "a quarantine"),
    "add": ("an addition",) * 2,
    "remove": ("a removal",) * 2,
}
"""Words for requests that are stored with the settings but change none, for false and true."""


def missed_by(detail: Detail) -> str:
    """Return why a fault with this detail had no effect; "" for one that had.

    >>> missed_by({"effect": 1}), missed_by({"effect": 0}), missed_by({"effect": 0, "skipped": 1})
    ('', 'found no process', 'scheduled while the run was down')
    """
    if acted(detail):
        return ""
    return "scheduled while the run was down" if detail.get("skipped") else "found no process"


def who(record: Record) -> str:
    """Return the process that an event is about: the target, if one process acts on another."""
    return label_of(record.peer if record.kind in ABOUT_PEER and record.peer >= 0 else record.process)


def row_of(event: int, time_s: float, record: Record, rel: str = "", at: bool = False) -> dict[str, Any]:
    row = {
        "event": event,
        "time": f"{round(time_s, 2) + 0.0:.2f} s",
        "who": who(record),
        "text": sentence(record),
        "rel": rel,
    }
    return row | ({"at": True} if at else {})


def sentence(record: Record) -> str:
    known = SENTENCES.get(record.kind)
    return known(record) if known is not None else tape_text.word(Kind(record.kind).name.lower()) + _where(record)


def _where(record: Record) -> str:
    places = [f"{name} {at:,}" for name, at in (("round", record.round), ("fragment", record.fragment)) if at >= 0]
    return f" ({', '.join(places)})" if places else ""


ABOUT_PEER = frozenset(
    {
        Kind.LEARNER_JOINED,
        Kind.LEARNER_HEALED,
        Kind.LEARNER_LOST,
        Kind.LEARNER_STARVED,
        Kind.LEARNER_STALLED,
        Kind.PROCESS_STARTED,
        Kind.PROCESS_HUNG,
        Kind.PROCESS_ENDED,
        Kind.FAULT_INJECTED,
        Kind.FAULT_ENDED,
        Kind.STORAGE_FREED,
        Kind.FRAGMENT_DROPPED,
    }
)

SENTENCES: dict[int, Callable[[Record], str]] = {
    Kind.STEP_ENDED: lambda e: f"ended step {e.step:,}, loss {e.value:.3f}",
    Kind.FRAGMENT_CAPTURED: lambda e: f"captured fragment {e.fragment} after step {e.step:,} for round {e.round:,}",
    Kind.FRAGMENT_ARRIVED: lambda e: f"fragment {e.fragment} of {label_of(e.peer)} arrived for round {e.round:,}",
    Kind.UPDATE_FOLDED: lambda e: f"applied version {e.version} of fragment {e.fragment}",
    Kind.SYNCER_STARTED: lambda e: f"started: {explain_reason(e.reason)}",
    Kind.ROUNDS_BEGAN: lambda e: f"training began with {e.value:.0f} learners",
    Kind.LEARNER_JOINED: lambda e: f"joined: {explain_reason(e.reason)}",
    Kind.LEARNER_HEALED: lambda e: "in sync: has all weights and has taken a step",
    Kind.LEARNER_LOST: lambda e: f"{'has left' if e.reason in OVER else 'lost'}: {explain_reason(e.reason)}",
    Kind.LEARNER_STARVED: lambda e: f"missed {e.steps:,} rounds in a row; main cause: {explain_reason(e.reason)}",
    Kind.LEARNER_STALLED: lambda e: f"stalled: no step for {e.value:.2f} s",
    Kind.LEARNER_ADDED: lambda e: f"{label_of(e.peer)} was added to the run",
    Kind.QUORUM_LOST: lambda e: (
        f"quorum lost: {e.value:.0f} of {e.steps} needed" + (", one is quarantined" if e.reason else "")
    ),
    Kind.QUORUM_REGAINED: lambda e: f"quorum regained: {e.value:.0f} available, {e.steps} needed",
    Kind.SELF_STOPPED: lambda e: f"paused for {e.value:.1f} s (process suspended or machine overloaded)",
    Kind.RUN_ENDED: lambda e: f"run ended: {e.reason}, {e.value:,.0f} merges",
    Kind.FRAGMENT_DROPPED: lambda e: f"outer gradient for round {e.round:,} not merged: {explain_reason(e.reason)}",
    Kind.MERGED: lambda e: (
        f"merged fragment {e.fragment} of {tape_text.labels(merged_learners(e.detail)) or 'learners'}: "
        f"version {e.version} (round {e.round:,})"
    ),
    Kind.ROUND_OPENED: lambda e: f"opened round {e.round:,} for fragment {e.fragment}",
    Kind.ROUND_SKIPPED: lambda e: f"skipped round {e.round:,}: {e.detail.get('line') or explain_reason(e.reason)}",
    Kind.ROUND_ABORTED: lambda e: f"aborted round {e.round:,}: {explain_reason(e.reason)}",
    Kind.SETTING_CHANGED: lambda e: (
        _quarantine(e)
        if e.peer >= 0
        else f"settings changed: {asked_for(e.detail) or 'see the tape'} (revision {e.setting})"
    ),
    Kind.SETTING_REFUSED: lambda e: f"{asked_for(e.detail) or 'a change of settings'} was refused: {e.reason}",
    Kind.PROCESS_STARTED: lambda e: f"process restart {e.value - 1:.0f}" if e.value > 1 else "process started",
    Kind.PROCESS_HUNG: lambda e: (
        f"{name_hung_part(e.reason, e.detail.get('name', 'a process'))} hung: no progress for {e.value:.1f} s"
    ),
    Kind.PROCESS_ENDED: lambda e: f"process ended: {e.reason}",
    Kind.FAULT_INJECTED: lambda e: f"fault: {_fault(e)}{_injected(e)}",
    Kind.FAULT_ENDED: lambda e: f"fault over: {_fault(e)} after {e.value:.1f} s",
    Kind.STORAGE_FREED: lambda e: f"disk space available again after {e.value:.1f} s without a merge",
    Kind.EVALUATED: lambda e: f"validation loss {e.value:.3f} after {e.steps:,} merges",
}

NOTABLE = frozenset(map(Kind, SENTENCES)) - {
    Kind.STEP_ENDED,
    Kind.FRAGMENT_CAPTURED,
    Kind.FRAGMENT_ARRIVED,
    Kind.UPDATE_FOLDED,
    Kind.ROUND_OPENED,
    Kind.STORAGE_FREED,
}
"""Kinds of event that a list shows; the others are routine."""


def _fault(record: Record) -> str:
    return fault_name(record.reason, record.peer if record.peer >= 0 else record.process)


def _injected(record: Record) -> str:
    missed = missed_by(record.detail)
    if missed:
        return f": {missed}"
    return f" for {record.value:g} s" if record.value > 0 else ""


def _quarantine(record: Record) -> str:
    verb = "quarantined" if record.detail.get("values", {}).get("quarantined") else "released"
    return f"{label_of(record.peer)} {verb}" + (f": {record.reason}" if record.reason else "")


NAMED_MAX = 3
"""Most changed keys that are named."""


def preset_words(config: RunConfig) -> str:
    """Return the preset of a run with the changed keys; "" for a run without a preset.

    >>> from workbench.config import preset
    >>> preset_words(preset("tiny-4")), preset_words(preset("tiny-4").set({"learners": 2, "seed": 3}))
    ('preset tiny-4', 'preset tiny-4, learners = 2')
    """
    if config.preset not in PRESETS:
        return f"preset {config.preset}" if config.preset else ""
    changed = diff(starting_point(config), config)
    named = [
        f"{key} = {value_as_text(as_typed(key, new_value))}" for key, (_, new_value) in changed.items() if key != "seed"
    ]
    more = [f"{len(named) - NAMED_MAX} more changed"] if len(named) > NAMED_MAX else []
    return ", ".join([f"preset {config.preset}", *named[:NAMED_MAX], *more])
