"""Failure logs as faults of a run: which learner is away when, by logs of several forms."""

import gzip
import json
from compression import zstd
from pathlib import Path

import pytest

import workbench as wb
from workbench.cluster_sim.failure_logs.sacct import nodes_of
from workbench.config import ConfigError, RunConfig
from workbench.faults.kinds import FaultPlan
from workbench.faults.plan import decode_plan, encode_plan, number_faults
from workbench.faults.scenario import is_scenario

ROWS = [
    ("a", 0, "down"),
    ("a", 10, "up"),
    ("b", 40, "down"),
    ("b", 45, "down"),
    ("b", 50, "up"),
    ("b", 60, "up"),
    ("a", 80, "down"),
    ("c", 90, "down"),
    ("c", 100, "up"),
]
"""Days; two failures of b overlap, and a never comes back."""
KILLS = [(0, 0.0, 1.0), (1, 4.0, 2.0), (0, 8.0, 0.0), (2, 9.0, 1.0)]
"""Learner, time and length away of the kills if all of it happens in 10 s."""
JOBS = """\
JobID|NodeList|State|ExitCode|Start|End
1|gpu[01-04]|NODE_FAIL|0:0|2026-05-01T00:00:00|2026-05-01T10:00:00
1.batch|gpu01|CANCELLED|0:15|2026-05-01T00:00:00|2026-05-01T10:00:00
2|gpu[01-02,04-05]|COMPLETED|0:0|2026-05-01T10:30:00|2026-05-01T12:00:00
3|gpu[01-04]|CANCELLED by 1000|0:0|2026-05-01T15:00:00|2026-05-01T20:00:00
4|None assigned|PENDING|0:0|Unknown|Unknown
"""


def kills_of(plan: FaultPlan) -> list[tuple[int, float, float]]:
    assert {fault.kind for fault in plan.faults} == {"kill"}
    return [(fault.learner, fault.at_ns / 1e9, fault.for_ns / 1e9) for fault in plan.faults]


def as_csv(rows: list[tuple[str, int, str]], between: str = ",") -> str:
    return "\n".join(between.join(map(str, row)) for row in [("node", "time", "event"), *rows]) + "\n"


FORMS = {
    "plain.csv": as_csv(ROWS).encode(),
    "blanks.csv": as_csv(ROWS).replace("\nb,40", "\n   \nb,40").encode(),
    "semicolons.csv": as_csv(ROWS, ";").encode("utf-8-sig"),
    "title.csv": ("Failures of May\n" + as_csv(ROWS)).encode(),
    "packed.csv.gz": gzip.compress(as_csv(ROWS).encode()),
    "packed.csv.zst": zstd.compress(as_csv(ROWS).encode()),
    "rows.json": json.dumps([dict(zip(("node", "time", "event"), row, strict=True)) for row in ROWS]).encode(),
}


@pytest.mark.parametrize("name", FORMS)
def test_each_form_of_a_log_gives_the_same_kills(name: str, tmp_path: Path) -> None:
    (tmp_path / name).write_bytes(FORMS[name])
    assert not is_scenario(tmp_path / name)
    plan = wb.read_failures(tmp_path / name, unit="d").faults(RunConfig(learners=4), in_s=10)
    assert kills_of(plan) == KILLS


def test_the_plan_is_read_again_from_a_tape_and_a_seed_draws_the_nodes(tmp_path: Path) -> None:
    (tmp_path / "log.csv").write_text(as_csv(ROWS))
    log = wb.read_failures(tmp_path / "log.csv", unit="d")
    config = RunConfig(learners=2)
    plans = [log.faults(config.set(seed=seed), in_s=10) for seed in range(8)]
    assert len({plan.scenario for plan in plans}) > 1
    facts = encode_plan(plans[0], config, "real")
    assert "faults" not in facts and decode_plan(facts, config, "real").faults == number_faults(plans[0]).faults


def test_a_log_without_ends_uses_the_usual_time_away(tmp_path: Path) -> None:
    (tmp_path / "log.csv").write_text("node,time,event\na,0,failed\na,5,failed\nb,10,failed\n")
    plan = wb.read_failures(tmp_path / "log.csv", unit="h").faults(RunConfig(), in_s=100)
    assert kills_of(plan) == [(0, 0.0, 3.0), (0, 50.0, 3.0), (1, 100.0, 3.0)]


def test_a_list_of_jobs_tells_which_node_failed(tmp_path: Path) -> None:
    (tmp_path / "jobs.txt").write_text(JOBS)
    assert not is_scenario(tmp_path / "jobs.txt")
    log = wb.read_failures(tmp_path / "jobs.txt")
    assert (log.node.tolist(), log.start_s.tolist(), log.end_s.tolist()) == (["gpu03"], [36e3], [54e3])
    assert (log.nodes, log.days * 24, log.counts["guessed"]) == (5, 20, 1)
    named = JOBS.replace("JobID|", "FailedNode|JobID|").replace("\n1|", "\ngpu02|1|").replace("\n2|", "\n|2|")
    (tmp_path / "named.txt").write_text(
        named.replace("\n3|", "\n|3|").replace("\n4|", "\n|4|").replace("\n1.", "\n|1.")
    )
    log = wb.read_failures(tmp_path / "named.txt")
    assert (log.node.tolist(), log.end_s.tolist(), log.counts["guessed"]) == (["gpu02"], [37.8e3], 0)


def test_columns_of_fixed_width_are_read_and_a_list_that_was_cut_off_is_named(tmp_path: Path) -> None:
    rows = [line.split("|") for line in JOBS.splitlines()]
    lines = ["".join(f"{cell[:20]:>20} " for cell in row) for row in rows]
    lines.insert(1, ("-" * 20 + " ") * 6)
    (tmp_path / "jobs.txt").write_text("\n".join(lines))
    assert wb.read_failures(tmp_path / "jobs.txt").node.tolist() == ["gpu03"]
    (tmp_path / "jobs.txt").write_text(JOBS.replace("gpu[01-04]|NODE", "gpu[01-0+|NODE"))
    with pytest.raises(ConfigError, match="parsable2"):
        wb.read_failures(tmp_path / "jobs.txt")


def test_node_ranges_are_expanded() -> None:
    assert nodes_of("r[1-2]n[08-10]") == ("r1n08", "r1n09", "r1n10", "r2n08", "r2n09", "r2n10")


@pytest.mark.parametrize(
    "text", ['[[fault]]\nkind = "kill"\n', "fault = [\n", "# a, b\n[[fault]] # x\n", "```toml\n", "fault: kill\n", ""]
)
def test_a_scenario_stays_one_whatever_its_name(text: str, tmp_path: Path) -> None:
    (tmp_path / "plan.txt").write_text(text)
    assert is_scenario(tmp_path / "plan.txt")
