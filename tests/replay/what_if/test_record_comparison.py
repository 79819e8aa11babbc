"""Values may differ where the schedule is kept."""

from copy import replace

import pytest

from workbench.protocol.records import Kind, Record
from workbench.replay.what_if.records import has_other_schedule


@pytest.mark.parametrize("kind", [Kind.STEP_ENDED, Kind.EVALUATED])
def test_model_metrics_are_compared_as_values_and_not_as_decisions(kind: Kind) -> None:
    recorded = Record(kind, 3, 1, 1, 10, detail={"measures": {"accuracy": 0.5}})
    made = replace(recorded, value=2.0, detail={"measures": {"accuracy": 0.6}})
    assert not has_other_schedule(recorded, made)
    assert has_other_schedule(recorded, replace(made, time_ns=11))
