"""Checks for your own tests of custom parts: ``wb.testing.check_part("merge", rule)``.

Each raises `AssertionError` with the part, its line, the check and the input, so they work with any test runner, or
with none. See docs/extend/testing.md.
"""

from workbench.testing.failures import CheckFailed
from workbench.testing.parts import check_part
from workbench.testing.recorded import RecordedMerge, assert_replays, recorded_merge
from workbench.testing.training import train_tiny

__all__ = ["CheckFailed", "RecordedMerge", "assert_replays", "check_part", "recorded_merge", "train_tiny"]
