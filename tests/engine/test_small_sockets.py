"""A real run with the manual's ``--chaos`` is stopped, resumed and replayed, with the socket buffers of macOS."""

import msgspec
import pytest

from tests.engine.real_runs import GUARD_S, tiny
from tests.paced.sitecustomize import MACOS_BUFFER_BYTES
from workbench.engine import control
from workbench.engine.launch import launch
from workbench.engine.resume import resume
from workbench.faults.chaos import parse_chaos
from workbench.replay.exact import replay
from workbench.tape.checkpoints.resume_point import rest_for, resumable

pytestmark = pytest.mark.usefixtures("real_processes")

CHAOS = "mtbf=40s,kinds=kill,stall,cut"
MERGES = 3


def test_a_run_with_chaos_is_stopped_resumed_and_replayed(tmp_path, monkeypatch):
    report = tmp_path / "buffers"
    monkeypatch.setenv("SMALL_SOCKETS", str(report))
    path = tmp_path / "run"
    config = tiny(learners=2)
    with launch(config, path, faults=parse_chaos(CHAOS, config, horizon_s=None)) as run:
        run.wait(rounds=MERGES, timeout_s=GUARD_S)
    assert run.outcome() == (0, "")

    stopped = resumable(path)
    merges_before = stopped.history.recovered(None).state.merges
    assert len(msgspec.msgpack.encode(rest_for(stopped))) > 50 * MACOS_BUFFER_BYTES, "the preparer's answer holds it"

    with resume(path) as run:
        run.wait(rounds=merges_before + MERGES, timeout_s=GUARD_S)
        pids = {control.address_of(path).pid, *run.status()["processes"]}
    assert run.outcome() == (0, "")

    buffers = [tuple(map(int, line.split())) for line in report.read_text().splitlines()]
    assert {size for _, size in buffers} == {MACOS_BUFFER_BYTES}
    assert {pid for pid, _ in buffers} > pids

    replayed = replay(path)
    assert replayed.bit_exact, replayed.first_difference
    assert replayed.merges_compared >= merges_before + MERGES
