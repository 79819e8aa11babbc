"""One of three learners behind a slow link, in virtual time: how fast the others merge, and whether it takes part."""

from collections import Counter
from typing import Any, NamedTuple

from tests.virtual.worlds import MS, SECOND, finished
from workbench.config import RunConfig, preset
from workbench.faults.kinds import Fault, FaultPlan
from workbench.protocol.records import Kind, Record
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.world import World

FAR = 2
FOREVER = 10**14
FRAGMENT_BYTES = 170_000
"""Of the preset tiny-4."""
LINKS: dict[str, dict[str, Any]] = {
    "50 ms": {"kind": "delay", "delay_ns": 50 * MS},
    "200 ms": {"kind": "delay", "delay_ns": 200 * MS},
    "800 ms": {"kind": "delay", "delay_ns": 800 * MS},
    "1 MB/s": {"kind": "bandwidth", "bytes_per_s": 1e6},
}
"""Links by name, each way: what a fault needs."""
LAGS = LINKS | {"8 times slower": {"kind": "slow", "factor": 8.0}}


class Course(NamedTuple):
    """Result of a run without its first quarter.

    Attributes
    ----------
    merges_per_s : float
    shares : list of float
        Of the merges, by learner.
    starved : list of Record
        Reports of the whole run.
    """

    merges_per_s: float
    shares: list[float]
    starved: list[Record]


def config_of(step_s: float = 0.035, jitter: float = 0.3, **keys: Any) -> RunConfig:
    """Three learners of the preset tiny-4 with K = 2."""
    virtual = {"virtual.step_s": step_s, "virtual.jitter": jitter, "virtual.start_s": 0.1}
    base = preset("tiny-4").set(checkpoint_every=0)
    return base.set({"learners": 3, "quorum": 2, "rounds": 160, "eval_every": 0, **virtual, **keys})


def run(config: RunConfig, link: str = "", from_s: float = 0.0) -> Course:
    """Run to the end with learner 2 behind a link of `LINKS`; without a name its link is like the others'."""
    faults = [Fault(at_ns=1 + int(from_s * SECOND), learner=FAR, for_ns=FOREVER, **LAGS[link])] if link else []
    world = World(config, SymbolicBackend(config.fragments, fragment_bytes=FRAGMENT_BYTES), FaultPlan(tuple(faults)))
    return course_of(finished(world).records, config.learners)


def course_of(records: list[Record], learners: int, skipped: float = 0.25) -> Course:
    """Read merges a second, shares and reports from records; this part of the merges is left out first."""
    merged = [r for r in records if r.kind == Kind.MERGED]
    merged = merged[int(skipped * len(merged)) :]
    held = Counter(m for r in merged for m in r.detail["learners"])
    seconds = (merged[-1].time_ns - merged[0].time_ns) / SECOND
    shares = [held[m] / len(merged) for m in range(learners)]
    return Course((len(merged) - 1) / seconds, shares, [r for r in records if r.kind == Kind.LEARNER_STARVED])


def remedy_of(course: Course) -> dict[str, int]:
    """Keys and values that the last report of a starved learner names."""
    remedy = course.starved[-1].detail["remedy"].split(";")[0]
    return {key: int(value) for key, value in (pair.split(" = ") for pair in remedy.split(", "))}
