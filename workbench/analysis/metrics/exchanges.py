"""Effects of topology, trigger and work policy: bytes on logical links, consensus, declined rounds, deadlines."""

from typing import Any, TypedDict

import numpy as np
import xarray as xr

from workbench.algorithms.step_reports import count_report_bytes, has_step_reports
from workbench.analysis.tables import Tables, TableSource, dataset, once, or_none, tables_of, total_before
from workbench.config import flatten
from workbench.config.combinations import ALWAYS, FIXED, STAR, has_rows
from workbench.config.emulation import emulated
from workbench.config.exchanges import (
    all_reduce_copies,
    count_activation_bytes,
    count_ring_learners,
    count_stage_copies,
    name_topology,
)
from workbench.config.idle_settings import idle_beside
from workbench.config.keys import SETTINGS
from workbench.config.requirements import exchanges_directly
from workbench.config.sizes import PARAM_BYTES
from workbench.host.cores import DATA, parse_mesh
from workbench.protocol.details import changed_values
from workbench.protocol.records import DECLINED, Kind
from workbench.protocol.traffic import Traffic
from workbench.tape.causality.rollbacks import is_undone
from workbench.tape.errors import TapeError
from workbench.utils.array_type import Array


def _by_event(tables: Tables, kind: Kind, key: str) -> tuple[Array, list[Any]]:
    """Return the events of a kind whose detail has a key, and its values."""
    values = dict(tables.details_with(kind, key))
    return np.array(list(values), np.int64), list(values.values())


def bytes_at_merges(tables: Tables) -> Array:
    """Return the bytes that learners have sent up to each merge, (merge,).

    In a star these are their contributions, without the layers that a deadline cut off. Under another topology, and
    for data parallel, they are what the learners would have sent to each other. The summaries for a trigger count too,
    as do the sketches for a work policy and what the stages of a pipeline hand on. What the syncer sends back does not.
    """
    return _bytes_before(tables, tables["merges"]["event"])


def bytes_down_at_merges(tables: Tables) -> Array:
    """Return the bytes of `bytes_down` that were sent before each merge, (merge,)."""
    if not has_syncer(tables):
        return np.zeros(len(tables["merges"]["event"]), np.int64)
    return _sum_update_bytes(tables)[:-1]


def has_syncer(tables: Tables) -> bool:
    """Return whether a run's logical exchange is a star. Any other syncer is only a relay, or only keeps the tape."""
    return name_topology(flatten(tables.config)) == STAR


def _bytes_before(tables: Tables, ends: Array) -> Array:
    """Return the bytes that were sent before some events (end,), or for the merge that such an event is."""
    config = tables.config
    if has_syncer(tables):
        total = total_before(ends, tables["contributions"]["event"], _count_upload_bytes(tables))
    else:
        total = total_before(ends + 1, *link_bytes(tables))
    if has_step_reports(config.trigger, config.work):
        events, metrics = _by_event(tables, Kind.STEP_ENDED, "measures")
        report_bytes = np.array([count_report_bytes(of_step) for of_step in metrics], np.int64)
        total = total + total_before(ends, events, report_bytes)
    return total + total_before(ends, *stage_bytes(tables))


def stage_bytes(tables: Tables) -> tuple[Array, Array]:
    """Return the events of the steps that pipelines made, merged or not, and the bytes between their stages, (step,).

    There are none if the size of the activations is unknown, or if an earlier release did not record the stages.
    """
    sequence_bytes = None if tables.config.work == FIXED else count_activation_bytes(flatten(tables.config))
    if sequence_bytes is None:
        return np.zeros(0, np.int64), np.zeros(0, np.int64)
    events, stages = _by_event(tables, Kind.STEP_ENDED, "stages")
    steps = tables["steps"]
    order = np.argsort(steps["event"])
    rows = order[np.searchsorted(steps["event"], events, sorter=order)]
    sequences = steps["batch"][rows].astype(np.int64) * steps["accumulation"][rows]
    copies = np.array([count_stage_copies(count) for count in stages], np.int64)
    return events, copies * sequences * sequence_bytes


def _count_upload_bytes(tables: Tables) -> Array:
    """Return the bytes of each contribution in a star, without the layers that a deadline cut off, (contribution,)."""
    contributions = tables["contributions"]
    if tables.config.work == FIXED:
        return contributions["bytes"]
    method_bytes: dict[int, int] = {}
    for kind in (Kind.FRAGMENT_ARRIVED, Kind.FRAGMENT_DROPPED):
        method_bytes |= dict(tables.details_with(kind, "method_bytes"))
    payloads = zip(contributions["event"].tolist(), contributions["bytes"].tolist(), strict=True)
    return np.array([method_bytes.get(event, nbytes) for event, nbytes in payloads], np.int64)


def link_bytes(tables: Tables) -> tuple[Array, Array]:
    """Return the events of the exchanges between peers, and the bytes on their logical links, both (exchange,).

    These are the merges under an emulated topology, and the steps of data parallel.
    """
    if learners := count_ring_learners(flatten(tables.config)):
        step_events = tables["steps"]["event"]
        copies = learners * all_reduce_copies(learners)
        if _gathers_params(tables):
            copies += learners - 1
        step_bytes = round(copies * PARAM_BYTES * int(np.sum(tables.sizes)))
        return step_events, np.full(len(step_events), step_bytes, np.int64)
    events, by_learner = _by_event(tables, Kind.MERGED, "link_bytes")
    return events, np.array([np.sum(sent) for sent in by_learner], np.int64)


def _gathers_params(tables: Tables) -> bool:
    """Return whether data parallel ran as a standalone learner on several CPU devices, as it does over hosts.

    Each updates a shard of the params, and they all-gather these. On CPUs XLA makes no reduce-scatter, so that comes on
    top of a whole all-reduce of the grads.
    """
    _events, fingerprints = _by_event(tables, Kind.LEARNER_JOINED, "fingerprint")
    meshes = [fingerprint.get("mesh", "") for fingerprint in fingerprints if fingerprint.get("device_kind") == "cpu"]
    return any(parse_mesh(mesh).get(DATA, 1) > 1 for mesh in meshes)


def bytes_sent(tables: Tables) -> int:
    """Return the bytes of `bytes_at_merges` for the whole run, with those after its last merge."""
    return int(_bytes_before(tables, np.array([tables.events.count]))[0])


def has_payloads(source: TableSource) -> bool:
    """Return whether a run trained a model here, unlike an import or a simulated cluster."""
    if not isinstance(source, xr.DataTree):
        return True
    return bool(source.attrs.get("manifest") and not source.attrs.get("imported"))


def payload_bytes(source: TableSource) -> Traffic:
    """Return the bytes of all contributions (``up``) and updates (``down``) that were sent, lost ones too.

    The first weights count as updates; headers and learners' states do not count. These are the bytes that the syncer
    really carried. The method's differ under an emulated topology, for data parallel and with deadlines:
    ``efficiency()`` has those.

    Returns
    -------
    Traffic
        The named tuple (``up``, ``down``) [B].

    Raises
    ------
    TapeError
        The tape is of an import or of a simulated cluster, which have no payloads.
    """
    tables = tables_of(source)
    if not has_payloads(source):
        raise TapeError("this tape has no payload_bytes: it is not of a run that trained a model here")
    return Traffic(_recorded_bytes(tables, Kind.FRAGMENT_CAPTURED), _update_bytes(tables))


def _recorded_bytes(tables: Tables, kind: Kind) -> int:
    """Return the sum of ``bytes`` in the details of a kind, a slice at a time."""
    slices = (tables.details.read(events).values() for events in tables.events.parts_of(kind))
    return sum(sum([detail["bytes"] for detail in details if "bytes" in detail]) for details in slices)


def bytes_down(tables: Tables) -> int:
    """Return the ``down`` of `payload_bytes`; 0 if the method's learners would have no syncer."""
    return _update_bytes(tables) if has_syncer(tables) else 0


def _update_bytes(tables: Tables) -> int:
    return int(_sum_update_bytes(tables)[-1])


@once
def _sum_update_bytes(tables: Tables) -> Array:
    """Return the bytes of the updates that were sent before each merge, and in the whole run, (merge + 1,)."""
    merge_events = tables["merges"]["event"]
    between_merges = np.zeros(len(merge_events) + 1, np.int64)
    for events in tables.events.parts_of(Kind.UPDATE_SENT):
        is_whole = tables.events["base_version"][events] < 0
        nbytes = np.where(is_whole, PARAM_BYTES * np.take(tables.sizes, tables.events["fragment"][events]), 0)
        if not is_whole.all():
            details = tables.details.read(events[~is_whole])
            nbytes[~is_whole] = [details.get(event, {}).get("bytes", 0) for event in events[~is_whole].tolist()]
        np.add.at(between_merges, np.searchsorted(merge_events, events), nbytes)
    return np.cumsum(between_merges)


class DirectTraffic(TypedDict):
    """The contributions and means of rows that learners were told to fetch from each other, failed fetches too."""

    bytes: int
    updates: int  # that took this route, for some or all of their contributions
    updates_total: int  # all after the first weights, with second tries


def measure_direct_traffic(tables: Tables) -> DirectTraffic | None:
    """Return what has travelled straight between learners; None if the syncer has relayed everything."""
    if not exchanges_directly(tables.config.topology):
        return None
    _events, direct_bytes = _by_event(tables, Kind.UPDATE_SENT, "direct_bytes")
    if not direct_bytes:
        return None
    versions = tables.events["version"][tables.events_of(Kind.UPDATE_SENT)]
    _events, mean_bytes = _by_event(tables, Kind.UPDATE_SENT, "mean_bytes")
    nbytes = sum(direct_bytes) + sum(mean_bytes)
    return {"bytes": nbytes, "updates": len(direct_bytes), "updates_total": int(np.count_nonzero(versions))}


def list_emulations(tables: Tables) -> list[str]:
    """Return in words what a recorded run has emulated, given the routes that its updates took."""
    return emulated(flatten(tables.config), is_direct=measure_direct_traffic(tables) is not None)


def declined_rounds(tables: Tables) -> Array:
    """Return the events of the rounds that the trigger closed without a merge."""
    skipped = tables.events_of(Kind.ROUND_SKIPPED)
    return skipped[tables.events["reason"][skipped] == DECLINED]


def consensus(source: TableSource) -> xr.Dataset:
    """Return how far apart the learners' params are after each merge; 0 unless the topology is gossip.

    Returns
    -------
    xarray.Dataset
        By merge: ``distance``, the root of the mean of ||params of a learner - mean params||^2 over the fragment's
        contributors; ``fragment`` and ``time_s``. The validation loss of the tape is that of the mean params.
    """
    tables = tables_of(source)
    merges = tables["merges"]
    distance = np.zeros(len(merges["event"]))
    if has_rows(tables.config.topology):
        events, distances = _by_event(tables, Kind.MERGED, "consensus_distance")
        distance[np.searchsorted(merges["event"], events)] = distances
    columns = {"distance": distance, "fragment": merges["fragment"], "time_s": tables.since_began(tables.merged_ns)}
    meanings = {
        "distance": "root mean square distance of the learners' params to their mean",
        "fragment": "fragment p",
        "time_s": "time from the start of training [s]",
    }
    return dataset("merge", columns, meanings)


class SteeredSetting(TypedDict):
    """A row of `steered_settings`, which explains its keys."""

    key: str
    times: int
    last: Any
    idle_with: str


def steered_settings(tables: Tables) -> list[SteeredSetting]:
    """Return each ``key`` that the work policy has changed, how many ``times``, and its ``last`` value from it.

    ``idle_with`` is the setting that has kept the key from having an effect throughout the run, or else empty.
    """
    values_by_key: dict[str, list[Any]] = {}
    for event, detail in tables.details_of(Kind.SETTING_CHANGED).items():
        if "assignments" in detail and not is_undone(event, tables.rollbacks):
            for key, value in changed_values(detail).items():
                values_by_key.setdefault(key, []).append(value)
    return [
        {"key": key, "times": len(values), "last": values[-1], "idle_with": _idle_with(tables, key)}
        for key, values in values_by_key.items()
    ]


def _idle_with(tables: Tables, key: str) -> str:
    if key not in SETTINGS:
        return ""
    changed = {other for detail in tables.details_of(Kind.SETTING_CHANGED).values() for other in changed_values(detail)}
    if changed.intersection(SETTINGS[key].acts_with[:1]):
        return ""
    return idle_beside(key, flatten(tables.config), SETTINGS[key].clock)


class ExchangesReport(TypedDict):
    """The result of `report`. ``sequences`` are the fewest and the most that a work policy gave to a step."""

    emulated: list[str]
    topology: str
    bytes_sent: int
    bytes_total: int | None
    stage_bytes: int
    payload_bytes: dict[str, int] | None
    direct: DirectTraffic | None
    consensus_distance: float | None
    declined_rounds: int | None
    sequences: list[int] | None
    steered: list[SteeredSetting]
    steps_cut_off: int | None
    mean_progress: float | None


def report(source: TableSource) -> ExchangesReport:
    """Report the parts beyond the star; None stands for a figure that the run's parts do not have.

    ``mean_progress`` is the mean share of a step that was done by its deadline. ``bytes_total`` are those on all
    links of the logical ``topology``. They and ``bytes_sent`` include the ``stage_bytes`` inside pipelines.
    ``payload_bytes`` has the ``up`` and ``down`` of `payload_bytes`.
    """
    tables = tables_of(source)
    config = tables.config
    steps = tables["steps"]
    has_merges = len(tables["merges"]["event"]) > 0
    is_assigned = config.work != FIXED and len(steps["event"]) > 0
    progress = _by_event(tables, Kind.STEP_ENDED, "progress")[1] if is_assigned else []
    sequences = steps["batch"] * steps["accumulation"] if is_assigned else np.zeros(0, int)
    has_consensus = has_merges and has_rows(config.topology)
    sent = bytes_sent(tables)
    return {
        "emulated": list_emulations(tables),
        "topology": name_topology(flatten(config)),
        "bytes_sent": sent,
        "bytes_total": sent + bytes_down(tables) if has_payloads(source) else None,
        "stage_bytes": int(stage_bytes(tables)[1].sum()),
        "payload_bytes": payload_bytes(source)._asdict() if has_payloads(source) else None,
        "direct": measure_direct_traffic(tables),
        "consensus_distance": or_none(consensus(tables)["distance"].values[-1]) if has_consensus else None,
        "declined_rounds": len(declined_rounds(tables)) if config.trigger != ALWAYS else None,
        "sequences": [int(sequences.min()), int(sequences.max())] if is_assigned else None,
        "steered": steered_settings(tables) if is_assigned else [],
        "steps_cut_off": len(progress) if is_assigned else None,
        "mean_progress": 1 - (len(progress) - sum(progress)) / len(sequences) if is_assigned else None,
    }
