"""Late merges over real sockets."""

from pathlib import Path

import pytest

import workbench as wb
from tests.engine.real_runs import GUARD_S, Journal, of_kind, tiny, until
from workbench.protocol.records import Kind

pytestmark = pytest.mark.slow


@pytest.mark.usefixtures("real_processes")
def test_stale_quantised_contributions_are_merged_and_replay(tmp_path: Path) -> None:
    with wb.launch(tiny(2, codec="int4", max_staleness=0), tmp_path / "run") as run:
        run.wait(rounds=6, timeout_s=GUARD_S)
        run.set(max_staleness=64, weights="discounted")
        run.delay(1, delay_s=0.3)
        journal = Journal(run.path)
        until(lambda: sum("scale" in r.detail for r in of_kind(journal.records(), Kind.MERGED)) >= 9, "stale merges")
        run.stop()
    tape = wb.open_tape(tmp_path / "run")
    assert tape.wb.ledger()["tokens_merged"] > 0
    assert (tape.wb.usefulness()["age"] > 0).sum() >= 9
    assert wb.replay(tape).verify().bit_exact
