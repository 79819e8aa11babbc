"""Warnings before a run starts, about links whose configured bandwidth is too low for it.

If ``virtual.bandwidth`` or a planned ``bandwidth`` fault for half of the run is too low, the run says so before it
trains. Real processes without ``machine.min_step_s`` do not know their step time yet, so they print the shortest step
that the link allows.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from workbench.algorithms.codecs import bytes_per_param
from workbench.config import RunConfig, flatten
from workbench.config.budgets import horizon_of
from workbench.faults.kinds import Fault
from workbench.health.bandwidth import ADVISED_CODECS, LinkLoad, changes_that_fit, has_regular_traffic, with_codec
from workbench.health.changes import changes_text
from workbench.health.diagnosis import STARVED_SHARE
from workbench.health.links import MeasuredLink
from workbench.health.text import NOTHING_FITS, HealthNote, bandwidth_text, learners_text, speed_text
from workbench.protocol.settings import SECOND
from workbench.utils.formatting import seconds

STEP_MIN_S = 0.01
"""Duration below which real steps are not expected [s]."""


def narrow_link_notes(config: RunConfig, params: int, faults: Sequence[Fault], clock: str) -> list[HealthNote]:
    """Return a note for each bandwidth of ``virtual.bandwidth`` and of the planned faults that is too low.

    ``params`` is the number of the model's parameters, and ``clock`` is ``real`` or ``virtual``.
    """
    values = flatten(config)
    if not has_regular_traffic(values):
        return []
    step_s = _step_s(config, clock)
    # Only the run can tell what a custom codec sends, so its direction counts as free here.
    up = bytes_per_param(config.codec) or 0.0
    down = bytes_per_param(config.update_codec) or 0.0
    notes = []
    for bytes_per_s, learners in _limited_links(config, faults, clock).items():
        load = LinkLoad(values, params, step_s or 1.0, MeasuredLink(0.0, bytes_per_s, up, down))
        if not step_s:
            if load.utilisation * load.step_s >= STEP_MIN_S:
                notes.append(HealthNote(f"{learners_text(learners)}: {_shortest_step_text(load)}", learners, {}))
        elif load.utilisation > 1 or load.exchange_share >= STARVED_SHARE:
            shortage = bandwidth_text(bytes_per_s, load.needed_bytes_per_s)
            problem = f"{learners_text(learners)}: at steps of {seconds(step_s)}, {shortage}"
            changes = changes_that_fit(load)
            notes.append(HealthNote(problem if changes else problem + NOTHING_FITS, learners, changes))
    return notes


def _step_s(config: RunConfig, clock: str) -> float:
    """Return the duration of the steps that set the pace [s]; 0 if the settings do not tell it."""
    if clock == "real":
        return config.machine.min_step_s
    if config.virtual.step_model == "trace":
        return 0.0
    factors = (*config.virtual.slow, *[1.0] * config.learners)[: config.learners]
    return config.virtual.step_s * sorted(factors)[config.quorum - 1]


def _limited_links(config: RunConfig, faults: Sequence[Fault], clock: str) -> dict[float, list[int]]:
    """Return the learners by the lowest bandwidth that their link will have [B/s]."""
    has_common_limit = clock == "virtual" and config.virtual.bandwidth > 0
    lowest = dict.fromkeys(range(config.learners), config.virtual.bandwidth) if has_common_limit else {}
    half_run_ns = horizon_of(config) * (_step_s(config, clock) or STEP_MIN_S) / 2 * SECOND
    for fault in faults:
        is_brief = 0 < fault.for_ns < half_run_ns  # then it is an outage, to which nobody would fit the whole run
        if fault.kind == "bandwidth" and not is_brief:
            lowest[fault.learner] = min(fault.bytes_per_s, lowest.get(fault.learner, math.inf))
    learners: dict[float, list[int]] = {}
    for learner, bytes_per_s in sorted(lowest.items()):
        learners.setdefault(bytes_per_s, []).append(learner)
    return learners


def _shortest_step_text(load: LinkLoad) -> str:
    """Return the shortest steps with which a link keeps up, as it is and with the strongest codec that is advised."""
    shortest = seconds(load.utilisation * load.step_s)
    text = f"the link carries {speed_text(load.link.bytes_per_s)}, which is too little for steps below {shortest}"
    if changes := with_codec(load, ADVISED_CODECS[-1]):
        text += f", or below {seconds(load.under(changes).utilisation * load.step_s)} with {changes_text(changes)}"
    return text
