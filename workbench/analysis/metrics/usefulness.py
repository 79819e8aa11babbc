"""Staleness, weight, direction and loss gain of every merged contribution (docs/analyse/metrics.md)."""

import logging
from pathlib import Path
from typing import Any

import numpy as np
import xarray as xr

from workbench.analysis.coordinates import CONTRIBUTION
from workbench.analysis.metrics.contribution_staleness import measure_contributions
from workbench.analysis.metrics.geometry import geometry_of
from workbench.analysis.statistics import mean_interval
from workbench.analysis.tables import Tables, TableSource, tables_of, variable
from workbench.errors import ConfigError
from workbench.protocol.records import Kind
from workbench.utils.array_type import Array
from workbench.utils.progress import ProgressCallback

logger = logging.getLogger(__name__)


def usefulness(
    source: TableSource,
    loss: bool = False,
    *,
    sample: int | None = None,
    trust: Any = False,
    data: str | Path | None = None,
    progress: ProgressCallback | None = None,
) -> xr.Dataset:
    """Return the staleness, weight and cosine of every merged contribution, and optionally its loss gain.

    The cosine leaves the contribution itself out of the merged update: a heavy one would mostly agree with itself.
    ``wb.geometry(run)`` recomputes the cosine to the whole outer step.

    Parameters
    ----------
    source : tape or tables
        Omit it when you call this as a method of ``tape.wb``.
    loss : bool
        Whether to add ``loss_gain``: the validation loss after the merge without the contribution, minus that with it.
        Without its only contribution a merge is not made. That takes one replay, and an evaluation for each
        contribution and merge. Results are kept in ``loss_gains.json`` beside the tape. A gain is a diagnostic of one
        merge, and shrinks as training goes on; `loss_gain_by_staleness` compares gains within merges.
    sample : int, optional
        With ``loss``: measure and return only this many merges, drawn at random. Those that hold both fresh and stale
        work come first. A larger sample holds a smaller one.
    trust, data : optional
        With ``loss``: as for `workbench.replay`. Results that are kept need neither.
    progress : callable, optional
        Called as ``progress(done, total, note)`` during the replay; by default a bar is shown.

    Returns
    -------
    xarray.Dataset
        Along ``contribution``, with the coordinates ``learner``, ``fragment`` and ``merge``: ``staleness`` [versions]
        (also as ``age``), ``steps``, ``tokens``, ``weight`` (share of its merge), ``contributors`` (of that merge),
        ``scale`` (factor of a staleness discount on it), ``norm`` and ``cosine`` (NaN if it was merged alone). Norm
        and cosine are those after a correction. With ``loss`` also ``loss_gain`` and ``merge_gain`` (the loss before
        the merge minus that after it) [nat]; above 0 is good, and NaN stands for a loss that is not finite. If
        the weights were recomputed in another environment and differ slightly, the attribute ``approximation`` says so.

    Raises
    ------
    TapeError
        With ``loss``: the tape is imported or simulated, or its learners gossip.
    ConfigError
        ``sample`` is no positive number, the corpus is not that of the run, or a custom part is not trusted.
    ReplayDiffers
        The replay differs from the run, in the run's own environment.

    Notes
    -----
    To measure a gain, the merge is repeated without the contribution. It uses the same rule, outer optimiser and state,
    and the shares and the staleness discount of the other contributions. The quorum and the guards are not applied
    again. Where the syncer would skip the round, the weights stay as they were, so for a contribution that was merged
    alone, ``loss_gain`` equals ``merge_gain``.

    The weights of a merge are normalised, so one of several contributions is credited only with what the others cannot
    make up for. A contribution that is merged alone is credited with the whole outer step, including momentum, and is
    left out of the comparison by staleness. Under ``rda`` a contribution also gains by its length alone, whatever its
    direction, if a longer outer step helps.

    Compare gains only within the same merges. Gains shrink as training goes on, so a mean by staleness over different
    merges also compares early training with late training. The intervals treat each merge as one sample, and do not
    cover other seeds or validation sets.

    If the run's folder is read-only, results are kept in ``~/.cache/workbench/loss_gains``. A later call measures only
    the merges that are missing, even after Ctrl-C or while the run is still training. Merges that a resume rolled back
    are measured too. Imported and simulated tapes are refused because they have no weights. Runs with gossip are
    refused because they have no single merge to leave a contribution out of.

    Examples
    --------
    >>> worth = wb.open_tape("runs/first").wb.usefulness(loss=True, sample=50)   # doctest: +SKIP
    >>> wb.views.loss_gain(worth)   # doctest: +SKIP
    """
    if not loss:
        if sample is not None:
            raise ConfigError(f"sample = {sample!r} chooses the merges whose loss is measured; add loss=True")
        return _recorded(tables_of(source))
    return _with_gains(source, sample, trust, data, progress, only_mixed=False)


def loss_gain_by_staleness(
    source: TableSource,
    *,
    sample: int | None = None,
    trust: Any = False,
    data: str | Path | None = None,
    progress: ProgressCallback | None = None,
) -> xr.Dataset:
    """Compare the loss gain of stale contributions with that of the fresh ones in the same merges.

    This is a diagnostic of single merges. The effect of stale work on the whole run can have the opposite sign.

    Parameters
    ----------
    source : tape
        Omit it when you call this as a method of ``tape.wb``.
    sample : int, optional
        Measure only this many of the merges that hold both fresh and stale work.
    trust, data, progress : optional
        As for ``tape.wb.usefulness(loss=True)``, whose kept results and errors it shares.

    Returns
    -------
    xarray.Dataset
        Along ``staleness`` [versions], from 1: the number of ``merges`` compared; the mean ``stale_gain`` and
        ``fresh_gain`` of a contribution in them [nat]; their ``difference``, with a 95 % interval from ``low`` to
        ``high`` (NaN for one merge). It is empty if no merge holds both.
    """
    return gains_within_merges(_with_gains(source, sample, trust, data, progress, only_mixed=True))


def gains_within_merges(worth: xr.Dataset) -> xr.Dataset:
    """Return `loss_gain_by_staleness` for contributions of `usefulness`.

    The contributions of a merge depend on each other, so a merge is one sample.
    """
    merge, staleness, gain = (worth[name].values for name in ("merge", "staleness", "loss_gain"))

    def mean_by_merge(versions: float) -> tuple[Array, Array]:
        rows = (staleness == versions) & np.isfinite(gain)
        merges, places = np.unique(merge[rows], return_inverse=True)
        return merges, np.bincount(places, gain[rows]) / np.bincount(places)

    fresh_merges, fresh_gains = mean_by_merge(0)
    table = []
    for versions in np.unique(staleness[staleness > 0]):
        stale_merges, stale_gains = mean_by_merge(versions)
        stale = stale_gains[np.isin(stale_merges, fresh_merges)]
        fresh = fresh_gains[np.isin(fresh_merges, stale_merges)]
        if len(stale):
            table.append((versions, len(stale), stale.mean(), fresh.mean(), *mean_interval((stale - fresh).tolist())))
    levels, counts, *columns = np.array(table, float).reshape(-1, 2 + len(_COMPARED)).T
    gains = {
        name: variable("staleness", column, _COMPARED[name]) for name, column in zip(_COMPARED, columns, strict=True)
    }
    return xr.Dataset(
        {
            "merges": variable(
                "staleness", counts.astype(int), "merges with both a fresh contribution and one of this staleness"
            ),
            **gains,
        },
        {"staleness": variable("staleness", levels.astype(int), "merges of the fragment since the base [versions]")},
        {name: text for name, text in worth.attrs.items() if name == "approximation"},
    )


_COMPARED = {
    "stale_gain": "mean loss gain of a contribution of this staleness [nat]",
    "fresh_gain": "mean loss gain of a fresh contribution in the same merges [nat]",
    "difference": "stale minus fresh [nat]",
    "low": "lower limit of the difference, 95 % [nat]",
    "high": "upper limit of the difference, 95 % [nat]",
}


def _with_gains(
    source: TableSource,
    sample: int | None,
    trust: Any,
    data: str | Path | None,
    progress: ProgressCallback | None,
    *,
    only_mixed: bool,
) -> xr.Dataset:
    """Return the contributions of a sample of merges with their gains; mixed merges hold fresh and stale work."""
    if not isinstance(source, xr.DataTree):
        raise ConfigError("loss=True replays the run, so it needs its tape, and not only tables")
    from workbench.analysis.leave_one_out import check_measurable, merge_losses  # it loads JAX

    check_measurable(source)
    tables = tables_of(source)
    recorded = _recorded(tables)
    merge_of = recorded["merge"].values
    staleness = recorded["staleness"].values
    mixed = np.intersect1d(merge_of[staleness == 0], merge_of[staleness > 0])
    merges = _sampled(len(tables["merges"]["event"]), sample, mixed)
    if only_mixed:
        merges = np.intersect1d(merges, mixed)
    losses = merge_losses(source, merges.tolist(), trust, data, progress)
    rows = recorded.isel(contribution=np.isin(merge_of, merges))
    if marks := [losses[merge].approximation for merge in sorted(losses) if losses[merge].approximation]:
        logger.warning("the loss gains are %s", marks[-1])
        rows = rows.assign_attrs(approximation=marks[-1])
    cells = zip(rows["merge"].values.tolist(), rows["learner"].values.tolist(), strict=True)
    measured = [(losses[merge].before, losses[merge].after, losses[merge].without[m]) for merge, m in cells]
    before, after, without = np.array(measured, float).reshape(-1, 3).T
    return rows.assign(
        loss_gain=variable("contribution", without - after, "validation loss of its merge without it, less with [nat]"),
        merge_gain=variable("contribution", before - after, "validation loss before its merge, less after [nat]"),
    )


def _sampled(total: int, sample: int | None, preferred: Array) -> Array:
    """Return rows of /merges, ``preferred`` ones first. Every n-th would meet only some fragments, which take turns."""
    if sample is None:
        return np.arange(total)
    if isinstance(sample, bool) or not isinstance(sample, int | np.integer) or sample < 1:
        raise ConfigError(f"sample = {sample!r}; allowed: a number of merges from 1, or None for all {total}")
    ranks = np.random.default_rng(0).random(total) - np.isin(np.arange(total), preferred)
    return np.sort(np.argsort(ranks)[:sample])


def _recorded(tables: Tables) -> xr.Dataset:
    """Return what the tape itself holds of each merged contribution."""
    staleness = {name: column[tables.merged_rows] for name, column in measure_contributions(tables).items()}
    geometry = geometry_of(tables)
    cells = (staleness["merge"], staleness["learner"])
    details = tables.details_of(Kind.MERGED)
    scales = np.array([details.get(event, {}).get("scale", 1.0) for event in geometry["event"].tolist()], float)
    columns = {
        "staleness": (staleness["versions"], "staleness: merges of the fragment since the base [versions]"),
        "age": (staleness["versions"].copy(), "staleness, under its earlier name [versions]"),
        "steps": (staleness["steps"].astype(np.int64), "local steps in the contribution"),
        "tokens": (tables["contributions"]["c_tokens"][tables.merged_rows], "tokens in the contribution"),
        "weight": (geometry["weight"][cells], "share of the total weight in its merge"),
        "contributors": (geometry["contributors"][staleness["merge"]], "contributions in its merge"),
        "scale": (scales[staleness["merge"]], "factor of a staleness discount on the outer gradient of its merge"),
        "norm": (geometry["norm"][cells], "norm of its outer gradient"),
        "cosine": (geometry["cosine"][cells], "cosine to the weighted sum of the others in its merge"),
    }
    return xr.Dataset(
        {name: variable("contribution", *column) for name, column in columns.items()},
        coords={
            "contribution": variable("contribution", tables.merged_rows, CONTRIBUTION),
            **{name: ("contribution", staleness[name]) for name in ("learner", "fragment", "merge")},
        },
    )
