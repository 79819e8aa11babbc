"""Merges a second behind a narrow link of the syncer, and the diagnosis of links: virtual time against real processes.

Run as ``python -m tests.benchmarks.bench_syncer_link [CONGESTION_CONTROL]``, as root; it takes a quarter of an hour.

The syncer is in one network namespace and its four learners in another. ``tc tbf`` narrows both directions of the cable
between them. Learners compute little and sleep for the rest of a step, so other work on the machine matters little.
"""

import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from statistics import fmean

import workbench as wb
from tests.benchmarks.rows import Row, print_rows
from tests.engine.multihost_helpers import ByHand
from tests.engine.real_runs import of_kind, records_of, tiny, until
from tests.engine.remote.namespaces import NEAR, connected_hosts, count_params, narrowed, slowly
from workbench.analysis.metrics.lost_work import lost_work
from workbench.analysis.tables import tables_of
from workbench.engine.run import Run
from workbench.protocol.records import Kind, Record
from workbench.protocol.settings import SECOND
from workbench.protocol.syncer_status import LostWork

BUDGET = 0.2
PAYLOAD_SHARE = 1448 / 1514
"""Share of an Ethernet frame that is TCP's payload. ``tc`` counts frames, and virtual time counts payloads."""
LEARNERS = 4
STEP_S = 0.5
SYNC_INTERVAL = 12
SETTINGS = {
    "learners": LEARNERS,
    "sync_interval": SYNC_INTERVAL,
    "fragments": SYNC_INTERVAL,
    "model.layers": 4,
    "model.width": 64,
    "model.mlp": 256,
    "model.seq_len": 8,
    "inner.batch_size": 1,
    "checkpoint_every": 0,
    "machine.autosave_s": 0,
}
REAL = SETTINGS | {"machine.min_step_s": STEP_S}
VIRTUAL = SETTINGS | {"virtual.step_s": STEP_S, "virtual.jitter": 0.01}
CASES = ((4, 0.5), (1, 0.5), (4, 0.25), (1, 0.25))
"""Quorum, and the link's bandwidth as a share of the need. A full quorum comes first, and brings all learners level."""
SETTLING_MERGES = 2 * SYNC_INTERVAL
CASE_MERGES = 8 * SYNC_INTERVAL
CASE_LIMIT_S = 900


def link_bytes_per_s(share: float) -> int:
    return int(share * LEARNERS * 4 * count_params(SETTINGS) / (SYNC_INTERVAL * STEP_S))


def run(congestion_control: str = "bbr") -> list[Row]:
    with tempfile.TemporaryDirectory() as folder:
        return [*compare_shared_link(Path(folder), congestion_control), *diagnose_own_links(Path(folder))]


def compare_shared_link(folder: Path, congestion_control: str) -> Iterator[Row]:
    live_diagnoses = train_behind_shaped_link(folder, congestion_control)
    real_merges = of_kind(records_of(folder / "run"), Kind.MERGED)
    expected = {(learner, "syncer_link") for learner in range(LEARNERS)}
    for number, (quorum, share) in enumerate(CASES):
        limit = {"virtual.syncer_bandwidth": PAYLOAD_SHARE * link_bytes_per_s(share)}
        config = tiny(rounds=CASE_MERGES, quorum=quorum, **VIRTUAL, **limit)
        virtual_path = wb.train_virtual(config, folder / f"virtual-{number}").path
        virtual = of_kind(records_of(virtual_path), Kind.MERGED)[SETTLING_MERGES - 1 :]
        real = real_merges[number * CASE_MERGES :][SETTLING_MERGES - 1 : CASE_MERGES]
        error = measure_rate(virtual) / measure_rate(real) - 1
        yield Row(
            f"quorum {quorum}, {share:g} of the need: error of virtual time", error, "", BUDGET, abs(error) <= BUDGET
        )
        for clock, merges in (("real", real), ("virtual", virtual)):
            yield Row(f"  {clock}", measure_rate(merges), "merges/s", None, True)
            yield Row(
                "    learners in a merge", fmean(len(merge.detail["learners"]) for merge in merges), "", None, True
            )
        yield judge_diagnosis("  syncer_link, live", live_diagnoses[number], expected)
        yield judge_diagnosis("  syncer_link, virtual tape", diagnose_tape(virtual_path), expected)
    yield judge_diagnosis("syncer_link, real tape", diagnose_tape(folder / "run"), expected)


def train_behind_shaped_link(folder: Path, congestion_control: str) -> list[list[LostWork]]:
    """Take one run of real processes through all `CASES`; return its live diagnosis at the end of each."""
    diagnoses = []
    with connected_hosts() as namespaces:
        here, there = narrowed(namespaces, link_bytes_per_s(1.0))
        for within in (here, there):
            choice = f"net.ipv4.tcp_congestion_control={congestion_control}"
            subprocess.run([*within, "sysctl", "-q", choice], check=True)
        rounds = len(CASES) * CASE_MERGES + SYNC_INTERVAL // 2
        hand = ByHand(folder, listen=f"tcp://{NEAR}:5601", within=here, rounds=rounds, quorum=LEARNERS, **REAL)
        try:
            for learner in range(LEARNERS):
                hand.learner(learner, f"learner-{learner}", within=there)
            for number, (quorum, share) in enumerate(CASES, 1):
                narrowed(namespaces, link_bytes_per_s(share))
                hand.run.set(quorum=quorum)
                diagnoses.append(diagnose_live(hand.run, number * CASE_MERGES))
            assert hand.syncer.ended() == 0, hand.syncer.output
        finally:
            hand.close()
    return diagnoses


def diagnose_own_links(folder: Path) -> Iterator[Row]:
    """Give one learner a long link, then a narrow one, from the middle of a window on."""
    own_faults = {
        "far_link": {"kind": "delay", "delay_s": 4 * STEP_S},
        "narrow_link": {"kind": "bandwidth", "bytes_per_s": link_bytes_per_s(0.5) / LEARNERS},
    }
    for cause, fault in own_faults.items():
        faults = [{**fault, "learner": 2, "at_merge": SYNC_INTERVAL, "for_s": 0}]
        expected = {(2, cause)}
        with wb.launch(tiny(rounds=CASE_MERGES, **REAL), folder / cause, faults=faults) as real:
            yield judge_diagnosis(f"{cause}, live", diagnose_live(real, CASE_MERGES - SYNC_INTERVAL), expected)
            real.wait()
        yield judge_diagnosis(f"{cause}, real tape", diagnose_tape(real.path), expected)
        virtual = wb.train_virtual(tiny(rounds=CASE_MERGES, **VIRTUAL), folder / f"virtual-{cause}", faults)
        yield judge_diagnosis(f"{cause}, virtual tape", diagnose_tape(virtual.path), expected)


def measure_rate(merges: list[Record]) -> float:
    return (len(merges) - 1) * SECOND / (merges[-1].time_ns - merges[0].time_ns)


def diagnose_live(real: Run, merges: int) -> list[LostWork]:
    until(lambda: slowly(lambda: real.status()["merges"] >= merges), f"merge {merges}", CASE_LIMIT_S)
    return real.status()["lost_work"]


def diagnose_tape(path: Path) -> list[LostWork]:
    return lost_work(tables_of(wb.open_tape(path)))


def judge_diagnosis(name: str, rows: list[LostWork], expected: set[tuple[int, str]]) -> Row:
    """Return the number of pairs of a learner and a cause that are wrong or missing."""
    mistakes = expected ^ {(row["learner"], row["cause"]) for row in rows}
    return Row(name, len(mistakes), "mistakes", 0, not mistakes)


if __name__ == "__main__":
    print_rows(run(*sys.argv[1:2]))
