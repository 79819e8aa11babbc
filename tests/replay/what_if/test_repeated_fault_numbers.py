"""A tape may record one number for several faults, as the answer to a what-if about an answer does."""

from types import SimpleNamespace

import pytest

from tests.replay.runs import SECOND, config_of, live, tape_of
from workbench.effects.spans import find_span_end
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind
from workbench.replay.what_if.incidents.check import _check_outages
from workbench.replay.what_if.incidents.selection import plan_incidents
from workbench.replay.what_if.parent import read_parent
from workbench.replay.what_if.recompute.renumbering import Renumbering
from workbench.replay.what_if.records import get_record_id, select_records

FAULTS = (
    Fault("scale", SECOND // 2, learner=0, factor=1.5),
    Fault("kill", SECOND, learner=1, for_ns=SECOND // 4),
    Fault("scale", 3 * SECOND // 2, learner=2, factor=1.5),
)
FAULT_KINDS = (Kind.FAULT_INJECTED, Kind.FAULT_APPLIED, Kind.FAULT_ENDED)


@pytest.fixture(scope="module")
def parent(corpus_path, tmp_path_factory):
    """A run whose three faults are all recorded as number 1."""
    run = live(config_of(corpus_path, quorum=2), FAULTS)
    for record in select_records(run.records, Kind.FAULT_INJECTED, Kind.FAULT_ENDED):
        record.detail["fault"] = 1
    return read_parent(tape_of(run, tmp_path_factory.mktemp("repeated") / "run", clock="real"))


def plan_without(parent, number):
    return SimpleNamespace(
        parent=parent,
        config=parent.config,
        incidents=plan_incidents(parent, [number], {}, ()),
        changes=SimpleNamespace(values={}),
        fork_ns=0,
    )


def list_own_records(parent, number):
    """Return the records of a numeric fault, which is over long before the next fault comes."""
    start_ns = FAULTS[number - 1].at_ns
    records = select_records(parent.records, *FAULT_KINDS)
    return [record for record in records if start_ns <= record.time_ns < start_ns + SECOND // 2]


@pytest.mark.parametrize("number", [1, 3])
def test_only_the_records_of_the_removed_fault_are_left_out(parent, number):
    own_records = list_own_records(parent, number)
    assert sorted(record.kind for record in own_records) == sorted(FAULT_KINDS)
    renumbering = Renumbering(parent.records, plan_without(parent, number).incidents.removed_faults)
    assert renumbering.removed_ids == set(map(get_record_id, own_records))


@pytest.mark.parametrize("number", [1, 3])
def test_a_fault_lasts_until_its_own_end(parent, number):
    (end,) = select_records(list_own_records(parent, number), Kind.FAULT_ENDED)
    assert find_span_end(plan_without(parent, number)).time_ns == end.time_ns


@pytest.mark.parametrize(("number", "problems"), [(1, 0), (2, 1)])
def test_an_outage_must_be_gone_only_if_its_own_fault_is_removed(parent, number, problems):
    with_unexplained_death = [record for record in parent.records if record.kind not in FAULT_KINDS]
    assert len(list(_check_outages(plan_without(parent, number), with_unexplained_death))) == problems
