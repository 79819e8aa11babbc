"""Failure logs in the spellings of public traces: what is read, put right and counted, and what is refused."""

import json
from contextlib import nullcontext
from functools import partial

import numpy as np
import pandas as pd
import pytest

import workbench as wb
from workbench.cluster_sim.repairs import ExponentialRepair, WeibullRepair
from workbench.config import ConfigError

HOUR = 3600.0
EVENTS = [
    ("a", "2026-01-02T00:00:00", "node_down"),
    ("a", "2026-01-01 00:00:00", "NODE_DOWN"),
    ("a", "2026-01-01 02:00:00", "node_up"),
    ("b", "2026-01-01 05:00:00", "node_up"),
    ("b", "2026-01-03 00:00:00", "node_down"),
    ("b", "2026-01-03 01:00:00", "node_down"),
    ("b", "2026-01-03 04:00:00", "node_up"),
    ("b", "2026-01-03 04:00:00", "node_up"),
]
"""Unsorted, with an end too many, an outage told twice, a repeated row and missing ends."""


def _csv(table: pd.DataFrame, path) -> None:
    table.to_csv(path, index=False)


WRITERS = {
    "log.csv": _csv,
    "log.json": partial(pd.DataFrame.to_json, orient="records"),
    "log.jsonl": partial(pd.DataFrame.to_json, orient="records", lines=True),
    "log.parquet": pd.DataFrame.to_parquet,
}


@pytest.mark.parametrize("name", WRITERS)
def test_every_format_gives_the_same_failures(name, tmp_path) -> None:
    WRITERS[name](
        pd.DataFrame(EVENTS, columns=["Host Name", "Timestamp", "State"]).rename(columns={"Host Name": "hostname"}),
        tmp_path / name,
    )
    log = wb.read_failures(tmp_path / name, nodes=10, days=5)
    assert log.start_s.tolist() == [0.0, 24 * HOUR, 48 * HOUR]
    assert log.end_s.tolist() == [2 * HOUR, np.inf, 52 * HOUR]
    assert log.counts == {
        "rows": 8,
        "unsorted": 1,
        "repeated": 3,
        "overlapping": 0,
        "without_end": 1,
        "without_start": 0,
        "ignored": 0,
    }
    assert log.per_node_day == pytest.approx(3 / 50)


def test_a_row_for_each_failure_is_read_as_well(tmp_path) -> None:
    rows = "nodenum,Prob Started,Prob Fixed\n7,1000000000,1000003600\n7,1000001800,1000007200\n9,1000086400,\n"
    (tmp_path / "lanl.csv").write_text(rows)
    log = wb.read_failures(tmp_path / "lanl.csv")
    assert log.repairs_s.tolist() == [2 * HOUR]
    assert (log.nodes, log.counts["overlapping"], log.counts["without_end"]) == (None, 1, 1)


def test_times_in_days_are_known_of_the_trace_that_has_them(tmp_path) -> None:
    rows = [
        {"node_id": "x", "event_time": day, "event_type": f"fault_{end}", "fault_type": {"Class": "GPU"}}
        for day, end in ((1.5, "start"), (2.5, "end"), (10.0, "start"))
    ]
    (tmp_path / "trace.json").write_text(json.dumps(rows))
    log = wb.read_failures(tmp_path / "trace.json")
    assert (log.span_days, log.repairs_s.tolist()) == (8.5, [24 * HOUR])


@pytest.mark.parametrize(
    ("text", "starts_h", "ends_h"),
    [
        (
            "time,node,state\n2026-06-01 09:00,a,IDLE\n2026-06-01 10:00,a,DOWN*\n2026-06-01 10:05,a,DOWN+DRAIN\n"
            "2026-06-01 12:00,a,ALLOCATED\n2026-06-01 12:05,a,IDLE\n",
            [1.0],
            [3.0],
        ),
        (
            '{"node": "a", "ts": "2026-06-01T10:00:00Z", "event": "NodeNotReady"}\n'
            '{"node": "a", "ts": "2026-06-01T11:00:00Z", "event": "NodeReady"}\n',
            [0.0],
            [1.0],
        ),
        (
            "host\tdown at\tup at\na\tJun 1, 2026 1:05 PM\tJun 1, 2026 3:05 PM\n"
            "b\tJun 2, 2026 1:05 PM\tJun 2, 2026 2:05 PM\n",
            [0.0, 24.0],
            [2.0, 25.0],
        ),
        ("node,start,Downtime (min)\na,2026-06-01 10:00,90\n", [0.0], [1.5]),
        ("Node;Start;End\r\na;01.06.2026 10:00;02.06.2026 10:00\r\n", [0.0], [24.0]),
    ],
    ids=["polled states", "Kubernetes", "commas between tabs", "durations", "dates with dots"],
)
def test_spellings_of_clusters_are_understood(text, starts_h, ends_h, tmp_path) -> None:
    (tmp_path / "log.csv").write_text(text, newline="")
    log = wb.read_failures(tmp_path / "log.csv")
    assert ((log.start_s / HOUR).tolist(), (log.end_s / HOUR).tolist()) == (starts_h, ends_h)


def write_log(path, law, nodes=200, days=300, rate=0.005):
    random = np.random.default_rng(5)
    count = random.poisson(nodes * days * rate)
    start = random.uniform(0, days * 86400.0, count)
    table = pd.DataFrame(
        {"node": random.integers(0, nodes, count), "start": start, "end": start + law.draw(random, count)}
    )
    table.to_csv(path, index=False)
    return wb.read_failures(path, nodes=nodes, unit="s", days=float(table["end"].max() - start.min()) / 86400)


def test_a_law_is_found_again_and_the_wrong_one_refused(tmp_path) -> None:
    log = write_log(tmp_path / "heavy.csv", WeibullRepair(2.7, 0.35, 4 * HOUR))
    weibull = log.fit("weibull")
    exponential = log.fit("exponential")
    assert weibull.fits and not exponential.fits and exponential.misfit > 4 * exponential.bound
    shares = np.array([0.25, 0.5, 0.75])
    assert weibull.law.quantile(shares) == pytest.approx(WeibullRepair(2.7, 0.35, 4 * HOUR).quantile(shares), rel=0.3)
    plain = write_log(tmp_path / "plain.csv", ExponentialRepair(9 * HOUR))
    assert plain.fit("exponential").fits and plain.fit("exponential").law.mean_s == pytest.approx(9 * HOUR, rel=0.2)


def test_a_cluster_fails_and_is_repaired_as_its_log(tmp_path) -> None:
    log = write_log(tmp_path / "log.csv", ExponentialRepair(9 * HOUR))
    cluster = log.cluster(chips=65_536, learners=4, node_chips=8)
    results = wb.simulate(cluster, days=30, seeds=4)
    expected = log.per_node_day * 65_536 / 8
    assert float(results.failures) == pytest.approx(expected, rel=0.1)
    assert float(results.away) == pytest.approx(log.per_node_day * 9 / 24, rel=0.2)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "is empty"),
        ("node,time,event\n", "is empty"),
        ("node,time,event\na,2026-01-01 00:00,down\na,01/02/2026 00:00,up\n", "two ways"),
        ("node,time,event\na,2026-01-01,down\na,1767312000,up\n", "two ways"),
        ("node,time,event\na,5,down\na,9,up\n", "without a unit"),
        ("node,time,event\na,soon,down\n", "not a date"),
        ("node,time,event\na,2026-01-01,rebooted\n", "went down"),
        ("node,start,end\na,2026-01-02,2026-01-01\n", "line 2: end"),
        ("name,colour\na,blue\n", "columns name, colour; expected: node"),
        ("node,time,event\na,2026-01-01,down\n", "one moment"),
    ],
    ids=lambda value: value if value.isascii() and "\n" not in value else "",
)
def test_an_invalid_failure_log_is_refused_in_one_line(text, message, tmp_path) -> None:
    (tmp_path / "log.csv").write_text(text)
    with pytest.raises(ConfigError) as caught:
        wb.read_failures(tmp_path / "log.csv")
    assert message in str(caught.value) and "\n" not in str(caught.value)


@pytest.mark.parametrize(
    ("down", "up", "is_open"),
    [
        ("02/03/2026", "03/03/2026", 1),
        ("02/03/2026", "13/03/2026", 0),
        ("02/03/2026", "02/03/2026", 1),
        ("03/03/2026", "03/03/2026", 0),
        ("02.03.2026", "03.03.2026", 0),
        ("2026-03-02", "2026-03-03", 0),
    ],
)
def test_dates_whose_order_of_day_and_month_is_open_are_refused(down, up, is_open, tmp_path):
    (tmp_path / "log.csv").write_text(f"node,time,event\na,{down} 01:00,down\na,{up} 02:00,up\n")
    with pytest.raises(ConfigError, check=lambda error: error.key == "date_order") if is_open else nullcontext():
        wb.read_failures(tmp_path / "log.csv")
