"""Indexes over the syncer's members, so that an input costs the same however many learners there are.

A round has about five inputs for each learner, and after each the machine asks who is ready, who is outstanding, and
whose time is over. An index keeps a rule's result for every member, and evaluates it again only for those that changed.
Indexes are derived from the state and never stored (docs/design/protocol.md, "Many learners").
"""

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from workbench.protocol.syncer.state import Member, Round, SyncerState

type Rule = Callable[..., Any]
"""Function of ``(state, member)``, or of ``(state, member, round_, now)``; None leaves a member out of the index.

Its result may change only with that member, and with what the machine calls `Roster.forget` for.
"""

TOUCHES_PER_MEMBER = 16
"""Length of the list of changes, for each member, above which the indexes are built anew to bound its memory."""


class _Index:
    """Results of one rule by learner, and how many entries of the roster's list of changes they include."""

    __slots__ = ("collection", "results", "touches_seen")

    def __init__(self, results: dict[int, Any], collection: Any, touches_seen: int) -> None:
        self.results = results
        self.collection = collection
        self.touches_seen = touches_seen


class Roster:
    """Members of a state, grouped or ranked by rules. An index is built at its first use.

    Callers must not change what they get, nor keep it beyond the next change of a member.
    """

    __slots__ = ("_indexes", "_state", "_touched")

    def __init__(self, state: SyncerState) -> None:
        self._state = state
        self._indexes: dict[tuple[Rule, int | None], _Index] = {}
        self._touched: list[int] = []

    def touch(self, member: Member) -> None:
        """Note a change of one member, or of its pull or contribution in a round."""
        self._touched.append(member.learner)
        if len(self._touched) > TOUCHES_PER_MEMBER * len(self._state.members):
            self.forget()

    def forget(self) -> None:
        """Drop all indexes, after a change that may concern every member."""
        self._indexes = {}
        self._touched = []

    def forget_round(self, round_: Round) -> None:
        """Drop the indexes of a round, after a change of that round alone."""
        self._indexes = {key: index for key, index in self._indexes.items() if key[1] != round_.t}

    def groups(self, rule: Rule, round_: Round | None = None, now: int = 0) -> Mapping[Any, set[int]]:
        """Return the learners by the result of a rule; any other result has the empty set."""
        key = (rule, None if round_ is None else round_.t)
        index = self._indexes.get(key)
        if index is None:
            results = self._results(rule, round_, now)
            index = self._indexes[key] = _Index(results, defaultdict(set), len(self._touched))
            for learner, result in results.items():
                index.collection[result].add(learner)
        groups: defaultdict[Any, set[int]] = index.collection
        if index.touches_seen < len(self._touched):
            for learner, before, after in self._changes(index, rule, round_, now):
                groups[before].discard(learner)
                groups[after].add(learner)
        return groups

    def ranking(self, rule: Rule, round_: Round | None = None, now: int = 0) -> list[tuple[Any, int]]:
        """Return the results of a rule with their learners, ascending."""
        key = (rule, None if round_ is None else round_.t)
        index = self._indexes.get(key)
        if index is None:
            results = self._results(rule, round_, now)
            pairs = sorted([(result, learner) for learner, result in results.items() if result is not None])
            index = self._indexes[key] = _Index(results, pairs, len(self._touched))
        ranking: list[tuple[Any, int]] = index.collection
        if index.touches_seen < len(self._touched):
            for learner, before, after in self._changes(index, rule, round_, now):
                if before is not None:
                    del ranking[bisect_left(ranking, (before, learner))]
                if after is not None:
                    insort(ranking, (after, learner))
        return ranking

    def due(self, rule: Rule, now: int) -> list[Member]:
        """Return the members whose time by a rule [ns] is not after ``now``, in the order of their ids."""
        ranking = self.ranking(rule)
        count = bisect_left(ranking, (now + 1,))
        return self.members({learner for _, learner in ranking[:count]}) if count else []

    def members(self, *groups: set[int]) -> list[Member]:
        """Return the members of some groups in the order of their ids, which is that of all records about them."""
        return [self._state.members[learner] for learner in sorted(set().union(*groups))]

    def _results(self, rule: Rule, round_: Round | None, now: int) -> dict[int, Any]:
        state = self._state
        if round_ is None:
            return {learner: rule(state, member) for learner, member in state.members.items()}
        return {learner: rule(state, member, round_, now) for learner, member in state.members.items()}

    def _changes(self, index: _Index, rule: Rule, round_: Round | None, now: int) -> list[tuple[int, Any, Any]]:
        """Bring the results of an index up to date; return the learner, old and new result of each that differs."""
        state = self._state
        changes = []
        for learner in self._touched[index.touches_seen :]:
            member = state.members[learner]
            before = index.results[learner]
            after = rule(state, member) if round_ is None else rule(state, member, round_, now)
            if after != before:
                index.results[learner] = after
                changes.append((learner, before, after))
        index.touches_seen = len(self._touched)
        return changes
