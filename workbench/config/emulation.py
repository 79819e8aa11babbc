"""Labels of a result whose method is partly emulated (docs/reference/methods.md)."""

from collections.abc import Mapping
from typing import Any

from workbench.config.methods import METHODS
from workbench.config.requirements import STAR, has_rows


def name_relay(exchange: str) -> str:
    return f"{exchange} relayed by the syncer"


def emulated(values: Mapping[str, Any]) -> list[str]:
    """Return what is emulated in a run with these settings, by dotted key; nothing for most.

    >>> emulated({"topology": "ring", "merge": "mean", "work": "fixed"})
    ['ring relayed by the syncer']
    """
    labels = []
    topology = values["topology"]
    if has_rows(topology):
        labels.append(name_relay("gossip"))
    elif topology != STAR:
        labels.append(name_relay(topology))
    labels += [method.emulation_label(values) for method in METHODS.values() if method.emulation_label]
    return list(filter(None, dict.fromkeys(labels)))  # methods that share a part share its label
