"""Another method on a recorded run's speeds, links and failures, beside that method trained under the same."""

import pytest

import workbench as wb
from tests.replay.runs import SECOND, live
from tests.replay.what_if.conftest import train_parent
from workbench.config import VirtualConfig
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind
from workbench.replay.machines import rerun_machines

KILL = Fault("kill", int(1.25 * SECOND), learner=1, for_ns=SECOND)


@pytest.fixture(scope="module")
def parent(corpus_path, tmp_path_factory):
    virtual = VirtualConfig(step_model="fixed", slow=(1.0, 1.1, 1.3), bandwidth=2e6, merge_s=0.0)
    folder = tmp_path_factory.mktemp("parent") / "run"
    return train_parent(
        corpus_path, folder, [KILL], [(0.9, {"merge": "median"})], rounds=24, virtual=virtual, eval_every=0
    )


def merges_of(records):
    merged = [record for record in records if record.kind == Kind.MERGED]
    counts = [sum(learner in record.detail["learners"] for record in merged) for learner in range(3)]
    return counts, [record.time_ns / SECOND for record in merged]


def test_a_twin_merges_when_the_method_itself_does(parent, tmp_path):
    method = "diloco"
    twin = wb.what_if(parent.path, method=method, out=tmp_path / "twin")
    direct = live(parent.run.config.set(method=method), [KILL])
    counts, times_s = merges_of(twin.tape.wb.records())
    direct_counts, direct_times_s = merges_of(direct.records)
    assert counts == pytest.approx(direct_counts, abs=1) and times_s == pytest.approx(direct_times_s, rel=0.03)
    assert twin.changes["method"] == method and twin.tape["settings"].sizes["setting"] == 0
    assert wb.replay(twin.tape).verify().bit_exact and rerun_machines(twin.tape).equal


@pytest.mark.parametrize(
    "question",
    [
        {"method": "data_parallel"},
        {"method": "diloco", "seed": 1},
        {"method": "diloco", "from_round": 3},
        {"sync_interval": 24},
    ],
)
def test_a_method_change_that_the_tape_cannot_support_is_refused(parent, question, tmp_path):
    with pytest.raises(wb.ConfigError):
        wb.what_if(parent.path, out=tmp_path / "twin", **question)
    assert not (tmp_path / "twin").exists()
