"""The comparison with a TypedDict finds what does not fit."""

import pytest

from tests.typed_dicts import mismatches
from workbench.supervisor.messages import FailedMessage, StatusMessage


@pytest.mark.parametrize(
    ("value", "typed_dict", "paths"),
    [
        ({"failed": "no room"}, FailedMessage, []),
        ({"faild": "no room"}, FailedMessage, ["/failed", "/faild"]),
        ({"status": {"began_s": None, "window_s": 0, "merges": True}}, StatusMessage, ["/status/merges"]),
        ({"status": {"added": [1, 2.0]}}, StatusMessage, ["/status/added/1"]),
        ({"status": {"learners": {"0": {"loss": "low"}}}}, StatusMessage, ["/status/learners/0/loss"]),
    ],
)
def test_mismatches_are_named_by_their_paths(value, typed_dict, paths):
    assert [line.partition(":")[0] for line in mismatches(value, typed_dict)] == paths
