"""One outage of a node is one failure, in whichever form a log tells of it."""

import random
from collections.abc import Callable
from datetime import datetime, timedelta
from pathlib import Path

import pytest

import workbench as wb

Outages = list[tuple[str, int, int]]
NODES = ("n1", "n2", "n3")
HOURS = 100


def date(hour: int) -> str:
    return (datetime.fromisoformat("2026-03-01") + timedelta(hours=hour)).isoformat()


def is_down(outages: Outages, node: str, hour: int) -> bool:
    return any(name == node and start <= hour < end for name, start, end in outages)


def polled(outages: Outages) -> list[str]:
    rows = [f"{date(h)},{n},{'down' if is_down(outages, n, h) else 'up'}" for h in range(HOURS + 1) for n in NODES]
    return ["time,node,status", *rows]


def polled_while_down(outages: Outages) -> list[str]:
    return [row for row in polled(outages) if not row.endswith("up")]


def hourly_states(outages: Outages) -> list[str]:
    rows = ["node,start,end,state"]
    for node in NODES:
        rows += [
            f"{node},{date(h)},{date(h + 1)},{'DOWN' if is_down(outages, node, h) else 'IDLE'}" for h in range(HOURS)
        ]
    return rows


def nested_faults(outages: Outages) -> list[str]:
    rows = ["node,time,event"]
    for node, start, end in outages:
        rows += [f"{node},{date(hour)},fault_start" for hour in (start, start + 1)]
        rows += [f"{node},{date(hour)},fault_end" for hour in (start + 2, end)]
    return rows


def slurm_events(outages: Outages) -> list[str]:
    rows = ["NodeName|TimeStart|TimeEnd|State|Reason", f"|{date(0)}|Unknown||Cluster Registered"]
    for node, start, end in outages:
        rows.append(f"{node}|{date(start)}|{date(start + 1)}|DRAIN|gpu lost")
        rows.append(f"{node}|{date(start + 1)}|{date(end)}|DOWN*|Not responding")
    return rows


def slurm_events_wide(outages: Outages) -> list[str]:
    header, *rows = (" ".join(f"{cell:>20}" for cell in row.split("|")) for row in slurm_events(outages))
    return [header, " ".join(["-" * 20] * 5), *rows]


def jobs(outages: Outages) -> list[str]:
    """Two jobs at a time on each working node."""
    rows = ["job_id,node,state,start_time,end_time"]
    for node in NODES * 2:
        for hour in (hour for hour in range(HOURS) if not is_down(outages, node, hour)):
            state = "NODE_FAIL" if is_down(outages, node, hour + 1) else "COMPLETED"
            rows.append(f"{len(rows)},{node},{state},{date(hour)},{date(hour + 1)}")
    return rows


WHOLE_TIME = [polled, hourly_states, jobs]


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("style", [*WHOLE_TIME, polled_while_down, nested_faults, slurm_events, slurm_events_wide])
def test_known_outages_are_read_back(style: Callable[[Outages], list[str]], seed: int, tmp_path: Path) -> None:
    rng = random.Random(seed)
    outages = [(rng.choice(NODES), hour, hour + rng.randint(5, 12)) for hour in range(rng.randint(1, 5), 85, 15)]
    (tmp_path / "log.txt").write_text("\n".join(style(outages)) + "\n", encoding="utf-8")
    log = wb.read_failures(tmp_path / "log.txt")
    first, last = (0, HOURS) if style in WHOLE_TIME else (outages[0][1], outages[-1][2])
    assert list(zip(log.node, log.start_s / 3600 + first, log.end_s / 3600 + first, strict=True)) == outages
    assert log.span_days * 24 == pytest.approx(last - first)
    if style not in WHOLE_TIME:
        assert (log.nodes, log.days) == (None, None)
