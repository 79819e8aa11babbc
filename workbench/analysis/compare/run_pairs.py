"""Checks of two runs of one seed: their start, their loss function, and the past that they share."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any

import xarray as xr

from workbench.analysis.compare.point import TOKENS
from workbench.analysis.compare.settings import SCRIPT_FILES, WITHIN
from workbench.analysis.compare.sides import Side, SideRun
from workbench.analysis.metrics.validation import common_merges
from workbench.config.placeholders import BATCH_SCALE, STEPS, UNFITTED_SCHEDULE
from workbench.utils.caveat import Caveat

NEGLIGIBLE = 2e-5
"""Share of the loss below which a difference is one of rounding, however well the seeds agree."""
_OF_MODEL = ("seed", "model.", "script.command", SCRIPT_FILES)
_OF_MACHINE = ("jaxlib", "numpy", "device_kind", "cpu_features", "xla_flags")
"""Entries of the fingerprint on which the last bits of initial weights depend."""


def run_pairs(first: Side, second: Side) -> Iterator[tuple[SideRun, SideRun]]:
    """Yield the runs of two sides that have the same seed, and the same settings to average over."""
    others = second.by_seed
    for seed, runs in first.by_seed.items():
        yield from zip(runs, others.get(seed, ()), strict=False)


def related_tapes(run: SideRun, other: SideRun) -> list[xr.DataTree]:
    """Return both tapes if the runs may share more than their start; tapes are too slow to open for every pair."""
    early = zip(run.record.curve.get("loss", ())[:2], other.record.curve.get("loss", ()), strict=False)
    is_related = run.header.get("parent") or other.header.get("parent") or all(a == b for a, b in early)
    return [run.tape, other.tape] if is_related and run.tape is not None and other.tape is not None else []


def start_caveats(run: SideRun, other: SideRun) -> Iterator[Caveat]:
    """Yield a caveat if one model and seed gave two sets of initial weights, or equal weights gave two losses."""
    digests = {each.header.get("initial_digest") for each in (run, other)}
    if not all(digests):
        return
    if len(digests) > 1 and _origin(run) == _origin(other):
        yield Caveat(
            "unequal_start",
            "runs of one model and seed started from different weights; seed the initialisation, and let no run load "
            "a checkpoint that another one writes",
        )
    elif len(digests) == 1 and _has_other_loss(run, other):
        yield Caveat("loss_functions", "the same weights have different losses, so the loss functions differ")


def loop_caveats(run: SideRun, other: SideRun) -> Iterator[Caveat]:
    """Yield a caveat if a time budget ends a script and its data-parallel arm at different places of one loop."""
    pair = (run, other)
    if not all(each.settings.get("until.seconds") and each.settings.get(BATCH_SCALE) for each in pair):
        return
    has_other_batch = run.settings[BATCH_SCALE] != other.settings[BATCH_SCALE]
    is_fitted = any(each.settings.get(STEPS) for each in pair)
    tokens = [max(each.record.curve.get(TOKENS, ()), default=0) for each in pair]
    if has_other_batch and not is_fitted and min(tokens) < (1 - WITHIN) * max(tokens):
        yield Caveat("schedule_stages", UNFITTED_SCHEDULE)


def _origin(run: SideRun) -> list[Any]:
    """Return what decides the digest of the initial weights, which takes the tensors in the order of the fragments."""
    settings = {key: value for key, value in run.settings.items() if key.startswith(_OF_MODEL)}
    fingerprint = run.header.get("fingerprint") or {}
    return [settings, run.header.get("manifest"), *map(fingerprint.get, _OF_MACHINE)]


def _has_other_loss(run: SideRun, other: SideRun) -> bool:
    mine, theirs = (
        dict(zip(each.record.curve.get(TOKENS, ()), each.record.curve.get("loss", ()), strict=True))
        for each in (run, other)
    )
    first = min(mine.keys() & theirs.keys(), default=None)
    if first is None or math.isclose(mine[first], theirs[first], rel_tol=NEGLIGIBLE):
        return False
    if run.tape is None or other.tape is None:
        return False
    # Another architecture may start from the same weights too, but would not keep them equal.
    return common_merges(run.tape, other.tape) >= min(each.record.figures["merges"] or 1 for each in (run, other))
