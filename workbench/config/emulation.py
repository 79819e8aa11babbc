"""Label of a result whose method is partly emulated (docs/reference/methods.md, "What is exact, emulated and left out")."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from workbench.config.combinations import STAR, has_rows
from workbench.config.registry import read_part


def emulated(values: Mapping[str, Any]) -> list[str]:
    """Return what is emulated in a run with these settings, by dotted key; nothing for most.

    >>> emulated({"topology": "ring", "merge": "mean", "work": "fixed"})
    ['ring relayed by the syncer']
    """
    topology, work = read_part(values["topology"]), read_part(values["work"])
    labels = []
    if values["topology"] != STAR:
        labels.append(f"{'gossip' if has_rows(values['topology']) else topology.name} relayed by the syncer")
    if read_part(values["merge"]).name == "layerwise" and values["work"] != "fixed":
        labels.append("layers past the deadline masked after the step")
    if work.name == "pipeline":
        labels.append("pipelines modelled by their step time")
    return labels
