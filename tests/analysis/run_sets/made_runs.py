"""Run folders with given validation losses, laid from records."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.analysis.runs import CONFIG, began, evaluated, joined, merged, rec, step
from tests.analysis.tapes import taped
from workbench.config import RunConfig
from workbench.protocol.records import Kind, Record

MERGES_APART = 10
"""Merges between two evaluations; each takes one step of 10 tokens."""
LONG_ENOUGH = CONFIG.set({"fragments": 1, "inner.warmup_steps": 0})
UNTIL_A_LOSS = LONG_ENOUGH.set({"until.loss": 1e-3})
"""Under a target loss the tokens are a result, so runs of unequal length are cut and compared."""


def made(
    folder: Path,
    losses: Sequence[float],
    *,
    step_s: float = 1.0,
    end: str = "rounds",
    header: Any = None,
    config: RunConfig | None = None,
    **settings: Any,
) -> Path:
    records = [joined(0), began(), evaluated(0.0, 0, losses[0], 1)]
    for number in range(1, MERGES_APART * (len(losses) - 1) + 1):
        merge = merged(number, number * step_s, number, (0,))
        fields = {name: getattr(merge, name) for name in Record.__struct_fields__}
        records.append(step(0, (number - 1) * step_s, number * step_s, number))
        records.append(Record(**{**fields, "digest": int.from_bytes(folder.name.encode()[-7:])}))
        if number % MERGES_APART == 0:
            records.append(evaluated(number * step_s, number, losses[number // MERGES_APART], number))
    if end:
        records.append(rec(Kind.RUN_ENDED, records[-1].time_ns / 1e9, reason=end))
    folder.parent.mkdir(exist_ok=True)
    taped(folder, records, config or LONG_ENOUGH.set(settings), **{"run_id": folder.name, **(header or {})})
    return folder


def manifest(train: str, heldout: str) -> dict[str, Any]:
    """Header of a run on a corpus whose two splits have these digests."""
    rows = [
        {"path": "text", "start": 0, "bytes": 100, "digest": digest, "split": split}
        for split, digest in (("train", train), ("heldout", heldout))
    ]
    return {"data_manifest": rows}
