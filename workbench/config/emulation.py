"""Labels of a result whose method is partly emulated (docs/reference/methods.md)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from workbench.config.methods import METHODS
from workbench.config.registry import read_part
from workbench.config.requirements import STAR, has_rows


def emulated(values: Mapping[str, Any]) -> list[str]:
    """Return what is emulated in a run with these settings, by dotted key; nothing for most.

    >>> emulated({"topology": "ring", "merge": "mean", "work": "fixed"})
    ['ring relayed by the syncer']
    """
    labels = []
    if values["topology"] != STAR:
        exchange = "gossip" if has_rows(values["topology"]) else read_part(values["topology"]).name
        labels.append(f"{exchange} relayed by the syncer")
    labels += [method.emulation_label(values) for method in METHODS.values() if method.emulation_label is not None]
    return [label for label in dict.fromkeys(labels) if label]  # methods that share a part share its label
