"""The injector's record: which faults acted on whom, and between which times."""

from bisect import bisect
from collections import defaultdict
from typing import NamedTuple

from workbench.faults.kinds import ENDING_KINDS, FOREVER_NS
from workbench.protocol.details import Detail
from workbench.protocol.records import Kind
from workbench.tape.outage_table.observations import Observations, Sign

STOPS = ("stall", "stop")
"""Kinds of fault that suspend a learner."""
CONTINUE = "cont"
"""Kind of fault that continues a suspended process."""


class Injection(NamedTuple):
    """A fault that had an effect. Its times are equal if it acts once; without an end, ``end_ns`` is `FOREVER_NS`."""

    event: int
    number: int
    process: int
    kind: str
    start_ns: int
    end_ns: int


def acted(detail: Detail) -> bool:
    """Return whether a fault with this detail had a target."""
    effect = detail.get("effect", True)
    return bool(effect) and not str(effect).startswith(("none", "without"))


def read_injections(observations: Observations) -> list[Injection]:
    """Return the faults with an effect, in journal order; a stop of unknown length lasts until it is continued."""
    signs = sorted(observations.signs(Kind.FAULT_INJECTED))
    known_ends_ns = find_fault_ends_ns(observations)
    injections = []
    for count, sign in enumerate(signs, 1):
        if not acted(sign.detail):
            continue
        end_ns = known_ends_ns.get(sign.detail.get("fault", -1), sign.detail.get("until_ns"))
        if end_ns is None:
            end_ns = _find_continuation_ns(sign, signs) if sign.reason in STOPS else sign.time_ns
        injections.append(
            Injection(
                event=sign.event,
                number=sign.detail.get("fault", count),
                process=sign.peer,
                kind=sign.reason,
                start_ns=sign.time_ns,
                end_ns=end_ns if end_ns >= 0 else FOREVER_NS,
            )
        )
    return injections


def _find_continuation_ns(stop: Sign, faults: list[Sign]) -> int:
    for fault in faults:
        if fault.reason == CONTINUE and fault.peer == stop.peer and fault.time_ns >= stop.time_ns:
            return fault.time_ns
    return FOREVER_NS


def find_fault_ends_ns(observations: Observations) -> dict[int, int]:
    """Return when faults were over, healed, used up or cut short by a revival [ns], by their number in the run."""
    ended = observations.signs(Kind.FAULT_ENDED)
    recorded_ns = {int(sign.detail["fault"]): sign.time_ns for sign in ended if "fault" in sign.detail}
    return _find_revivals_ns(observations) | recorded_ns


def _find_revivals_ns(observations: Observations) -> dict[int, int]:
    """Return when processes restarted before the planned end of their fault [ns], by the fault's number in the run."""
    starts_by_process: dict[int, list[Sign]] = defaultdict(list)
    for start in sorted(observations.signs(Kind.PROCESS_STARTED)):
        starts_by_process[start.peer].append(start)

    revived_ns = {}
    for fault in observations.signs(Kind.FAULT_INJECTED):
        detail = fault.detail
        if fault.reason not in ENDING_KINDS or not acted(detail) or not {"fault", "until_ns"} <= detail.keys():
            continue
        starts = starts_by_process[fault.peer]
        following = bisect(starts, fault.event, key=lambda start: start.event)
        if following < len(starts) and not 0 <= detail["until_ns"] <= starts[following].time_ns:
            revived_ns[int(detail["fault"])] = starts[following].time_ns
    return revived_ns
