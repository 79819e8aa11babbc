"""The questions of `bench_questions`, as a script that takes a case and a seed and prints JSON."""

import json
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import psutil

import workbench as wb
from workbench.dashboard.auth import new_access
from workbench.dashboard.components.effect_feed import POLL_MS, EffectFeed
from workbench.dashboard.effect_queue import EffectQuestion
from workbench.dashboard.folders import RunDirectories
from workbench.dashboard.live.steering import ACTIONS, stale_delay_s
from workbench.dashboard.live.watcher import RunWatcher
from workbench.dashboard.site import Site
from workbench.effects.findings import identify_fault
from workbench.protocol.records import Kind, Record
from workbench.views.status import name_state

FORK_ROUND = 300
"""After 100 of 160 merges, midway between two checkpoints."""
KILL_MERGE = 50
DOWN_S = 12.0
RECOVERY_MERGES = 16
KILLED = 2
DELAYED = 1

_cpu_s_by_pid: dict[int, float] = {}


def read_cpu_s(run_processes: frozenset[int] = frozenset()) -> float:
    """Return the CPU time of this process and of its workers, without the processes with these ids."""
    for child in psutil.Process().children():
        with suppress(psutil.NoSuchProcess):
            _cpu_s_by_pid[child.pid] = sum(child.cpu_times()[:2])  # a worker that ends later still counts
    return time.process_time() + sum(cpu_s for pid, cpu_s in _cpu_s_by_pid.items() if pid not in run_processes)


def ask_at_one_fork(folder: Path, seed: int) -> dict[str, float]:
    """Return the CPU time of two questions, without the start of workers, which would flatter the second."""
    run = wb.train_virtual(wb.preset("lab-4").set(seed=seed), folder / "run").path
    wb.effect(run, merge="mean", from_round=135, horizon=5, pairs=2)
    cpu_s = {}
    for name, change in (("first", {"merge": "mean"}), ("second", {"outer_learning_rate": 0.3})):
        began_s = read_cpu_s()
        wb.effect(run, change, from_round=FORK_ROUND)
        cpu_s[name] = read_cpu_s() - began_s
    return cpu_s


def wait_until(is_done: Callable[[], Any]) -> None:
    deadline_s = time.monotonic() + 1800
    while not is_done():
        assert time.monotonic() < deadline_s
        time.sleep(POLL_MS / 1e3)


def inject_faults(watcher: RunWatcher) -> list[Record]:
    """Press kill, revive and delay as on the live page; return the records of the two faults."""
    run = watcher.run
    run.wait(rounds=KILL_MERGE)
    watcher.send(ACTIONS["kill"].command(KILLED))
    time.sleep(DOWN_S)
    watcher.send(ACTIONS["revive"].command(KILLED))
    wait_until(lambda: name_state(run.status()["learners"][KILLED]) == "training")
    run.wait(rounds=run.status()["merges"] + RECOVERY_MERGES)
    with watcher.lock:
        recent = watcher.history.summarize_recent_merges(watcher.history.end_s)
    watcher.send(ACTIONS["delay"].command(DELAYED, delay_s=stale_delay_s(watcher.config, recent)))
    while len(faults := [record for record in run.tape.wb.records() if record.kind == Kind.FAULT_INJECTED]) < 2:
        time.sleep(4)
    return faults


def press_what_if_not(site: Site, run: Path, fault: Record) -> EffectQuestion:
    feed = EffectFeed(SimpleNamespace(may_control=True, site=site, host=Mock()), run, Mock(effects=[]))
    feed.on_message({"ask": identify_fault(fault.reason, fault.peer, fault.time_ns)})
    return site.effects.open_questions(run)[-1]


def await_answer(question: EffectQuestion) -> dict[str, Any]:
    wait_until(lambda: not question.is_open)
    assert not question.problem, question.problem
    return {name: getattr(question.finding, name) for name in ("summary", "sentence", "horizon", "caveats")}


def ask_on_live_page(folder: Path, seed: int) -> dict[str, dict[str, Any]]:
    """Start the run of the main button, and ask about its delay while that goes on, and then about its kill."""
    with closing(Site(RunDirectories([folder]), new_access())) as site:
        run = site.launch(site.tiny.set(seed=seed))
        watcher = site.watcher(run)
        try:
            kill, delay = inject_faults(watcher)
            run_processes = frozenset(child.pid for child in psutil.Process().children())
            began_s = read_cpu_s(run_processes)
            question = press_what_if_not(site, run, delay)
            wait_until(lambda: question.finding or not question.is_open)
        finally:
            watcher.run.stop()  # the question has read its part of the tape
        answers = {"delay": await_answer(question) | {"cpu_s": read_cpu_s(run_processes) - began_s}}
        answers["delay"]["delay_s"] = delay.detail["delay_ns"] / 1e9
        began_s = read_cpu_s(run_processes)
        question = press_what_if_not(site, run, kill)
        return answers | {"kill": await_answer(question) | {"cpu_s": read_cpu_s(run_processes) - began_s}}


if __name__ == "__main__":
    ask = {"fork": ask_at_one_fork, "live": ask_on_live_page}[sys.argv[1]]
    with tempfile.TemporaryDirectory() as scratch:
        print(json.dumps(ask(Path(scratch), int(sys.argv[2]))))
