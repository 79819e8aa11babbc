"""The bound on gaps between merges counts what a narrow link has queued."""

import pytest

from workbench.virtual.fuzz.fuzzer import run_seed


@pytest.mark.parametrize("seed", [2277, 3272])
def test_a_fragment_behind_queued_payloads_breaks_no_bound(seed: int) -> None:
    assert run_seed(seed).failure == ""


@pytest.mark.parametrize("seed", [15158, 20752], ids=["a lost PULL to the fastest learner", "a learner never trains"])
def test_a_schedule_that_once_failed(seed: int) -> None:
    assert run_seed(seed).failure == ""
