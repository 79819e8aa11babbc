"""The waits of "What if not?" on a recorded ``lab-4``: ``python -m tests.benchmarks ask``.

The question goes to the queue of a server, and is polled as a page does. It is asked once with no worker running, and
once after the warm-up that opening the page starts.
"""

import shutil
import tempfile
import time
from pathlib import Path

import workbench as wb
from tests.benchmarks.rows import Row
from workbench.dashboard.components.effect_feed import POLL_MS
from workbench.dashboard.effect_queue import EffectQueue
from workbench.effects.asking import warm_up
from workbench.effects.idle_workers import close_idle_workers
from workbench.faults.kinds import Fault, FaultPlan
from workbench.protocol.settings import SECOND
from workbench.views.timeline import timeline_data

KILL = Fault("kill", 18 * SECOND, learner=3, for_ns=15 * SECOND)
FIRST_POINTS_S = 5.0
FIVE_PAIRS_S = 45.0
TOLD_FACTOR = 1.5


def waits(run: Path, incident: str, *, is_warm: bool) -> list[Row]:
    queue = EffectQueue()
    began_s = time.monotonic()
    question = queue.ask(run, incident)
    drawn_s = []
    estimates = []
    while question.is_open:
        time.sleep(POLL_MS / 1e3)
        now_s = time.monotonic() - began_s
        if question.band is not None and question.band.mean[1] is not None:
            drawn_s.append(now_s)
        if question.left_s is not None:
            estimates.append((now_s, question.left_s))
    queue.stop()
    assert not question.problem, question.problem
    told_at_s, told_s = estimates[0]
    factor = max(told_s / (now_s - told_at_s), (now_s - told_at_s) / told_s)
    name = f"{'warm' if is_warm else 'cold'} workers: five pairs over {question.finding.horizon} merges"
    budget_s = FIRST_POINTS_S if is_warm else None
    return [
        Row(name, now_s, "s", FIVE_PAIRS_S, now_s <= FIVE_PAIRS_S),
        Row("  first points", drawn_s[0], "s", budget_s, budget_s is None or drawn_s[0] <= budget_s),
        Row("  a wait is first told after", told_at_s, "s", None, True),
        Row(f"  that wait, {told_s:.0f} s, is off by a factor of", factor, "ratio", TOLD_FACTOR, factor <= TOLD_FACTOR),
    ]


def run() -> list[Row]:
    with tempfile.TemporaryDirectory() as folder:
        recorded = wb.train_virtual(wb.preset("lab-4"), Path(folder, "run"), faults=FaultPlan((KILL,))).path
        incident = timeline_data(wb.open_tape(recorded), explained=0)["faults"][0]["incident"]
        cold = waits(recorded, incident, is_warm=False)
        close_idle_workers()
        shutil.rmtree(recorded / "effects")
        began_s = time.monotonic()
        warm_up(recorded, incident, lambda: None)
        warming = Row("warm-up when the page opens", time.monotonic() - began_s, "s", None, True)
        return [*cold, warming, *waits(recorded, incident, is_warm=True)]
