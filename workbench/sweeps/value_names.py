"""A swept setting and its values, as sentences name them."""

import re
from typing import Any

import xarray as xr

from workbench.analysis.compare.conditions import name_sides_by_faults, split_fault_label
from workbench.analysis.compare.findings import as_subject
from workbench.analysis.compare.injected_faults import ADDED, WITHOUT
from workbench.analysis.run_sets.sweep_files import ARM, CHAOS

MTBF = re.compile(r"mtb[if]=([^,]+),kinds=kill")
"""A value of ``chaos`` that only kills learners; the group is the mean time between the failures of each."""
TITLES = {"grace_s": "Grace window"}


def name_setting(runs: xr.Dataset, key: str) -> str | None:
    """Return the name that stands before the values of a setting, as in "quorum 3"; None if they are clear alone."""
    if key in (ARM, CHAOS, WITHOUT, ADDED):
        return None
    if all(_is_clear_alone(label) for label in runs[key].values.tolist()):
        return None
    return TITLES.get(key, key)


def _is_clear_alone(label: Any) -> bool:
    """Return whether a label is a name such as ``rda``, and not a number, a duration or a switch."""
    return isinstance(label, str) and label[:1].isalpha() and label not in ("True", "False", "none")


def name_values(runs: xr.Dataset, key: str) -> dict[Any, str]:
    """Return each value of the setting ``key`` as the subject of a sentence, by its label."""
    labels = runs[key].values.tolist()
    names = _name_by_faults(runs, key)
    if names is None:
        names = [name_value(key, label) for label in labels]
    if len(set(names)) < len(names):  # as when two numbers are rounded alike
        return {label: str(label) for label in labels}
    return {label: as_subject(name) for label, name in zip(labels, names, strict=True)}


def _name_by_faults(runs: xr.Dataset, key: str) -> list[str] | None:
    """Return names such as "without the kill of L3"; None unless the values of ``key`` remove or add faults."""
    for fault_key in (WITHOUT, ADDED):
        # The what-if of a real run is virtual, so that the clock may be the dimension along which its faults differ.
        if key not in (fault_key, "clock"):
            continue
        if fault_key in runs.coords and runs[fault_key].dims == (key,):
            faults = [split_fault_label(str(label)) for label in runs[fault_key].values]
            are_removed = fault_key == WITHOUT
            return name_sides_by_faults(faults, are_removed)
    return None


def name_value(key: str, label: Any) -> str:
    """Return one value of the setting ``key`` in words.

    >>> name_value("grace_s", 0.3), name_value("chaos", "mtbf=40s,kinds=kill"), name_value("quorum", 3)
    ('0.3 s', 'with MTBF 40s', '3')
    """
    if key == CHAOS:
        return _name_chaos(label)
    if not isinstance(label, float):
        return str(label)
    is_duration = key.endswith("_s") or key == "grace"
    if is_duration:
        return f"{label:g} s"
    return f"{label:g}"


def _name_chaos(label: Any) -> str:
    """Return a specification of random faults in words if it has none or only kills, and otherwise as it is."""
    if label in ("", "none"):
        return "without failures"
    if match := MTBF.fullmatch(str(label)):
        return f"with MTBF {match[1]}"
    return str(label)
