"""Small runs, and learners of which only the messages exist."""

from dataclasses import dataclass, field
from typing import Any

from workbench.config import RunConfig
from workbench.protocol import messages as msg
from workbench.protocol.records import Kind, Record, process_of, tick_clock
from workbench.protocol.settings import FixedSettings, fixed_settings_of

SECOND = 10**9
MS = 10**6
STEP_NS = 100 * MS
TOKENS = 100


def config_of(**keys: Any) -> RunConfig:
    """A small run: 2 learners, one fragment due at every second step, no overlap, closed at quorum."""
    small = {"learners": 2, "rounds": 1000, "sync_interval": 2, "fragments": 1, "overlap": 0, "grace": "none"}
    return RunConfig(**{**small, **keys})


def fixed_of(config: RunConfig) -> FixedSettings:
    """Fixed settings with evenly spread offsets."""
    return fixed_settings_of(config)


def record(kind: Kind, process: int, seq: int, incarnation: int = 1, time_ns: int = 0, **columns: Any) -> Record:
    """A record of a process that knows of itself only."""
    return Record(kind, process, incarnation, seq, time_ns, tick_clock((), process, seq), **columns)


@dataclass
class Puppet:
    """A learner of which only the messages exist; what it says is set by hand."""

    learner: int
    connection: int
    fragments: int
    number: int = 1
    incarnation: int = 0
    seq: int = 0
    n: int = 0
    g: int = 0
    base: list[int] = field(default_factory=list)
    c_steps: list[int] = field(default_factory=list)
    has_state: bool = False
    healed: bool = False
    revision: int = 0
    step_ns: int = STEP_NS
    unsent: list[Record] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.base = [-1] * self.fragments
        self.c_steps = [0] * self.fragments

    def record(self, kind: Kind, **columns: Any) -> int:
        """Make the next record; returns its seq."""
        self.seq += 1
        self.unsent.append(record(kind, process_of(self.learner), self.seq, self.incarnation, **columns))
        return self.seq

    def attach(self) -> list[Record]:
        """Return the records that were not sent yet, and count them as sent."""
        taken = self.unsent
        self.unsent = []
        return taken

    @property
    def clock(self) -> tuple[int, ...]:
        """Own entry only."""
        return tick_clock((), process_of(self.learner), self.seq)

    def count_step(self, tokens: int = TOKENS) -> None:
        """One more step, recorded."""
        self.n += 1
        self.c_steps = [c + 1 for c in self.c_steps]
        self.healed = self.healed or min(self.base) >= 0
        detail = {"start_ns": 0, "end_ns": self.step_ns, "injected_ns": 0, "waited_ns": 0}
        self.record(Kind.STEP_ENDED, step=self.n, global_step=self.g, steps=1, tokens=tokens, detail=detail)
        self.g += 1

    def join(self) -> msg.Join:
        """Ask to take part."""
        return msg.Join(
            learner=self.learner,
            process_number=self.number,
            n=self.n,
            g=self.g,
            c_steps=list(self.c_steps),
            c_tokens=[c * TOKENS for c in self.c_steps],
            base=list(self.base),
            has_state=self.has_state,
            healed=self.healed,
            clock=self.clock,
            records=self.attach(),
        )

    def metadata(self, **changes: Any) -> msg.Metadata:
        """Progress."""
        fields: dict[str, Any] = {
            "learner": self.learner,
            "incarnation": self.incarnation,
            "n": self.n,
            "g": self.g,
            "c_steps": list(self.c_steps),
            "c_tokens": [c * TOKENS for c in self.c_steps],
            "base": list(self.base),
            "step_ns": self.step_ns,
            "healed": self.healed,
            "waiting": False,
            "origin": self.seq,
            "clock": self.clock,
            "records": self.attach(),
            "revision": self.revision,
        }
        return msg.Metadata(**{**fields, **changes})

    def fragment(self, t: int, p: int = 0, **changes: Any) -> msg.Fragment:
        """An answer to a PULL."""
        steps = self.c_steps[p]
        captured = {"fragment": p, "round": t, "base_version": self.base[p], "step": self.n, "reason": "f32"}
        self.record(Kind.FRAGMENT_CAPTURED, steps=steps, tokens=steps * TOKENS, **captured)
        fields: dict[str, Any] = {
            "learner": self.learner,
            "incarnation": self.incarnation,
            "round": t,
            "fragment": p,
            "base_version": self.base[p],
            "step": self.n,
            "steps": steps,
            "tokens": steps * TOKENS,
            "codec": "f32",
            "digest": 7,
            "nbytes": 400,
            "captured_ns": 0,
            "origin": self.seq,
            "clock": self.clock,
            "records": self.attach(),
            "handle": 1000 * (self.learner + 1) + t,
        }
        return msg.Fragment(**{**fields, **changes})

    def refusal(self, t: int, p: int = 0, reason: str = "no_steps") -> msg.Refused:
        """Another answer to a PULL."""
        self.record(Kind.PULL_REFUSED, fragment=p, round=t, base_version=self.base[p], reason=reason)
        return msg.Refused(
            t,
            p,
            reason,
            self.seq,
            learner=self.learner,
            incarnation=self.incarnation,
            clock=self.clock,
            records=self.attach(),
        )

    def heartbeat(self) -> msg.Heartbeat:
        """It lives."""
        return msg.Heartbeat(
            learner=self.learner, incarnation=self.incarnation, clock=self.clock, records=self.attach()
        )
