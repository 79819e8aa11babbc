"""The spelling of faults, ends and live changes is a stored format: tapes hold it, and the keys of effects hash it."""

import pytest

from workbench.analysis.compare.conditions import split_fault_label
from workbench.analysis.run_sets.labels import text_of
from workbench.faults.incident_name import IncidentName
from workbench.faults.kinds import FAULTS, Fault
from workbench.replay.what_if.incidents.faults import RecordedFault
from workbench.replay.what_if.incidents.live_changes import RecordedChange


def name_of(recorded_type, **fields):
    values = {"number": 2, "time_ns": 29_290_000_000, "began_ns": 10**9} | fields
    return recorded_type(*map(values.get, recorded_type._fields)).name


PINNED = {
    "kill of L3 at 28.29 s (fault 2)": name_of(RecordedFault, fault=Fault("kill", 0, 3)),
    "kill of the syncer at 28.29 s (fault 2)": name_of(RecordedFault, fault=Fault("kill_syncer", 0)),
    "add of a learner at 28.29 s (fault 2)": name_of(RecordedFault, fault=Fault("add", 0)),
    "late of L0 at -1.00 s (fault 2)": name_of(RecordedFault, fault=Fault("late", 0, 0), time_ns=0),
    "end of L1's process at 28.29 s": IncidentName.of_outage("death", 1, 28.29),
    "death of the syncer at 28.29 s": IncidentName.of_outage("death", -3, 28.29),
    "partition of L1 at 28.29 s": IncidentName.of_outage("partition", 1, 28.29),
    "change to merge = trimmed_mean(trim=0.1), outer_learning_rate = 0.5 at 28.29 s (change:2)": name_of(
        RecordedChange, values={"merge": "trimmed_mean(trim=0.1)", "outer_learning_rate": 0.5}
    ),
    "slow of L2 at 5.00 s (for_s=4 factor=3.0)": IncidentName("slow", "L2", 5.0, parameters="for_s=4 factor=3.0"),
}


@pytest.mark.parametrize("stored", PINNED)
def test_a_name_is_spelled_as_releases_stored_it(stored):
    assert PINNED[stored].stored == stored
    assert IncidentName.read(stored) == PINNED[stored]


def test_every_kind_of_fault_is_read_back():
    names = [IncidentName.of_fault(Fault(kind, 0, 1), 1.5, 1) for kind in FAULTS]
    assert [IncidentName.read(name.stored) for name in names] == names


def test_a_coordinate_gives_back_its_names():
    assert split_fault_label(text_of(list(PINNED))) == list(PINNED)
    assert split_fault_label(text_of(None)) == split_fault_label("the user's label") == []
