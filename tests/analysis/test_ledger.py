import numpy as np
import pytest

from tests.analysis.runs import CONFIG, EVERY_FAULT, FAULTS, SECOND, simulated
from tests.tape.journals import Fleet
from workbench.analysis.metrics.ledger import by_learner, fates_at_merges, ledger_of, merged_share
from workbench.analysis.tables import tables_of, tables_of_records
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind
from workbench.tape.ledger.incremental import Ledger


@pytest.mark.parametrize("seed", range(8))
def test_tables_hold_all_that_the_ledger_reads(seed: int) -> None:
    records = Fleet(seed).run(400).records
    sizes = [3, 5]
    ledger = Ledger(1, sizes)
    for record in records:
        ledger.apply(record)
    vectorized = ledger_of(tables_of(tables_of_records(records), sizes=sizes))
    vectorized.check()
    assert vectorized.totals() == ledger.totals() and vectorized.by_reason() == ledger.by_reason()
    assert _books(vectorized) == _books(ledger)


def _books(ledger: Ledger) -> list[dict[str, int]]:
    return [ledger.books(m, p) for m in range(ledger.learners) for p in range(len(ledger.sizes))]


@pytest.mark.parametrize("fold", ["overwrite", "blend", "delay_corrected"])
def test_ordinary_cycles_are_booked_together(fold: str, monkeypatch: pytest.MonkeyPatch) -> None:
    one_by_one = Ledger(CONFIG.learners, [1, 2, 3])
    sizes = [1, 2, 3]
    records = simulated(EVERY_FAULT, CONFIG.set(fold=fold, anchor="base"))
    for record in records:
        one_by_one.apply(record)
    applied = []
    apply = Ledger.apply
    monkeypatch.setattr(Ledger, "apply", lambda ledger, record: (applied.append(record), apply(ledger, record))[1])
    vectorized = ledger_of(tables_of(tables_of_records(records), sizes=sizes))
    vectorized.check()
    assert (vectorized.counts(), vectorized.by_reason()) == (one_by_one.counts(), one_by_one.by_reason())
    assert _books(vectorized) == _books(one_by_one)
    assert len(applied) < len(records) / 5


@pytest.mark.parametrize("fold", ["overwrite", "blend", "delay_corrected"])
@pytest.mark.parametrize("anchor", ["current", "base"])
def test_ledger_of_a_virtual_run_balances_after_every_record(fold: str, anchor: str) -> None:
    faults = (
        *FAULTS,
        Fault("kill", 3 * SECOND, learner=0, for_ns=SECOND // 2),
        Fault("nan", 4 * SECOND, learner=0),
        Fault("cut", 6 * SECOND, learner=1, for_ns=3 * SECOND),
        Fault("kill_syncer", 9 * SECOND, for_ns=SECOND),
    )
    ledger = Ledger(CONFIG.learners, [1, 2, 3])
    for record in simulated(faults, CONFIG.set(fold=fold, anchor=anchor)):
        ledger.apply(record)
        ledger.check_last()
    ledger.check()
    totals = ledger.totals()
    assert totals["tokens_merged"] > 0.4 * totals["tokens_processed"] and totals["tokens_lost"] > 0
    assert sum(totals.values()) == pytest.approx(2 * totals["tokens_processed"])
    assert (totals["tokens_blended"] > 0) == (fold == "blend")


def test_steady_state_share_is_bounded_by_the_tail() -> None:
    """tokens_merged / tokens_processed is at most (H - tail) / H, and a quiet run comes near it."""
    records = simulated((), CONFIG.set(rounds=120))
    tables = tables_of_records(records)
    ledger = ledger_of(tables)
    tails = [r.tokens for r in records if r.kind == Kind.UPDATE_FOLDED and r.base_version >= 0]
    kept = ledger.totals()["tokens_overwritten"] / ledger.totals()["tokens_processed"]
    assert np.mean(tails) > 0 and 0.55 < merged_share(tables) <= 1 - kept
    assert ledger.by_reason()["lost"].keys() == {"healing"}


def test_fates_after_every_merge_end_at_the_totals() -> None:
    tables = tables_of(tables_of_records(simulated()), sizes=[1, 2, 3])
    fates = fates_at_merges(tables)
    ledger = ledger_of(tables)
    names = [name for name in fates if name.startswith("tokens_")]
    parts = sum(fates[name] for name in names if name != "tokens_processed")
    assert len(fates["round"]) == CONFIG.rounds and np.allclose(parts, fates["tokens_processed"])
    assert (np.diff(fates["tokens_merged"]) > 0).all()
    assert fates["tokens_merged"][-1] == pytest.approx(ledger.totals()["tokens_merged"])


@pytest.mark.parametrize("seed", range(3))
def test_fates_of_the_learners_add_up_to_the_totals(seed: int) -> None:
    ledger = ledger_of(tables_of(tables_of_records(Fleet(seed).run(400).records), sizes=[3, 5]))
    rows = by_learner(ledger)
    totals = ledger.totals()
    assert [sum(row["fates"].values()) for row in rows] == pytest.approx([row["processed"] for row in rows])
    assert sum(row["processed"] for row in rows) == totals.pop("tokens_processed")
    assert {name: sum(row["fates"][name.removeprefix("tokens_")] for row in rows) for name in totals} == pytest.approx(
        totals
    )


def test_no_tokens_no_share() -> None:
    assert np.isnan(merged_share(tables_of_records([])))
