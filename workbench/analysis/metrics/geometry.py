"""Metrics of the arithmetic: norms of contributions and merges, cosines of outer gradients, load of experts."""

from collections.abc import Mapping
from typing import Any, TypedDict

import numpy as np
import xarray as xr

from workbench.analysis.tables import Tables, TableSource, tables_of, variable
from workbench.protocol.records import Kind
from workbench.utils.array_type import Array


def geometry_of(tables: Tables) -> dict[str, Array]:
    """Return norms and cosines as the tape has them, by merge, or by merge and learner.

    v_m is a contribution's outer gradient, Delta the merged one. ``cosine`` is that of v_m to the weighted sum of the
    others' v. ``norm_ratio`` is ||Delta|| over the weighted mean of ||v_m||: 1 for radial-directional averaging, about
    1/sqrt(M) for a mean of M orthogonal ones. ``mean_cosine`` is NaN with fewer than two contributors. ``resultant`` is
    the mean resultant length of the directions v / ||v||, NaN where the rule averages none (and on tapes made before it
    was recorded); ``resultant_orthogonal`` is what that would be if the directions were orthogonal.
    """
    merges = tables["merges"]
    inside = tables.merged_rows
    rows = {name: tables["contributions"][name][inside] for name in ("merge", "learner", "weight", "norm", "cosine")}
    merge = rows["merge"]
    learner = rows["learner"]
    weight = rows["weight"]
    shape = (len(merges["event"]), max(tables.learners, int(learner.max(initial=-1)) + 1))

    def total(values: Array) -> Array:
        return np.bincount(merge, values, shape[0])

    def dense(values: Array) -> Array:
        matrix = np.full(shape, np.nan)
        matrix[merge, learner] = values
        return matrix

    count = np.bincount(merge, minlength=shape[0])
    share = _shares(merge, weight)
    with np.errstate(invalid="ignore", divide="ignore"):
        ratio = merges["norm"] / np.where(count > 0, total(share * rows["norm"]), np.nan)
        cosine = np.where(count > 1, total(rows["cosine"]) / count, np.nan)
    return {
        **{name: merges[name] for name in ("round", "fragment", "version", "event")},
        "contributors": count,
        "merged_norm": merges["norm"],
        "norm": dense(rows["norm"]),
        "cosine": dense(np.where((count > 1)[merge], rows["cosine"], np.nan)),
        "weight": dense(share),
        "norm_ratio": ratio,
        "mean_cosine": cosine,
        "resultant": _resultants(tables),
        "resultant_orthogonal": np.sqrt(total(share**2)),
    }


def _shares(merge: Array, weight: Array) -> Array:
    """Return the share of each contribution in the weights of its merge."""
    return np.asarray(weight / np.maximum(np.bincount(merge, weight), np.finfo(float).tiny)[merge])


def _resultants(tables: Tables) -> Array:
    """Return the mean resultant length of each merge, (merge,); NaN where none is recorded."""
    events = tables["merges"]["event"]
    row = np.dtype([("event", np.int64), ("resultant", float)])
    recorded = np.fromiter(tables.details_with(Kind.MERGED, "resultant"), row)
    resultants = np.full(len(events), np.nan)
    resultants[np.searchsorted(events, recorded["event"])] = recorded["resultant"]
    return resultants


CANCELLING = 0.5
"""Directions cancel where their mean resultant length is below that of orthogonal ones times this."""


class CancelledDirections(TypedDict):
    """The result of `cancelled`, which explains its keys."""

    merges: int
    cancelled: int
    least: float | None
    least_round: int | None


def cancelled(tables: Tables) -> CancelledDirections:
    """Count merges whose directions cancel, so that the outer gradient is mostly magnified noise.

    ``merges`` have a known resultant length, of which ``least`` is the smallest (None without any).
    """
    resultants = _resultants(tables)
    rows = tables.merged_rows
    merge, weight = (tables.sliced["contributions"][name][rows] for name in ("merge", "weight"))
    orthogonal = np.sqrt(np.bincount(merge, _shares(merge, weight) ** 2, len(resultants)))
    known = np.flatnonzero(~np.isnan(resultants))
    least = int(known[np.argmin(resultants[known])]) if len(known) else None
    return {
        "merges": len(known),
        "cancelled": int((resultants[known] < CANCELLING * orthogonal[known]).sum()),
        "least": None if least is None else float(resultants[least]),
        "least_round": None if least is None else int(tables["merges"]["round"][least]),
    }


RECORDED = "recorded on the tape"
RECOMPUTED = "recomputed by exact replay"
_NAMES = {
    "norm": "norm of the contribution's outer gradient v",
    "cosine": "cosine of v to the weighted sum of the others",
    "weight": "the contribution's share of the total weight",
    "merged_norm": "norm of the merged outer gradient",
    "norm_ratio": "merged norm divided by the weighted mean norm",
    "mean_cosine": "mean cosine to the others",
    "resultant": "mean resultant length of the directions",
    "resultant_orthogonal": "mean resultant length if the directions were orthogonal",
}


def geometry(source: TableSource) -> xr.Dataset:
    """Return norms of contributions and merged updates, and their cosine similarities.

    The tape holds the cosine of each contribution to the weighted sum of the others in its merge. The cosine of every
    pair needs the weights: ``wb.geometry(run)`` recomputes it by exact replay.

    Returns
    -------
    xarray.Dataset
        ``norm``, ``cosine``, ``weight`` (merge, learner); ``merged_norm``, ``norm_ratio``, ``mean_cosine``,
        ``resultant`` and ``resultant_orthogonal`` (merge);
        by number of contributors M (``contributors``) the means ``mean_cosine_of`` and ``norm_ratio_of``, with the
        merges behind each (``…_merges``).
        The attribute ``source`` is ``recorded``.
    """
    tables = tables_of(source)
    columns = geometry_of(tables)
    result = xr.Dataset(by_merge(columns, _NAMES), merge_coords(source, columns), {"source": RECORDED})
    return against_m(result, ("mean_cosine", "norm_ratio"))


def by_merge(columns: Mapping[str, Array], meanings: Mapping[str, str]) -> dict[str, Any]:
    """Return the variables of a Dataset (merge,) or (merge, learner) with their long names."""
    both = ("merge", "learner")
    return {name: variable(both[: columns[name].ndim], columns[name], text) for name, text in meanings.items()}


def merge_coords(source: TableSource, columns: dict[str, Array]) -> dict[str, Any]:
    tables = tables_of(source)
    return {
        "learner": np.arange(columns["norm"].shape[1]),
        **{name: ("merge", columns[name]) for name in ("round", "fragment", "version", "event")},
        "m": variable("merge", columns["contributors"], "contributions in the merge"),
        "time_s": variable("merge", tables.since_began(tables.merged_ns), "time from the start of training [s]"),
    }


def against_m(data: xr.Dataset, names: tuple[str, ...]) -> xr.Dataset:
    """Add the means of variables (merge,) over the merges with as many contributors M."""
    m = data["m"].values
    several = np.unique(m[m > 0])
    for name in names:
        values = data[name].values
        text = f"{data[name].attrs['long_name']}, mean over merges of M contributions"
        groups = [values[(m == number) & ~np.isnan(values)] for number in several]
        means = np.array([group.mean() if len(group) else np.nan for group in groups], float)
        data[f"{name}_of"] = variable("contributors", means, text)
        counts = np.array(list(map(len, groups)), np.int64)
        data[f"{name}_merges"] = variable("contributors", counts, f"merges of M contributions with a {name}")
    return data.assign_coords(contributors=several)


def router_load(source: TableSource) -> xr.Dataset:
    """Return the distribution of tokens over experts in each step; empty for a model without experts.

    Returns
    -------
    xarray.Dataset
        ``load`` (step, layer, expert), each expert's share of the router's choices; ``dropped`` (step, layer), the
        share of the choices that found their expert full; and the ``balance`` loss (step, layer), which is 1 if all
        experts are equal. The coordinate ``learner`` says whose step it is.
    """
    tables = tables_of(source)
    step_metrics = {event: detail.get("measures", {}) for event, detail in tables.details_of(Kind.STEP_ENDED).items()}
    routed = {event: metrics for event, metrics in step_metrics.items() if "load" in metrics}
    steps = tables["steps"]
    rows = np.flatnonzero(np.isin(steps["event"], list(routed)))

    def column(name: str, *dims: str) -> tuple[tuple[str, ...], Array]:
        values: Any = [metrics[name] for metrics in routed.values()]
        return ("step", *dims), np.array(values, float) if routed else np.empty((0,) * (1 + len(dims)))

    return xr.Dataset(
        {
            "load": variable(*column("load", "layer", "expert"), "share of the router's choices"),
            "dropped": variable(*column("dropped", "layer"), "share of the choices that found their expert full"),
            "balance": variable(*column("balance", "layer"), "balance loss, 1 where all experts are equal"),
        },
        {
            "learner": ("step", steps["learner"][rows]),
            "event": ("step", steps["event"][rows]),
            "n": variable("step", steps["n"][rows], "local step of the learner"),
        },
    )
