"""The script's side of a run: it answers the learner process until that orders a step."""

from __future__ import annotations

import hashlib
import logging
import math
import os
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict
from typing import Any, NoReturn

import numpy as np

from workbench_loop import overlap, preemption, provenance, wire
from workbench_loop.carried import CarriedState
from workbench_loop.generators import DataSeeds, seed_globals
from workbench_loop.heads import MessageHead
from workbench_loop.local_tensors import LocalTensors, frozen_digest, is_check_due, read_local
from workbench_loop.lost_state import LostState
from workbench_loop.notices import warn
from workbench_loop.outputs import announce_trackers, finish_outputs
from workbench_loop.plan import REVISION, given_plan
from workbench_loop.progress import LoopProgress
from workbench_loop.rank_states import gather_states, require_rank_count, state_of_rank, warn_of_unequal_params
from workbench_loop.rate_variables import RateVariables
from workbench_loop.rehearsal import Rehearsal
from workbench_loop.reloads import watch_reloads
from workbench_loop.sampling import sub_seed
from workbench_loop.start_check import StartCheck
from workbench_loop.state import ALL_ROWS, LoopRefusal, ScriptState, pack_opt_state, split_rows, unpack_opt_state

logger = logging.getLogger(__name__)

DIGESTED_STEPS = 3
"""Steps of a process for which the digest of the batch is sent."""
REFUSED_EXIT_CODE = 2
REFUSAL_WAIT_S = 10
"""Seconds that a rank without the socket leaves rank 0 to report the same refusal."""


def rank_and_ranks() -> tuple[int, int]:
    """Return this process's place among the ranks of `torch.distributed`, and their number."""
    dist = sys.modules.get("torch.distributed")
    if dist is not None and dist.is_available() and dist.is_initialized():
        return dist.get_rank(), dist.get_world_size()
    return 0, 1


def learner_index() -> int:
    return int(os.environ.get(wire.LEARNER_VARIABLE) or 0)


class RunSession:
    """Connection of one rank to the run; only rank 0 has the socket."""

    state: ScriptState

    def __init__(self, address: str) -> None:
        self._rank, self._rank_count = rank_and_ranks()
        self._ranks: Any = None
        self._evaluate: Any = None
        self._step_order: MessageHead = {}
        self.rehearsal: Rehearsal | None = None
        self._has_loop = self._is_epoch_missed = self._is_catching_up = False
        self._restored_state: tuple[Any, list[np.ndarray]] | None = None
        self.plan = given_plan()
        self.progress = LoopProgress(self.plan)
        self.is_over = False
        self._sender = overlap.BackgroundSender()
        self._channel = None
        preemption.outlast_notices()
        if self._rank == 0:
            try:
                self._channel = wire.connect(address)
            except OSError as error:
                message = f"the run's socket {address} does not answer ({error.strerror}); only one process may join"
                self.refuse(LoopRefusal("no_run", message))
            # A loader's workers must not keep the socket open when this process has ended.
            os.register_at_fork(after_in_child=self._channel.close)

    @contextmanager
    def refusing(self) -> Iterator[None]:
        """Turn a `LoopRefusal` into the end of the script, which no ``except`` of the script can catch."""
        try:
            yield
        except LoopRefusal as refusal:
            self.refuse(refusal)

    def refuse(self, refusal: LoopRefusal) -> NoReturn:
        logger.error("workbench_loop: %s [%s]", refusal, refusal.code)
        finish_outputs(has_failed=True)
        self._reply({"kind": "refused", "code": refusal.code, "message": str(refusal)})
        if self._rank > 0:
            # Launchers kill all ranks once one has failed, and the run would not learn the cause from rank 0.
            time.sleep(REFUSAL_WAIT_S)
        os._exit(REFUSED_EXIT_CODE)

    def introduce(self, state: ScriptState, evaluate: Any, scales_rate: bool, carry: Sequence[Any] = ()) -> None:
        """Tell the run what the script trains."""
        self.state = state
        self._evaluate = evaluate
        listing = state.listing
        if not listing.shapes:
            raise LoopRefusal("no_params", "join got a model without a trainable tensor")
        self._join_ranks()
        self.data_seeds = DataSeeds(self._rank)
        if listing.local and self._rank == 0:
            logger.warning("workbench_loop: frozen tensors and buffers are not merged: %s", ", ".join(listing.local))
        self._sources = sources = provenance.own_sources()
        self.progress.steps_scheduler = self.plan.is_trial and provenance.mentions(sources, provenance.STEPS_SCHEDULER)
        self._rates = RateVariables(sources if self.plan.is_trial or self.plan.sets_rates else {})
        self._carried = CarriedState(state, self.progress, self._rates, carry)
        self._carries = bool(carry)
        self.start = StartCheck(self.plan, state, self._carried, self._ranks)
        travelling = [*carry, *(state.current() if state.in_place else ())]
        self._lost = LostState(sources if self.plan.observes else {}, self._rates, travelling)
        self._local = LocalTensors(
            state, self.plan.counters if self.plan.observes else listing.local, self.plan.is_trial
        )
        digest = frozen_digest(read_local(state, name) for name in sorted(listing.local))
        self._reply(
            {
                "kind": "joined",
                "wire": wire.VERSION,
                "revision": min(REVISION, self.plan.revision),
                "dtypes": {name: dtype for name, dtype in state.dtypes.items() if dtype != "float32"},
                "start": asdict(self.start.own),
                "carries": bool(carry),
                "splits": provenance.split_digests() if self.plan.is_trial or self.plan.has_splits else [],
                "overlaps": overlap.can_overlap(state),
                "framework": state.framework,
                "tensors": dict(sorted(listing.shapes.items())),
                "statistics": sorted(listing.statistics),
                "tied": listing.tied,
                "local": listing.local,
                "frozen_digest": digest,
                "evaluates": evaluate is not None,
                "reads_rate_scale": scales_rate or any(b"rate_scale" in source for source in sources.values()),
                "ranks": self._rank_count,
                "versions": provenance.versions(),
                "modules": {path: hashlib.sha256(source).hexdigest() for path, source in sources.items()},
            }
        )

    def _join_ranks(self) -> None:
        if self._rank_count > 1:
            from workbench_loop.torch_ranks import TorchRanks

            self._ranks = TorchRanks()
            self._ranks.require_same_tensors(self.state.listing.shapes)
        elif "TORCHELASTIC_RUN_ID" in os.environ and os.environ.get("WORLD_SIZE", "1") != "1":
            raise LoopRefusal("no_process_group", "under torchrun, call init_process_group before join")

    def end_step(self, loss: float, tokens: int, measures: dict[str, float], batch: Any) -> None:
        """Report a step, with the tensors that the run may pull during the next one."""
        if self._ranks is not None:
            loss_sum, token_sum = self._ranks.sum([loss, tokens])
            loss = loss_sum / self._rank_count
            tokens = round(token_sum)
        progress = self.progress
        if (learning_rate := self._observe_step()) is not None:
            measures = {"learning_rate": learning_rate, **measures}
        head: MessageHead = {"kind": "stepped", "loss": loss, "tokens": tokens}
        _add_metrics(head, measures)
        head["batch_digest"] = self._batch_digest(batch) if progress.steps_made < DIGESTED_STEPS else None
        if not progress.steps_made:
            self._carried.require_dealt_loaders()
            announce_trackers()
        progress.end_step()
        if not self.plan.is_trial and is_check_due(progress.steps_made):
            self._local.check()
        self._lost.end_step(progress.steps_made, has_rate="learning_rate" in measures)
        self._reply_to_step(head)

    def stop(self) -> None:
        """Tell the run that the script has left its loop; return when the model has the final weights."""
        if not self.plan.observes:
            raise LoopRefusal("other_version", "this run began under a workbench that is too old for learner.stop")
        if self.rehearsal is not None:
            self.rehearsal.undo()
        if self._is_catching_up:
            warn(
                "stopped_in_missed_epoch",
                "the script stopped in an epoch that its learner had missed, and so it saw no progress; "
                "stop by --until loss=X, or with a patience of more epochs than a learner misses",
            )
        self.progress.stopped_at = self.progress.global_step
        while not self.is_over:
            self._reply_to_step({"kind": "stopped"})
            self.next_step()

    def _reply_to_step(self, head: MessageHead) -> None:
        if self._step_order.get("read"):
            head["slot"] = self._step_order.get("reply_slot", 0)
        self._reply(head, self._read(self._step_order.get("read", ())))

    def _observe_step(self) -> float | None:
        """Check the step that has ended, and return its learning rate if that can be seen."""
        if not self.plan.observes:
            return None
        learning_rate = self.state.observe_step(self.progress)
        return self._rates.learning_rate() if learning_rate is None else learning_rate

    def drop_step(self) -> None:
        """End a rehearsal. The run's order stays open for the next step."""
        assert self.rehearsal is not None
        self._observe_step()
        self.progress.end_step()
        self.rehearsal.undo()
        self.rehearsal = None

    def _batch_digest(self, batch: Any) -> str | None:
        if batch is not None:
            return provenance.batch_digest(batch)
        with suppress(ValueError, TypeError, RuntimeError):  # a loader's batch may be any object
            if self.progress.batch is not None:
                return provenance.batch_digest(self.progress.batch)
        return None

    def next_step(self) -> MessageHead | None:
        """Answer orders; return that of the next step with this rank's seed, or None if the run is over."""
        while True:
            order = self._receive()
            head = order.head
            self._write(order.params)
            if head["kind"] == "step":
                self.start.before_step()
                self._step_order = head
                self.progress.own_step = head["n"]
                self._begin_copies(head)
                order_seed = head.get("order_seed", head["run_seed"])
                # No share is left for an added learner, so it reads in another order.
                self.data_seeds.run_seed = order_seed + head["learner"] // head["learners"]
                self.data_seeds.fresh_seed = None if order_seed == head["run_seed"] else head["run_seed"]
                self.data_seeds.fresh_step = self.progress.loop.steps_read + head.get("fresh_step", 1)
                self.progress.global_step = head["global_step"]
                self.progress.rate_scale = head["rate_scale"]
                self.state.move_schedules(self.progress)
                if self.progress.steps_made:
                    self._carried.note_boundary()
                return {**head, "seed": self.seed_step()}
            self._answer(order)
            if head["kind"] == "finish":
                self.is_over = True
                return None

    def _begin_copies(self, order: MessageHead) -> None:
        """Send the params that the run may pull during this step, while it is computed."""
        if (channel := self._channel) is None or not order.get("read_before"):
            return
        transfers = {name: overlap.begin_transfer(self.state, name) for name in order["read_before"]}
        head: MessageHead = {"kind": "copied", "slot": order["reply_slot"]}
        self._sender.send(channel, head, transfers)

    def seed_step(self) -> int:
        """Give all generators this rank's seed of the present step, and return it."""
        seed = self._seed(self._step_order.get("seed", 0))
        self.state.seed(seed)
        return seed

    def epochs(self) -> Iterator[int]:
        """Begin and yield epochs until the run is over. A script with state of its own skips the end of none."""
        progress = self.progress
        next_epoch = progress.state_epoch
        restored_epoch = progress.state_epoch
        if next_epoch is None:  # nobody had a state to give
            next_epoch = 0 if self.plan.sets_rates else progress.due_epoch
        while not self.is_over:
            is_missed = (self.plan.sets_rates or self._carries) and next_epoch < progress.due_epoch
            epoch = self.enter_epoch(next_epoch if is_missed else None)
            self._is_epoch_missed = self._is_catching_up = is_missed
            # A restored state has been through the code before its epoch's first batch, which must not act twice.
            if epoch == restored_epoch and (self.plan.sets_rates or self._carries):
                self._restored_state = self._carried.copy()
            yield epoch
            if not self.is_over:
                progress.leave_epoch()
            self._lost.check()
            next_epoch = epoch + 1
            restored_epoch = None

    def end_body(self) -> None:
        """Note that the script has come to the end of its loop's body."""
        self._carried.check_boundary()

    def begin_batches(self) -> None:
        """Note that the script has come to the batches of its epoch."""
        if self._restored_state is not None:
            self._carried.restore(*self._restored_state)
        elif self.plan.sets_rates and self._has_loop:
            self._carried.follow_epoch_rates()
        if self._is_epoch_missed:
            self.rehearsal = Rehearsal(self.state, self._carried)
        self._restored_state = None
        self._is_epoch_missed = False
        self.seed_step()

    def enter_epoch(self, epoch: int | None = None) -> int:
        """Begin an epoch, by default the due one, and return it. Up to its first batch all learners draw alike."""
        self.progress.enter_epoch(self.progress.due_epoch if epoch is None else epoch)
        self.state.move_schedules(self.progress)
        seed_globals(self.data_seeds.seed("epoch", self.progress.epoch))
        return self.progress.epoch

    def bind_rates(self) -> None:
        """Give the script's variables the rates of the restored state, unless its loop has begun."""
        if not self._has_loop:
            self._rates.bind()
            self._lost.bind()

    def begin_loop(self) -> None:
        """Note a loop of the client. One after that which gave the run its length is refused: it would be skipped."""
        self.bind_rates()  # again, since the script may set its first rate after join
        self._has_loop = True
        if self.is_over and (self.plan.ends_with_script or self.progress.stopped_at is not None):
            message = (
                "the run ended with the script's first loop; write one learner.steps(n) or learner.epochs(n) for all"
            )
            self.refuse(LoopRefusal("second_loop", message))

    def _answer(self, order: wire.WireMessage) -> None:
        kind = order.head["kind"]
        done: MessageHead = {"kind": "done"}
        if kind == "read":
            self._reply({**done, "slot": order.head.get("reply_slot", 0)}, self._read(order.head["read"]))
        elif kind == "read_local":
            self._reply(done, {name: read_local(self.state, name) for name in self.state.listing.local})
        elif kind == "get_opt_state":
            self._reply(done, opt_state=self._packed_state())
        elif kind == "set_opt_state":
            self._restore_state(order.opt_state)
            self._reply(done)
        elif kind == "evaluate":
            self._reply({"kind": "evaluated", **self._scores(order.head["seed"])})
        elif kind == "report":
            if self._ranks is not None:
                warn_of_unequal_params(self._ranks, self.state)
            done["device"], done["deterministic"] = self.state.device()
            done["shape"] = asdict(self.progress.shape)
            done["cadences"] = self.state.cadences()
            done["sets_rates"] = bool(self._rates) or provenance.mentions(self._sources, provenance.SETS_GROUP_RATE)
            done["is_recurrent"] = getattr(self.state, "is_recurrent", False)
            done["loop"] = asdict(self.progress.loop)
            done["follows_run"] = self._follows_run()
            self._reply({**done, "changed": self._local.changed()})
        elif kind == "finish":
            self._local.check()
            self._lost.check()
            if "began_s" in order.head:
                watch_reloads(order.head["began_s"])
            self._reply(done)
        else:
            raise LoopRefusal("other_version", f"this copy of workbench_loop is too old for the order {kind!r}")

    def _packed_state(self) -> list[np.ndarray]:
        """Return on rank 0 the opt_state and the carried state of all ranks."""
        description, leaves = self._carried.describe()
        if self._ranks is not None and self.plan.keeps_rank_states:
            description, leaves = gather_states(self._ranks, description, leaves)
        return pack_opt_state(description, leaves)

    def _restore_state(self, arrays: Sequence[np.ndarray]) -> None:
        description, leaves = unpack_opt_state(arrays)
        self.start.has_own_state = description is None
        require_rank_count(description, self._rank_count)
        self._carried.restore(*state_of_rank(description, leaves, self._rank))

    def _follows_run(self) -> bool:
        """Return False for a loop that is known to end only by itself, such as one over a plain range."""
        if self._has_loop or self.progress.shape.steps or self.progress.shape.share:
            return True
        source = provenance.source_of_caller()
        sources = {**self._sources, "caller": source}
        if not source or provenance.mentions(sources, provenance.READS_OVER):
            return True
        if stops := provenance.mentions(sources, provenance.CALLS_STOP):
            warn(
                "over_not_read",
                "the loop never reads learner.over, so it fails at the end if the run's length or another learner "
                "ends the run; write `while not learner.over`, or loop over learner.steps(n)",
            )
        return stops

    def _scores(self, seed: int) -> MessageHead:
        if self._evaluate is None:
            raise LoopRefusal("no_evaluate", "the run needs a validation loss; call join with evaluate=")
        result = self.state.evaluate(self._evaluate, self._seed(seed))
        scores = dict(result) if isinstance(result, Mapping) else {"loss": result}
        scores.setdefault("loss", None)
        names = sorted(scores)
        values = [as_number(scores[name], f"the {name} that evaluate returns") for name in names]
        if self._ranks is not None:
            values = [total / self._rank_count for total in self._ranks.sum(values)]
        means = dict(zip(names, values))
        head: MessageHead = {"loss": means.pop("loss")}
        _add_metrics(head, means)
        return head

    def _seed(self, seed: int) -> int:
        """Seed the global generators, since most scripts fix one seed and all copies would read the same data."""
        if self._rank:
            seed = sub_seed(seed, "rank", self._rank) % (1 << 32)
        seed_globals(seed)
        return seed

    def _read(self, names: Sequence[str]) -> dict[str, np.ndarray]:
        return {name: self.state.read(*split_rows(name)).astype(np.float32, copy=False) for name in names}

    def _write(self, params: Mapping[str, np.ndarray]) -> None:
        for name, values in params.items():
            tensor, rows = split_rows(name)
            shape = self.state.listing.shapes.get(tensor)
            if shape is not None and rows is not ALL_ROWS:
                shape = [len(range(shape[0])[rows]), *shape[1:]]
            if shape != list(values.shape):
                message = f"the run has {name} of shape {list(values.shape)}, and the script {shape or 'has none'}"
                raise LoopRefusal("other_tensors", message)
            self.state.write(tensor, rows, values)

    def _receive(self) -> wire.WireMessage:
        if self._channel is None:
            order = self._ranks.receive()
        else:
            try:
                order = self._channel.receive()
            except EOFError:
                order = wire.WireMessage({"kind": "exit"}, {}, [])
            if self._ranks is not None:
                self._ranks.send(order)
        if order.head["kind"] == "exit":
            finish_outputs()
            if self._ranks is not None:
                with suppress(RuntimeError):  # a rank has left already
                    self._ranks.sum([0.0])  # all are killed once rank 0 has ended
            os._exit(0)  # a copy that is no longer needed must not go on to save its model
        return order

    def _reply(
        self,
        head: MessageHead,
        params: Mapping[str, np.ndarray] | None = None,
        opt_state: Sequence[np.ndarray] = (),
    ) -> None:
        if self._channel is not None:
            with suppress(ConnectionError):  # the next `_receive` ends all ranks
                self._sender.wait()
                self._channel.send(head, params, opt_state)


def as_number(value: Any, what: str) -> float:
    """Return a number, or a tensor with one element, as a float."""
    try:
        if isinstance(value, (str, bytes)):
            raise TypeError
        return float(value.item() if hasattr(value, "item") else value)
    except (TypeError, ValueError, RuntimeError) as error:
        given = f"shape {tuple(value.shape)}" if hasattr(value, "shape") else f"type {type(value).__name__}"
        raise LoopRefusal("bad_argument", f"{what} must be one number, and has {given}") from error


def _add_metrics(head: MessageHead, metrics: dict[str, float]) -> None:
    """Put metrics into a reply. NaN and infinity go apart, since ``measures`` enter a record as they are."""
    head["measures"] = {name: value for name, value in metrics.items() if math.isfinite(value)}
    if nonfinite := {name: value for name, value in metrics.items() if not math.isfinite(value)}:
        head["nonfinite"] = nonfinite
