"""A failure rate needs the number of all nodes and the logged time, which a log of failures alone does not tell."""

import pytest

import workbench as wb
from workbench.cli.main import main

FAILURE = "a,0,down\na,12,up\na,24,down\n"
LOGS = {
    "spans": ("node,start,end\na,0,12\nb,20,24\n", None),
    "events": (f"node,time,event\n{FAILURE}", None),
    "returns from earlier failures": (f"node,time,event\n{FAILURE}b,1,up\nc,2,up\n", None),
    "one healthy node, late": (f"node,time,state\n{FAILURE}b,20,idle\n", None),
    "failed jobs": ("JobID|NodeList|State|Start|End\n1|a|NODE_FAIL|0|12\n2|a|NODE_FAIL|13|24\n", None),
    "repeated states": (f"node,time,event\n{FAILURE}b,0,up\nb,12,up\nc,0,up\n", 3),
    "a healthy state": (f"node,time,state\n{FAILURE}b,0,allocated\n", 2),
}


@pytest.mark.parametrize(("text", "nodes"), LOGS.values(), ids=LOGS)
def test_only_a_log_with_healthy_nodes_has_a_rate_of_its_own(text, nodes, tmp_path):
    path = tmp_path / "log.csv"
    path.write_text(text)
    log = wb.read_failures(path, unit="h")
    assert log.nodes == nodes
    assert wb.read_failures(path, unit="h", nodes=400, days=1).per_node_day == pytest.approx(2 / 400)
    assert log.faults(wb.RunConfig(), in_s=10).faults

    if nodes is None:
        with pytest.raises(wb.ConfigError) as refusal:
            log.cluster()
        assert refusal.value.key == "nodes"
        with pytest.raises(wb.ConfigError) as refusal:
            wb.read_failures(path, unit="h", nodes=400).cluster()
        assert refusal.value.key == "days"
        for flags in ([], ["--nodes", "400"], ["--log-days", "30"]):
            assert main(["simulate", "--log", str(path), "--log-unit", "h", *flags]) == 2
    else:
        assert log.per_node_day == pytest.approx(2 / nodes)
