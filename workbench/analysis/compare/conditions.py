"""Names that set a what-if apart from its parent: "without the kill of L3" and "with it"."""

import shlex
from collections import Counter
from collections.abc import Sequence

from workbench.faults.incident_name import IncidentName
from workbench.utils.formatting import listed

FAULTS_NAMED_MAX = 2


def name_faults(names: Sequence[str], others: Sequence[str] = ()) -> str:
    """Return faults in few words, given their stored names.

    A fault keeps its time and values only if another one, here or in ``others``, has the same kind and target.

    >>> kill = "kill of L3 at 28.29 s (fault 1)"
    >>> name_faults([kill]), name_faults([kill], ["kill of L3 at 2.00 s"]), name_faults([kill] * 3)
    ('the kill of L3', 'the kill of L3 at 28.29 s', '3 faults')
    """
    if len(names) > FAULTS_NAMED_MAX:
        return f"{len(names)} faults"
    incidents = {name: IncidentName.read(name) for name in (*names, *others)}
    counts = Counter((incident.kind, incident.target) for incident in incidents.values() if incident is not None)

    texts = []
    for name in names:
        incident = incidents[name]
        if incident is None:
            texts.append(name)
        elif counts[incident.kind, incident.target] == 1:
            texts.append(f"the {incident.short}")
        else:
            texts.append(f"the {incident.unnumbered.stored}")
    return listed(texts)


def split_fault_label(label: str) -> list[str]:
    """Return the stored names in a label of a coordinate of faults, which quotes them as a shell does."""
    try:
        return [name for name in shlex.split(label) if IncidentName.read(name)]
    except ValueError:  # a label of the user's own
        return []


def name_sides_by_faults(faults: Sequence[Sequence[str]], are_removed: bool) -> list[str]:
    """Return a name for each side, given the faults that were removed from it, or else added to it.

    Faults that all sides list are not named. A side that lists no others is named by the faults of the other sides.

    >>> name_sides_by_faults([[], ["kill of L3 at 28.29 s (fault 1)"]], are_removed=True)
    ['with the kill of L3', 'without the kill of L3']
    """
    if are_removed:
        changed_word = "without"
        unchanged_word = "with"
    else:
        changed_word = "with"
        unchanged_word = "without"
    all_faults = list(dict.fromkeys(fault for side_faults in faults for fault in side_faults))
    varied_faults = [fault for fault in all_faults if any(fault not in side_faults for side_faults in faults)]

    names = []
    for side_faults in faults:
        if changed_faults := [fault for fault in varied_faults if fault in side_faults]:
            names.append(f"{changed_word} {name_faults(changed_faults, all_faults)}")
        else:
            names.append(f"{unchanged_word} {name_faults(varied_faults, all_faults)}")
    return names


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
        additions.append(name_faults(added, others=removed))

    clauses = []
    if removed:
        clauses.append(f"without {name_faults(removed, others=added)}")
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
