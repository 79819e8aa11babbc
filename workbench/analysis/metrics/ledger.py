"""Token ledger: the fate of every processed token, over the merges, by reason and by learner.

See docs/analyse/metrics.md.
"""

import math
from typing import Any, TypedDict

import numpy as np
import xarray as xr

from workbench.analysis.tables import Tables, TableSource, dataset, once, tables_of, variable
from workbench.tape.ledger.book import CLOSED_FATES, LOCAL, LedgerError
from workbench.tape.ledger.incremental import Ledger
from workbench.tape.ledger.vectorized import ledger_history, whole_ledger
from workbench.utils.array_type import Array


@once
def ledger_of(tables: Tables) -> Ledger:
    """Return the ledger at the end of the tables."""
    return whole_ledger(tables.sliced, tables.details.read, tables.learners, tables.sizes)


def fates_at_merges(tables: Tables) -> dict[str, Array]:
    """Return the run totals ``tokens_*`` just after every merge, with its ``round`` and ``event``."""
    history = ledger_history(tables.sliced, tables.details.read, tables.learners, tables.sizes)
    merges = tables["merges"]
    totals = [history.at(event) for event in merges["event"].tolist()]
    fates = {name: np.array([total[name] for total in totals]) for name in history.ledger.totals()}
    return {"round": merges["round"], "event": merges["event"], **fates}


def token_fates(source: TableSource) -> xr.Dataset:
    """Return the token ledger just after every merge.

    Returns
    -------
    xarray.Dataset
        ``tokens`` (merge, fate), which add up to ``processed`` (merge); ``share`` (merge, fate) of it; ``time_s``
        (merge), from the start of training.
    """
    tables = tables_of(source)
    fates = fates_at_merges(tables)
    names = [name for name in fates if name.startswith("tokens_") and name != "tokens_processed"]
    tokens = np.stack([fates[name] for name in names], 1)
    processed = fates["tokens_processed"].astype(float)
    with np.errstate(invalid="ignore"):
        share = tokens / np.where(processed > 0, processed, np.nan)[:, None]
    return xr.Dataset(
        {
            "tokens": variable(("merge", "fate"), tokens.astype(float), "tokens, weighted by fragment size"),
            "share": variable(("merge", "fate"), share, "share of the tokens processed"),
            "processed": variable("merge", processed, "tokens processed"),
        },
        coords={
            "fate": [name.removeprefix("tokens_") for name in names],
            "round": ("merge", fates["round"]),
            "event": ("merge", fates["event"]),
            "time_s": variable("merge", tables.since_began(tables.merged_ns), "time from the start of training [s]"),
        },
    )


def token_fates_by_round(source: TableSource) -> xr.Dataset:
    """Return the run totals of the token ledger just after every merge.

    Returns
    -------
    xarray.Dataset
        Along ``merge``: ``tokens_processed``, and a variable for each fate as in `ledger`, such as ``tokens_merged``.
        docs/reference/tables.md lists all variables.
    """
    fates = fates_at_merges(tables_of(source))
    return dataset("merge", fates, {}).set_coords(["round", "event"])


def tokens_by_reason(source: TableSource) -> xr.DataArray:
    """Return the tokens at the end of the tape by fate and reason.

    Tokens with the fate "not merged" usually have one of these reasons: ``not_ready``, ``late``, ``gone``,
    ``pull_limit``, ``stale``, ``nonfinite``, ``shape``, ``guard``, ``quarantined``, ``zero_weight`` or
    ``round_skipped``. Any other reason for which the syncer left a contribution out appears under its own name. If a
    learner dies after its contribution has arrived, and the contribution is then merged, its tokens move from lost to
    merged.

    Returns
    -------
    xarray.DataArray
        Tokens along ``reason``, with the coordinate ``fate``. Merged and local tokens have no reason, and are left out.
    """
    by_fate = ledger_of(tables_of(source)).by_reason()
    rows = [(fate, reason, tokens) for fate, reasons in by_fate.items() for reason, tokens in reasons.items()]
    fates, reasons, tokens = zip(*rows, strict=True) if rows else ((), (), ())
    return xr.DataArray(
        xr.Variable(*variable("reason", np.array(tokens, float), "tokens, weighted by fragment size")),
        {"reason": np.array(reasons, object), "fate": ("reason", np.array(fates, object))},
        name="tokens",
    )


def merged_share(source: TableSource) -> float:
    """Return the share of the processed tokens that entered a merge; NaN before the first step.

    Returns
    -------
    float
        ``tokens_merged`` divided by ``tokens_processed``, from 0 to 1.
    """
    totals = ledger_of(tables_of(source)).totals()
    return totals["tokens_merged"] / totals["tokens_processed"] if totals["tokens_processed"] else math.nan


def ledger(source: TableSource) -> dict[str, Any]:
    """Return the run totals of the token ledger at the end of the tape, after checking that all accounts balance.

    Returns
    -------
    dict of str to float
        ``tokens_processed``, and the fates that add up to it: ``tokens_merged``, ``tokens_overwritten``,
        ``tokens_not_merged``, ``tokens_blended``, ``tokens_lost``, ``tokens_rolled_back`` and ``tokens_local``. A token
        has a fate in each fragment, which counts by the fragment's share of the model.

    Raises
    ------
    workbench.tape.ledger.incremental.LedgerError
        An account does not balance.
    """
    token_ledger = ledger_of(tables_of(source))
    token_ledger.check()
    return token_ledger.totals()


class TokensByReason(TypedDict):
    """The tokens that met one fate for one reason, and their share of all processed ones."""

    fate: str
    reason: str
    tokens: float
    share: float | None


class LearnerTokens(TypedDict):
    """The tokens that one learner processed, and their fates."""

    learner: int
    processed: float
    fates: dict[str, float]
    merged_share: float | None


class LedgerSummary(TypedDict):
    """The part of `report` that an overview holds."""

    balanced: bool
    fault: str
    books: int
    learners: int
    fragments: int
    processed: float
    fates: dict[str, float]
    shares: dict[str, float | None]
    difference: float
    reasons: list[TokensByReason]


class LedgerReport(LedgerSummary):
    """The result of `report`, which explains its keys."""

    by_learner: list[LearnerTokens]


def report(source: TableSource) -> LedgerReport:
    """Report the token ledger at the end of the tape.

    ``fault`` says what does not balance, ``difference`` is ``processed`` less the sum of the ``fates``. ``reasons`` has
    the most tokens first.
    """
    tables = tables_of(source)
    ledger = ledger_of(tables)
    fault = ""
    sizes = tables.sizes
    totals = {name.removeprefix("tokens_"): value for name, value in ledger.totals().items()}
    processed = totals.pop("processed")
    accounted = math.fsum(totals.values())
    try:
        ledger.check()
    except LedgerError as error:
        fault = str(error)
    if not fault and abs(processed - accounted) > 1e-9 * max(processed, 1.0):
        fault = f"{processed:,.1f} tokens processed, but the outcomes add up to {accounted:,.1f}"
    reasons: list[TokensByReason] = [
        {"fate": fate, "reason": reason, "tokens": tokens, "share": _part(tokens, processed)}
        for fate, reasons in ledger.by_reason().items()
        for reason, tokens in reasons.items()
        if reason
    ]
    return {
        "balanced": not fault,
        "fault": fault,
        "books": ledger.learners * len(sizes),
        "learners": ledger.learners,
        "fragments": len(sizes),
        "processed": processed,
        "fates": totals,
        "shares": {fate: _part(tokens, processed) for fate, tokens in totals.items()},
        "difference": processed - accounted,
        "reasons": sorted(reasons, key=lambda row: -row["tokens"]),
        "by_learner": by_learner(ledger),
    }


def _part(tokens: float, processed: float) -> float | None:
    return tokens / processed if processed else None


def by_learner(ledger: Ledger) -> list[LearnerTokens]:
    """Return the tokens of each learner, its fragments weighted by their share of the model.

    A row has ``learner``, ``processed``, ``fates``, which add up to it, and ``merged_share``.
    """
    rows = []
    sizes = ledger.sizes
    total_size = sum(ledger.sizes)
    for learner in range(ledger.learners):
        books = [ledger.books(learner, p) for p in range(len(sizes))]
        processed = float(ledger.processed(learner))
        fates = {
            fate: float(sum(book[fate] * size / total_size for book, size in zip(books, sizes, strict=True)))
            for fate in (*CLOSED_FATES, LOCAL)
        }
        share = _part(fates["merged"], processed)
        rows.append(LearnerTokens(learner=learner, processed=processed, fates=fates, merged_share=share))
    return rows
