"""The name of something that a what-if can leave out: a fault, an outage, or a live change."""

from __future__ import annotations

import re
from typing import NamedTuple

from workbench.faults.kinds import Fault

END = "end"
CHANGE = "change"
"""Kinds that are no fault, and their names in a question: ``change:2`` is the second live change."""
_OUTAGES = ("death", "preemption", "hang", "suspension", "partition", "silence")
_NOUNS = ("kill", "cut", "delay", "stall", "exit", *_OUTAGES, END, CHANGE)
"""Kinds that read as a noun, unlike ``slow`` or ``nan``."""
_STORED = re.compile(r"(\w+) (?:of|to) (.+) at (-?\d+\.\d+) s(?: \((?:(?:fault |change:)(\d+)|([^()]*))\))?")


class IncidentName(NamedTuple):
    """Kind, target and time of an incident."""

    kind: str  # of a fault or an outage, or `END` or `CHANGE`
    target: str  # of a change: its settings with their new values
    time_s: float  # from the start of training
    number: int | None = None  # among the tape's faults, or among its changes
    parameters: str = ""  # of a fault without a number

    @classmethod
    def of_fault(cls, fault: Fault, time_s: float, number: int | None = None) -> IncidentName:
        nobody = "a learner" if fault.kind == "add" else "the syncer"
        target = f"L{fault.learner}" if fault.learner >= 0 else nobody
        return cls(fault.kind.removesuffix("_syncer"), target, time_s, number)

    @classmethod
    def of_outage(cls, kind: str, learner: int, time_s: float) -> IncidentName:
        """Return the name of an outage from outside; a negative ``learner`` is the syncer."""
        if learner < 0:
            return cls(kind, "the syncer", time_s)
        if kind == "death":  # as releases have stored it
            return cls(END, f"L{learner}'s process", time_s)
        return cls(kind, f"L{learner}", time_s)

    @classmethod
    def read(cls, stored: str) -> IncidentName | None:
        """Return the name with this `stored` spelling, with its time rounded to 0.01 s; None for any other text."""
        if not (match := _STORED.fullmatch(stored)):
            return None
        kind, target, time_s, number, parameters = match.groups("")
        return cls(kind, target, float(time_s), int(number) if number else None, parameters)

    @property
    def stored(self) -> str:
        """Spelling on tapes and in the keys of effects. It is a format: another one would orphan stored pairs."""
        if self.kind == CHANGE:
            text = f"change to {self.target} at {self.time_s:.2f} s"
            return text if self.number is None else f"{text} (change:{self.number})"
        text = f"{self.kind} of {self.target} at {self.time_s:.2f} s"
        detail = self.parameters if self.number is None else f"fault {self.number}"
        return f"{text} ({detail})" if detail else text

    @property
    def unnumbered(self) -> IncidentName:
        return self._replace(number=None)

    @property
    def short(self) -> str:
        """Words for a sentence, without article and time: ``kill of L3``."""
        noun = self.kind if self.kind in _NOUNS else f'fault "{self.kind}"'
        return f"{noun} {'to' if self.kind == CHANGE else 'of'} {self.target}"
