"""Patterns of interaction: events of a learner as words, searched for as in "sent, excluded, sent".

A pattern matches if its words follow each other in the events of one learner, and of one fragment if they concern one.
None of its words may lie between them, and each event must have happened before the next (by the tape's clocks).
"""

import re
from itertools import pairwise

import numpy as np
import xarray as xr

from workbench.analysis.tables import Tables, tables_of, variable
from workbench.errors import ConfigError
from workbench.protocol.records import FIRST_LEARNER, Kind
from workbench.tape.causality.queries import index_of
from workbench.utils.array_type import Array

__all__ = ["find"]

WORDS: dict[str, tuple[Kind, ...]] = {
    "stepped": (Kind.STEP_ENDED,),
    "asked": (Kind.PULL_SENT,),
    "sent": (Kind.FRAGMENT_CAPTURED,),
    "arrived": (Kind.FRAGMENT_ARRIVED,),
    "dropped": (Kind.FRAGMENT_DROPPED,),
    "refused": (Kind.REFUSAL_ARRIVED,),
    "excluded": (Kind.FRAGMENT_DROPPED, Kind.REFUSAL_ARRIVED, Kind.GRACE_ENDED),
    "merged": (Kind.MERGED,),
    "updated": (Kind.UPDATE_SENT,),
    "folded": (Kind.UPDATE_FOLDED,),
    "started": (Kind.PROCESS_STARTED,),
    "joined": (Kind.LEARNER_JOINED,),
    "adopted": (Kind.STATE_ADOPTED,),
    "healed": (Kind.LEARNER_HEALED,),
    "stalled": (Kind.LEARNER_STALLED,),
    "lost": (Kind.LEARNER_LOST,),
    "died": (Kind.PROCESS_ENDED,),
    "struck": (Kind.FAULT_INJECTED,),
    "recovered": (Kind.FAULT_ENDED,),
}
"""Kinds of event behind each word; of GRACE_ENDED the learners that it leaves out."""
AGAIN = "re-"
PARTS_MAX = 8
MATCHES_MAX = 10_000


def parts_of(pattern: str) -> list[str]:
    """Return the words of a pattern; ``re-sent`` is ``sent``. Refuse one that stands for nothing, and too many."""
    words = [word.removeprefix(AGAIN) for word in re.split(r"(?:->|→|,|\s)+", pattern.lower()) if word]
    unknown = next((word for word in words if word not in WORDS), "")
    if unknown or not 1 <= len(words) <= PARTS_MAX:
        problem = f"{unknown[:40]!r} in a pattern" if unknown else f"a pattern of {len(words)} words"
        raise ConfigError(f"{problem}; allowed: 1 to {PARTS_MAX} of {', '.join(WORDS)}, as in: sent, excluded, sent")
    return words


def find(tape: xr.DataTree, pattern: str, learner: int | None = None) -> xr.Dataset:
    """Find a pattern of interaction between learners and syncer.

    Parameters
    ----------
    tape : xarray.DataTree
        Omit it when you call this as a method of ``tape.wb``.
    pattern : str
        One to eight words for successive events of a learner, as in ``"sent, excluded, sent"``. The words are stepped,
        asked, sent, arrived, dropped, refused, excluded, merged, updated, folded, started, joined, adopted, healed,
        stalled, lost, died, struck and recovered.
    learner : int, optional
        The learner whose events are searched; by default all.

    Returns
    -------
    xarray.Dataset
        ``event`` (match, part), ascending by the first; ``learner``, ``fragment`` (-1 where the words concern none),
        ``start_s`` and ``end_s`` [s from the start of training] (match,).  At most the first 10,000.

    Raises
    ------
    ConfigError
        A word is unknown, or there are none or more than eight.
    """
    parts = parts_of(pattern)
    tables = tables_of(tape)
    index = index_of(tape)
    names = list(dict.fromkeys(parts))
    events, learners, fragments, words = _words(tables, names)
    wanted = np.array([names.index(part) for part in parts])
    rows: dict[tuple[int, ...], tuple[int, int]] = {}
    for m in tape.wb.learners if learner is None else [learner]:
        is_learner = learners == m
        for fragment in np.unique(fragments[is_learner & (fragments >= 0)]).tolist() or [-1]:
            here = is_learner & ((fragments == fragment) | (fragments < 0))
            for match in _windows(events[here], words[here], wanted):
                if all(index.before(a, b) for a, b in pairwise(match)):
                    rows.setdefault(match, (m, fragment))
    matches = sorted(rows.items())[:MATCHES_MAX]
    at = np.array([match for match, _ in matches], np.int64).reshape(len(matches), len(parts))
    whose, of = np.array([about for _, about in matches], np.int64).reshape(len(matches), 2).T
    times_s = tables.since_began(tables.events["time_ns"][at])
    return xr.Dataset(
        {
            "event": variable(("match", "part"), at, "index in /events"),
            "learner": variable("match", whose, "whose events they are"),
            "fragment": variable("match", of, "of which fragment, -1 for none"),
            "start_s": variable("match", times_s[:, 0], "from the start of training [s]"),
            "end_s": variable("match", times_s[:, -1], "from the start of training [s]"),
        },
        coords={"word": ("part", parts)},
        attrs={"title": f"matches of: {', '.join(parts)}"},
    )


def _windows(events: Array, words: Array, wanted: Array) -> list[tuple[int, ...]]:
    """Return where the words follow each other."""
    width = len(wanted)
    if len(words) < width:
        return []
    at = np.flatnonzero((np.lib.stride_tricks.sliding_window_view(words, width) == wanted).all(1))
    return [tuple(events[i : i + width].tolist()) for i in at.tolist()]


def _words(tables: Tables, names: list[str]) -> Array:
    """Return the events behind the words: event, learner, fragment (-1: none) and number of the word, by event."""
    events = tables["events"]
    merges = tables.effective_merges
    parts = []
    for number, name in enumerate(names):
        kinds = WORDS[name]
        plain = np.flatnonzero(np.isin(events["kind"], [k for k in kinds if k not in (Kind.MERGED, Kind.GRACE_ENDED)]))
        plain = plain[events["reason"][plain] != "duplicate"]
        process = np.where(events["process"][plain] >= FIRST_LEARNER, events["process"][plain], events["peer"][plain])
        pairs = [(plain, process - FIRST_LEARNER)]
        if Kind.MERGED in kinds:  # one for each learner in it
            merge, learner = np.nonzero(merges["included"])
            pairs.append((merges["event"][merge], learner))
        if Kind.GRACE_ENDED in kinds:  # one for each learner that it leaves out
            left = [(event, learner) for event, learners in tables.left_out.items() for learner in learners]
            at, who = np.array(left, np.int64).reshape(-1, 2).T
            pairs.append((at, who))
        parts += [np.stack([at, who, events["fragment"][at], np.full(len(at), number)]) for at, who in pairs]
    occurrences = np.concatenate(parts, axis=1)
    return occurrences[:, np.argsort(occurrences[0], kind="stable")]
