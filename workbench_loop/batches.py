"""The loader that `Learner.batches` returns, and that the trainers get in place of their own."""

from __future__ import annotations

import itertools
import sys
from collections.abc import Callable, Iterator
from typing import Any

from workbench_loop.breaks import noticing_break
from workbench_loop.dealing import BatchDealer, length_of
from workbench_loop.session import RunSession, learner_index, rank_and_ranks
from workbench_loop.shares import BatchShare
from workbench_loop.state import LoopRefusal

STEPS = "steps"
EPOCHS = "epochs"
BATCHES_WITHOUT_STEP_MAX = 1024
"""Batches beyond a whole pass that one step may accumulate."""


class DealtLoader:
    """A learner's share of a loader in a run. Other attributes, such as ``dataset``, are the loader's.

    In an epoch the place in the data follows the global step, so that all learners end it together without waiting.
    In a stream it follows the learner's own step, so that no batch is left out.
    """

    def __init__(
        self, loader: Any, length: int | None, session: Callable[[], RunSession], learners: int, block: int = 1
    ) -> None:
        self.loader = loader
        self.length = length or length_of(loader)
        self._session = session  # a trainer asks for its loader's length before it has joined
        self._share = BatchShare(learner_index(), learners, block)
        self._dealer: BatchDealer | None = None
        self._stream: Iterator[Any] | None = None
        self._has_had_epoch = False

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or name == "loader":
            raise AttributeError(name)
        return getattr(self.loader, name)

    def __len__(self) -> int:
        if self.length is None:
            raise TypeError(f"the {type(self.loader).__name__} has no length")
        return self._share.count(self.length)

    def __bool__(self) -> bool:
        return True

    def __iter__(self) -> Iterator[Any]:
        """Yield the rest of the epoch for a trainer, which has declared its loop's shape."""
        if self.length is None:
            yield from self.stream()
        else:
            self._session().enter_epoch()
            yield from self.epoch()

    def stream(self) -> Iterator[Any]:
        """Yield batches until the run is over."""
        session = self._session()
        with session.refusing():
            while not session.is_over:
                if self._stream is None:
                    steps_read = session.progress.loop.steps_read + session.progress.own_step - 1
                    position = steps_read * session.progress.shape.accumulation
                    self._stream = self._opened().stream(position)
                yield session.progress.count_batch(next(self._stream), self)

    def epoch(self, is_endless: bool = False) -> Iterator[Any]:
        """Yield batches until the global step has left the epoch, or if ``is_endless`` until the run is over."""
        session = self._session()
        progress = session.progress
        is_spent_by_reading = isinstance(self.loader, Iterator)
        with session.refusing():
            if is_spent_by_reading and self._has_had_epoch:
                message = "an iterator goes on from the last epoch, which a joiner lacks; loop over learner.steps(n)"
                raise LoopRefusal("loader_exhausted", message)
            self._has_had_epoch = True
            session.begin_batches()
            if session.rehearsal is not None:
                yield from self._rehearsed(session)
                return
            number = -1
            last_step = -1
            position = 0
            batch = None
            while not session.is_over and (is_endless or progress.due_epoch == progress.epoch):
                if number < 0 or not progress.batches_taken:
                    # Steps beyond the loop's length read on into a further pass.
                    due_pass, step = divmod(progress.data_step, progress.epoch_steps)
                    if is_spent_by_reading and number not in (-1, due_pass):
                        break
                    goes_on = due_pass == number and step > last_step
                    position = max(position if goes_on else 0, step * progress.shape.accumulation)
                    number = due_pass
                    last_step = step
                elif progress.batches_taken > len(self) + BATCHES_WITHOUT_STEP_MAX:
                    raise LoopRefusal("step_missing", "the loop over learner.batches never calls learner.step")
                # A step that wants more batches than the pass has left is filled up.
                if position < len(self) or not is_spent_by_reading:
                    batch = self._opened().take(number, position % len(self))
                position += 1
                yield progress.count_batch(batch, self)
                session.end_body()
            progress.has_read_epoch = True

    def _rehearsed(self, session: RunSession) -> Iterator[Any]:
        """Yield the first batches of a missed epoch, until the script has made one step of them."""
        progress = session.progress
        while session.rehearsal is not None:
            yield progress.count_batch(self._opened().take(progress.epoch, progress.batches_taken % len(self)), self)

    def _opened(self) -> BatchDealer:
        if self._dealer is None:
            session = self._session()
            rank = rank_and_ranks()[0]
            self._dealer = BatchDealer(self.loader, self.length, self._share, session.data_seeds, rank, session.plan)
        return self._dealer


class ScriptBatches:
    """The result of `Learner.batches`. ``loop`` tells whether the script is in `STEPS` or `EPOCHS` at present."""

    def __init__(
        self,
        loader: Any,
        length: int | None,
        session: RunSession | None,
        loop: Callable[[], str],
        on_break: Callable[[], None],
    ) -> None:
        self._on_break = on_break
        self._loader = loader
        self._length = length
        self._session = session
        self._loop = loop
        self._dealt = None
        if session is not None:
            learners = session.plan.learners
            batches = length or length_of(loader)
            # A recurrent state fits only the batch that follows, so each learner gets one stretch of the pass.
            block = -(-batches // learners) if batches and session.plan.is_recurrent else 1
            self._dealt = DealtLoader(loader, length, lambda: session, learners, block)
        self._endless = self._passes() if self._dealt is None else self._dealt.stream()

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self._loader, name)

    def __len__(self) -> int:
        return len(self._dealt) if self._dealt else self._length or len(self._loader)

    def __next__(self) -> Any:
        return next(self._endless)

    def __iter__(self) -> Iterator[Any]:
        return noticing_break(self._batches(), sys._getframe(1), self._left)

    def _left(self) -> None:
        """End the run if this was the script's only loop, and not a look at the first batch."""
        if not self._loop() and self._session is not None and self._session.progress.steps_made:
            self._on_break()

    def _batches(self) -> Iterator[Any]:
        if self._loop() == STEPS:
            yield from (batch for batch in self._endless)  # a loop that is left must not close the stream
        elif self._session is None or self._dealt is None:
            yield from itertools.islice(self._loader, self._length)
        else:
            yield from self._in_run(self._session, self._dealt)

    def is_of(self, loader: Any, length: int | None) -> bool:
        return loader is self._loader and length == self._length

    def _passes(self) -> Iterator[Any]:
        has_batches = True
        while has_batches:
            has_batches = False
            for batch in itertools.islice(self._loader, self._length):
                has_batches = True
                yield batch

    def _in_run(self, session: RunSession, dealt: DealtLoader) -> Iterator[Any]:
        session.begin_loop()
        in_epochs = self._loop() == EPOCHS
        progress = session.progress
        if dealt.length is None and not in_epochs:
            return dealt.stream()
        if not dealt.length or progress.shape.batches not in (0, dealt.length):
            message = (
                f"the {type(self._loader).__name__} has no length, or not always the same, so an epoch has no end; "
                "call learner.batches(loader, length=N), or loop over learner.steps(n)"
            )
            session.refuse(LoopRefusal("loader_length", message))
        progress.declare(batches=dealt.length, epochs=progress.shape.epochs or 1)
        return dealt.epoch(is_endless=not in_epochs)
