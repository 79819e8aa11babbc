"""Names that set a what-if apart from its parent: "without the kill of L3" and "with it"."""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Sequence

from workbench.faults.incident_name import IncidentName
from workbench.utils.formatting import listed

FAULTS_NAMED_MAX = 2


def faults_text(names: Sequence[str], others: Sequence[str] = ()) -> str:
    """Return faults in few words; time and values stay only where they tell one from the rest, or from ``others``.

    >>> kill = "kill of L3 at 28.29 s (fault 1)"
    >>> faults_text([kill]), faults_text([kill], ["kill of L3 at 2.00 s"]), faults_text([kill] * 3)
    ('the kill of L3', 'the kill of L3 at 28.29 s', '3 faults')
    """
    if len(names) > FAULTS_NAMED_MAX:
        return f"{len(names)} faults"
    incidents = {name: incident for name in (*names, *others) if (incident := IncidentName.read(name))}
    counts = Counter((incident.kind, incident.target) for incident in incidents.values())

    def text(name: str) -> str:
        if (incident := incidents.get(name)) is None:
            return name
        is_unique = counts[incident.kind, incident.target] == 1
        return f"the {incident.short if is_unique else incident.unnumbered.stored}"

    return listed([text(name) for name in names])


def faults_in(label: str) -> list[str]:
    """Return the stored names in a label of a coordinate of faults, which quotes them as a shell does."""
    try:
        return [name for name in shlex.split(label) if IncidentName.read(name)]
    except ValueError:  # a label of the user's own
        return []


def fault_conditions(faults: Sequence[Sequence[str]], are_removed: bool) -> list[str]:
    """Return a name for each side, given the faults that were removed from it, or else added to it.

    >>> fault_conditions([[], ["kill of L3 at 28.29 s (fault 1)"]], are_removed=True)
    ['with the kill of L3', 'without the kill of L3']
    """
    changed, unchanged = ("without", "with") if are_removed else ("with", "without")
    every = list(dict.fromkeys(name for names in faults for name in names))
    varying = [name for name in every if not all(name in names for names in faults)]
    owns = ([name for name in varying if name in names] for names in faults)
    return [f"{changed if own else unchanged} {faults_text(own or varying, every)}" for own in owns]


def label_what_if_and_parent(settings: Sequence[str], removed: Sequence[str], added: Sequence[str]) -> tuple[str, str]:
    """Return the labels with which a sentence contrasts a what-if and its parent.

    Parameters
    ----------
    settings : sequence of str
        The settings that the what-if changes, such as ``merge = mean``.
    removed, added : sequence of str
        Stored names of the faults that it removes and adds.

    Returns
    -------
    what_if_label, parent_label : str
        Such as "without the kill of L3" and "with it". The first is empty if nothing changes.
    """
    additions = list(settings)
    if added:
        additions.append(faults_text(added, others=removed))

    clauses = []
    if removed:
        clauses.append(f"without {faults_text(removed, others=added)}")
    if additions:
        clauses.append(f"with {listed(additions)}")
    what_if_label = " and ".join(clauses)

    fault_count = len(removed) + len(added)
    pronoun = "it" if fault_count == 1 else "them"
    if removed and not additions:
        return what_if_label, f"with {pronoun}"
    if added and not removed and not settings:
        return what_if_label, f"without {pronoun}"
    return what_if_label, "in the original run"
