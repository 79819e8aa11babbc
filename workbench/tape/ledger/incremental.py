"""Token ledger: at every event each token of each (learner, fragment) has one fate.

One step touches every fragment, and fragments are merged in different rounds. So each (learner, fragment) has a book of
its own (`workbench.tape.ledger.book`). `MOVES` has the function that moves the tokens of each kind of record.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import numpy as np

from workbench.protocol.merged_work import ZERO_WEIGHT, weightless_learners
from workbench.protocol.records import (
    DECLINED,
    FIRST_LEARNER,
    SUPERVISOR,
    UNKNOWN_ALPHA,
    Kind,
    Record,
    keeps_steps,
    label_of,
    process_of,
)
from workbench.tape.ledger.book import (
    BLENDED,
    CLOSED_FATES,
    LOCAL,
    LOST,
    MERGED,
    NOT_READY,
    ROLLED_BACK,
    FragmentAccount,
    LearnerAccount,
    LedgerError,
    RunTotals,
    blend_key,
)

REASONS = {
    "base_behind": "stale",
    "base_differs": "stale",
    "incarnation": "gone",
    "no_steps": NOT_READY,
    "not_fresh": NOT_READY,
    "records": "stale",
    "refused": NOT_READY,
    "update_unfolded": "stale",
}
"""Reasons of not_merged by the words of drops, refusals and exclusions; other words stay as they are."""

PROCESS_DEATHS = ("exit", "superseded")
"""Reasons of LEARNER_LOST that end a process; the others end only a connection."""

LEFT_IN_ORDER = ("0", "exit 0")
"""Reasons of PROCESS_ENDED after an orderly leave: the intervals stay open until another process joins."""

PULL_LIMIT = "pull_limit"
LEFT_OUT, SKIPPED, DROPPED = range(3)
"""Ranks of reasons within one round: the more specific one wins."""


class Ledger:
    """Fates of all tokens, updated event by event.

    ``sizes`` are the elements of each fragment, the weights of the run totals. The learner axis grows when a record
    names a higher learner. ``touched`` names the books that the last record moved, ``faults`` the records that
    contradict earlier steps; `check` and `check_last` raise the first. Once the run has ``ended``, exits end no
    interval.
    """

    def __init__(self, learners: int, sizes: Sequence[int]) -> None:
        if not sizes or min(sizes) < 1:
            raise LedgerError(f"sizes {list(sizes)}: expected positive numbers, one per fragment")
        self.sizes = [int(size) for size in sizes]
        self.run = RunTotals()
        self.accounts: list[LearnerAccount] = []
        self.touched: list[tuple[int, int]] = []
        self.faults: list[str] = []
        self.ended = False
        self._size = sum(self.sizes)
        if learners > 0:
            self.account(learners - 1)

    def apply(self, record: Record) -> None:
        """Move the tokens of one record; records come in journal order."""
        if self.touched:
            self.touched = []
        move = MOVES.get(record.kind)
        if move is not None:
            move(self, record)

    def account(self, learner: int) -> LearnerAccount:
        """Return the account of a learner; the axis grows up to it."""
        while len(self.accounts) <= learner:
            self.accounts.append(LearnerAccount([FragmentAccount(size, self.run) for size in self.sizes]))
        return self.accounts[learner]

    def find(self, process: int, fragment: int) -> tuple[LearnerAccount, FragmentAccount] | None:
        """Return account and book of a record, None (and a fault) if it names no learner or no fragment."""
        learner = process - FIRST_LEARNER
        if learner < 0 or not 0 <= fragment < len(self.sizes):
            self.fault(process, fragment, "no such book")
            return None
        account = self.account(learner)
        self.touched.append((learner, fragment))
        return account, account.books[fragment]

    def fault(self, process: int, fragment: int, text: str) -> None:
        """Note that a record contradicts earlier steps."""
        self.faults.append(f"{label_of(max(process, 0))}, fragment {fragment}: {text}")

    def add_steps(self, learner: int, tokens: np.ndarray[Any, Any]) -> None:
        """Add the tokens of a learner's next steps."""
        account = self.account(learner)
        ends = account.total + np.cumsum(tokens, dtype=np.int64)
        account.ends.frombytes(ends.tobytes())
        self.run.processed += int(ends[-1]) - account.total
        account.total = int(ends[-1])

    def set_back(self, learner: int, step: int, number: int) -> None:
        """Lose a learner's open tokens from its own ``step`` on; process ``number`` keeps the others."""
        account = self.account(learner)
        cut = account.at(step - 1) or 0
        for p, book in enumerate(account.books):
            book.set_back(cut, account.total)
            self.touched.append((learner, p))
        account.number = number

    def end_process(self, learner: int, cause: str = "death") -> None:
        """Close all open intervals of a learner as lost."""
        account = self.account(learner)
        for p, book in enumerate(account.books):
            book.close(account.total, account.total, LOST, cause)
            book.folded = False
            self.touched.append((learner, p))

    def roll_back(
        self,
        steps: Mapping[int, int],
        versions: Sequence[int],
        open_tokens: Mapping[int, Sequence[int]] | None = None,
    ) -> None:
        """Return to a checkpoint: later tokens become rolled_back, later merges and folds are undone.

        ``steps`` holds the last own step of every learner that the checkpoint knows; the others roll back whole.
        ``open_tokens`` has the length of each fragment's open interval, by learner.
        """
        self.touched = []
        for learner, account in enumerate(self.accounts):
            step = steps.get(learner)
            of_learner = (open_tokens or {}).get(learner)
            at = 0 if step is None else account.at(step)
            cut = account.total if at is None else at
            for p, book in enumerate(account.books):
                book.roll_back(cut, account.total, versions[p], None if of_learner is None else of_learner[p])
                self.touched.append((learner, p))
            account.rolled_back += account.total - cut
            account.total = cut
            if step is None:
                del account.ends[:]
            elif at is not None:
                account.realign(step + 1)

    def add_unrecorded(self, learner: int, tokens: int) -> None:
        """Book steps that have no record, and on which nothing builds, as processed and rolled back."""
        account = self.account(learner)
        account.rolled_back += tokens
        self.run.processed += tokens
        for p, book in enumerate(account.books):
            book.add(ROLLED_BACK, "", tokens)
            self.touched.append((learner, p))

    def books(self, learner: int, fragment: int) -> dict[str, int]:
        """Return the tokens of one (learner, fragment) by fate."""
        account = self.accounts[learner]
        book = account.books[fragment]
        return {**book.fates, LOCAL: book.local(account.total)}

    @property
    def learners(self) -> int:
        return len(self.accounts)

    def processed(self, learner: int) -> int:
        """Return the tokens that the learner has processed."""
        account = self.accounts[learner]
        return account.total + account.rolled_back

    def totals(self) -> dict[str, float]:
        """Return the run totals ``tokens_*``: the sum over fragments, each weighted by its share of the model."""
        return self.totals_of(self.counts())

    def counts(self) -> tuple[int, ...]:
        """Return the whole numbers behind `totals`; cheap enough for a call after every record."""
        return (self.run.processed, *self.run.fates.values())

    def totals_of(self, counts: Sequence[int]) -> dict[str, float]:
        """Return the run totals for earlier `counts`."""
        processed, *fates = counts
        given = {f"tokens_{fate}": tokens / self._size for fate, tokens in zip(CLOSED_FATES, fates, strict=True)}
        local = processed * self._size - sum(fates)
        return {"tokens_processed": float(processed), **given, "tokens_local": local / self._size}

    def by_reason(self) -> dict[str, dict[str, float]]:
        """Return the run totals by fate and reason: not_merged and lost by word, blended by alpha."""
        totals: dict[str, dict[str, float]] = {fate: {} for fate in CLOSED_FATES if fate != MERGED}
        for (fate, key), weighted in sorted(self.run.keys.items(), key=str):
            if weighted and fate != MERGED:
                totals[fate][str(key)] = weighted / self._size
        return totals

    def check_last(self) -> None:
        """Verify the books that the last record moved; a `LedgerError` names learner, fragment and numbers."""
        self._check(self.touched)

    def check(self) -> None:
        """Verify every book, and the run totals against their sum."""
        every = [(learner, p) for learner in range(self.learners) for p in range(len(self.sizes))]
        self._check(every)
        sums = dict.fromkeys(CLOSED_FATES, 0)
        for learner, p in every:
            for fate, tokens in self.accounts[learner].books[p].fates.items():
                sums[fate] += tokens * self.sizes[p]
        if sums != self.run.fates:
            raise LedgerError(f"run totals {self.run.fates} are not the sum of the books {sums}")

    def _check(self, books: Iterable[tuple[int, int]]) -> None:
        if self.faults:
            raise LedgerError(self.faults[0])
        for learner, p in books:
            account = self.accounts[learner]
            if fault := account.books[p].fault(account.total, account.rolled_back):
                raise LedgerError(f"L{learner}, fragment {p}, {self.processed(learner)} tokens processed: {fault}")


# what learners do


def step_ended(ledger: Ledger, record: Record) -> None:
    """Add the tokens of a step; the learner's open intervals reach its new total."""
    learner = record.process - FIRST_LEARNER
    accounts = ledger.accounts
    account = accounts[learner] if 0 <= learner < len(accounts) else ledger.account(max(learner, 0))
    if record.step != account.first_step + len(account.ends) or not account.ends:
        account.realign(record.step)
    if record.tokens < 0 or learner < 0:
        ledger.fault(record.process, -1, f"local step {record.step} counts {record.tokens} tokens")
        return
    account.total += record.tokens
    ledger.run.processed += record.tokens
    account.ends.append(account.total)


def fragment_captured(ledger: Ledger, record: Record) -> None:
    """Compare the learner's counters with the steps; captured tokens stay local until a merge takes them.

    Encoding takes time, so the copy's interval may have been folded before the capture is recorded.
    """
    entry = ledger.find(record.process, record.fragment)
    if entry is None:
        return
    account, book = entry
    end = account.at(record.step)
    counted = None if end is None else end - book.start_of(end)
    if counted != record.tokens:
        text = (
            f"captured after local step {record.step} with {record.tokens} tokens, since the last reset are {counted}"
        )
        ledger.fault(record.process, record.fragment, text)


def update_folded(ledger: Ledger, record: Record) -> None:
    """End the interval according to the fold's rule."""
    entry = ledger.find(record.process, record.fragment)
    if entry is None:
        return
    account, book = entry
    total = account.total
    counted = total - book.start - book.redone
    if record.tokens != counted:
        text = f"fold of version {record.version} ends {record.tokens} tokens, since the last reset are {counted}"
        ledger.fault(record.process, record.fragment, text)
    book.folded = True
    if record.base_version < 0:
        book.close(total, total, LOST, "healing")
    elif keeps_steps(record.reason, record.value):
        _carry(account, book, record.detail.get("reference", -1))
    elif record.value > 0 or record.value == UNKNOWN_ALPHA:
        book.close(total, total, BLENDED, blend_key(record.value))
    else:
        book.replace(total, total)


def _carry(account: LearnerAccount, book: FragmentAccount, reference: int) -> None:
    """Apply a delay-corrected fold: steps after the reference copy stay local and open the next interval.

    Without a reference the copy is the base, and the whole interval stays open. With one, the steps up to it are the
    merged contribution; their unmerged tokens are replaced as by a fold with alpha = 0. A reference before the
    interval's start (the rule changed in between) brings nothing back.
    """
    end = account.at(reference) if reference >= 0 else None
    if end is not None and end > book.start:
        book.replace(end, account.total)


def state_adopted(ledger: Ledger, record: Record) -> None:
    """Close the replaced intervals: from a peer only those of fragments that this process has not folded.

    ``initial`` starts a process: intervals that are still open died with the previous one. ``own`` replaces nothing.
    """
    learner = record.process - FIRST_LEARNER
    if record.reason == "own" or learner < 0:
        return
    account = ledger.account(learner)
    if record.reason == "initial":
        ledger.end_process(learner)
        return
    taken = record.detail.get("fragments")
    for p, book in enumerate(account.books):
        if p in taken if taken is not None else not (record.reason == "peer" and book.folded):
            book.close(account.total, account.total, LOST, "adopted")
            ledger.touched.append((learner, p))


# what the syncer does


def not_taken(ledger: Ledger, record: Record) -> None:
    """Remember why a contribution was dropped or a PULL refused."""
    if record.reason == "duplicate":
        return
    entry = ledger.find(record.peer, record.fragment)
    if entry is not None:
        account, book = entry
        captured_at = account.at(record.step) if record.kind == Kind.FRAGMENT_DROPPED else None
        book.note(REASONS.get(record.reason, record.reason), record.round, DROPPED, captured_at)


def grace_ended(ledger: Ledger, record: Record) -> None:
    """Remember the learners that were left out, and why."""
    for learner, cause in pairs(record.detail.get("left_out")):
        entry = ledger.find(process_of(learner), record.fragment)
        if entry is not None:
            entry[1].note(REASONS.get(cause, cause), record.round, LEFT_OUT)


def pull_sent(ledger: Ledger, record: Record) -> None:
    """Remember that a contribution was requested: without further news the pull limit was exceeded."""
    entry = ledger.find(record.peer, record.fragment)
    if entry is not None:
        entry[1].note(PULL_LIMIT, record.round, LEFT_OUT)


def round_skipped(ledger: Ledger, record: Record) -> None:
    """Remember that the round of this fragment merged nothing."""
    if 0 <= record.fragment < len(ledger.sizes) and record.reason != DECLINED:
        for account in ledger.accounts:
            account.books[record.fragment].note("round_skipped", record.round, SKIPPED)


def merged(ledger: Ledger, record: Record) -> None:
    """Move each contribution's tokens to merged, from wherever they are; those of weight 0 only get a reason."""
    detail = record.detail
    learners = detail.get("learners", ())
    weightless = weightless_learners(detail)
    contributions = zip(learners, detail.get("steps_captured", ()), detail.get("c_tokens", ()), strict=False)
    moved = 0
    expected = record.tokens
    for learner, step, tokens in contributions:
        if learner in weightless:
            _leave_out(ledger, record, learner, step)
            expected -= tokens
        else:
            moved += _take(ledger, record, learner, step, tokens)
    if moved != expected:
        text = f"merge of round {record.round}: {expected} tokens, {moved} moved"
        ledger.fault(record.process, record.fragment, text)
    if 0 <= record.fragment < len(ledger.sizes):
        for learner, account in enumerate(ledger.accounts):
            if learner not in learners:
                _passed_over(account, account.books[record.fragment], record.round)


def _leave_out(ledger: Ledger, record: Record, learner: int, step: int) -> None:
    """Treat a contribution of weight 0 as a dropped one: the next fold decides the fate of its tokens."""
    entry = ledger.find(process_of(learner), record.fragment)
    if entry is not None:
        account, book = entry
        book.note(ZERO_WEIGHT, record.round, DROPPED, account.at(step))


def _take(ledger: Ledger, record: Record, learner: int, step: int, tokens: int) -> int:
    """Move one contribution to merged; return the number of moved tokens."""
    process = process_of(learner)
    entry = ledger.find(process, record.fragment)
    end = entry[0].at(step) if entry is not None else None
    text = f"round {record.round} merged {tokens} tokens after local step {step}"
    if entry is None or end is None or not 0 <= tokens <= end:
        ledger.fault(process, record.fragment, f"{text}, which no record holds")
        return 0
    moved = entry[1].merge(end - tokens - entry[1].redone, end, record.version)
    if moved != tokens:
        ledger.fault(process, record.fragment, f"{text}, {tokens - moved} of them a second time")
    return moved


def _passed_over(account: LearnerAccount, book: FragmentAccount, round_: int) -> None:
    """Forget, at a merge without the learner, the earlier rounds' reasons for its interval."""
    if book.reason_round < round_ or (book.reason == PULL_LIMIT and not account.connected):
        book.note(NOT_READY if account.connected else "gone", round_, LEFT_OUT)


def learner_joined(ledger: Ledger, record: Record) -> None:
    """Start a process: open tokens of its predecessor are lost. A rejoin ends nothing.

    The record's tokens are those of steps that were lost in a failover before they reached the mirror.
    """
    learner = record.peer - FIRST_LEARNER
    account = ledger.account(learner)
    account.connected = True
    account.left = False
    number = int(record.value)
    if record.reason == "process" and number != account.number:
        ledger.end_process(learner)
    account.number = number
    if record.tokens > 0:
        ledger.add_unrecorded(learner, record.tokens)


def learner_lost(ledger: Ledger, record: Record) -> None:
    """End a connection, and also the process if the reason says that it is dead or was removed.

    A supervisor's record comes from the log of another trainer, and has the step from which the next process continues:
    the steps before it count on.
    """
    learner = record.peer - FIRST_LEARNER
    account = ledger.account(learner)
    account.connected = False
    if record.reason == "ended":
        account.left = ledger.ended = True
    elif record.reason in PROCESS_DEATHS and not ledger.ended and not account.left:
        if record.process == SUPERVISOR and record.step >= 0:
            ledger.set_back(learner, record.step, record.version + 1)
        else:
            ledger.end_process(learner)
    elif record.reason == "removed":
        ledger.end_process(learner, "removal")


def process_ended(ledger: Ledger, record: Record) -> None:
    """End the process that holds the intervals, unless it was replaced before or left gracefully."""
    learner = record.peer - FIRST_LEARNER
    if learner < 0 or ledger.ended:
        return
    account = ledger.account(learner)
    if record.value >= account.number and not account.left:
        if record.reason in LEFT_IN_ORDER:
            account.left = True
        else:
            ledger.end_process(learner)


def run_ended(ledger: Ledger, record: Record) -> None:
    """End the run: open intervals stay local.

    Aborted rounds are recorded before the learners leave.
    """
    if record.kind == Kind.RUN_ENDED or record.reason == "run_ended":
        ledger.ended = True


def syncer_started(ledger: Ledger, record: Record) -> None:
    """Start with no connected learner, at a checkpoint if the detail ``cut`` (``steps``, ``versions``) names one."""
    ledger.ended = False
    for account in ledger.accounts:
        account.connected = False
    cut = record.detail.get("cut")
    if cut:
        steps = {m: int(step) for m, step in pairs(cut["steps"])}
        ledger.roll_back(steps, cut["versions"], dict(pairs(cut.get("open"))))


def pairs(mapping: Mapping[Any, Any] | None) -> list[tuple[int, Any]]:
    """Return the items of a mapping whose integer keys may have become text on the wire."""
    return [(int(key), value) for key, value in (mapping or {}).items()]


MOVES: dict[int, Callable[[Ledger, Record], None]] = {
    Kind.STEP_ENDED: step_ended,
    Kind.UPDATE_FOLDED: update_folded,
    Kind.FRAGMENT_CAPTURED: fragment_captured,
    Kind.FRAGMENT_DROPPED: not_taken,
    Kind.REFUSAL_ARRIVED: not_taken,
    Kind.GRACE_ENDED: grace_ended,
    Kind.MERGED: merged,
    Kind.ROUND_SKIPPED: round_skipped,
    Kind.STATE_ADOPTED: state_adopted,
    Kind.LEARNER_JOINED: learner_joined,
    Kind.LEARNER_LOST: learner_lost,
    Kind.PROCESS_ENDED: process_ended,
    Kind.SYNCER_STARTED: syncer_started,
    Kind.RUN_ENDED: run_ended,
    Kind.ROUND_ABORTED: run_ended,
    Kind.PULL_SENT: pull_sent,
}
"""Moves by kind of record; other kinds move nothing."""
