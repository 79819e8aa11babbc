"""The calls of a script: `join`, and the `Learner` that it returns.

Each call has two cases. Without a session the script runs alone, and the call only counts. In a run, it passes the work
on to `workbench_loop.session.RunSession`.
"""

from __future__ import annotations

import itertools
import math
import operator
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from workbench_loop import wire
from workbench_loop.batches import EPOCHS, STEPS, ScriptBatches
from workbench_loop.bytecode import is_result_ignored, watch_for_break
from workbench_loop.numpy_state import NumpyState, is_numpy_state
from workbench_loop.plan import CopyPlan, LoopStart
from workbench_loop.sampling import batch_indices
from workbench_loop.session import (
    RunSession,
    get_learner_index,
    get_rank_and_world_size,
    get_session,
    is_in_run,
    require_number,
)
from workbench_loop.start_check import empty_loop_refusal
from workbench_loop.state import LoopRefusal, ScriptState, as_list


class Learner:
    """A script's place in a run, as `join` returns it.

    Attributes
    ----------
    index
        Number of this learner, from 0.
    n
        Number of this learner's next step, from 1. It survives a kill, so it is the position in the data.
    global_step
        Step of the whole run, for schedules: from 0, or as the range of `steps` counts. It jumps at a rejoin.
    seed
        Seed of the next step, below 2**32; it differs by learner, rank and ``n``.
    rate_scale
        Factor of ``inner.learning_rate`` on the script's learning rate. With ``scheduler=`` it is applied for you.
    over
        Whether the run has ended, and the model holds its final weights.
    folder
        A folder for this copy's files; also ``wl.folder()``, and ``{folder}`` in the script's command.
    """

    def __init__(self, state: tuple[Any, Any], session: RunSession | None) -> None:
        self.index = 0
        self.n = 1
        self.global_step = 0
        self.seed = 0
        self.rate_scale = 1.0
        self.over = False
        self.folder = folder()
        self._state_alone = state  # what `state` returns without a run
        self._session = session
        self._learners = 1
        self._run_seed = 0
        self._steps_made = 0
        self._script_has_state = False  # whether a JAX loop has taken the pytrees that the run may have changed
        self._loop_kind: str | None = None  # `STEPS` or `EPOCHS`, once the script has begun such a loop
        self._loop_start = LoopStart()
        self._batches: ScriptBatches | None = None
        if session is not None:
            self.index = get_learner_index()
            self._wait_for_step(session)
            session.bind_script_variables()

    @property
    def state(self) -> tuple[Any, Any]:
        """Params and opt_state, or model and optimiser, with what the run has changed."""
        self._script_has_state = True
        if self._session is None:
            return self._state_alone
        return self._session.state.get_state()

    def steps(self, alone: float | range) -> Iterator[int]:
        """Yield the global step until the run is over; without a run, ``range(alone)`` or that range.

        The run has so many steps too, unless its length is set. A script that resumes passes ``range(done, total)``.

        Parameters
        ----------
        alone
            Number or range of the steps that the script makes when it runs alone. ``math.inf`` sets no end.

        Yields
        ------
        int
            `global_step`. It jumps when the learner has missed steps. Call `step` once for each.
        """
        if self._session is not None and self._loop_kind == EPOCHS:
            message = (
                "learner.steps is the whole run, not an epoch; within learner.epochs use learner.batches(range(n))"
            )
            self._session.refuse_and_exit(LoopRefusal("second_loop", message))
        self._loop_kind = STEPS
        return watch_for_break(self._iterate_steps(alone), sys._getframe(1), self._stop_at_break)

    def _iterate_steps(self, alone: float | range) -> Iterator[int]:
        """Yield the steps of `steps`. In a run, refuse a pass of the loop that has not called `step`."""
        session = self._session
        if session is None:
            if isinstance(alone, range):
                self._loop_start = LoopStart(first=alone.start, stride=alone.step)
                self.global_step = alone.start
            yield from self._count_alone(_list_steps_alone(alone))
            return

        _declare_loop(session, alone, STEPS)
        self._loop_start = session.progress.loop
        self.global_step = self._loop_start.to_script_number(session.progress.step)
        while not self.over:
            steps_before = self._steps_made
            yield self.global_step
            session.carried.warn_of_changes_after_step()
            if self._steps_made == steps_before and not self.over:
                message = "the loop went on without learner.step; call it once in each pass, also for a skipped update"
                session.refuse_and_exit(LoopRefusal("step_missing", message))

    def _count_alone(self, numbers: Iterable[int]) -> Iterator[int]:
        """Yield the steps or epochs of a script without a run, until it calls `stop`."""
        for number in numbers:
            if self.over:
                return
            yield number

    def epochs(self, alone: int | range) -> Iterator[int]:
        """Yield the epoch of the global step until the run is over; without a run, ``range(alone)`` or that range.

        Each epoch must loop over `batches`. The run has so many epochs too, unless its length is set.

        A script that resumes passes ``range(done, total)``, and the epoch ``done`` is read whole.

        If a script sets its learning rate manually or uses ``carry=``, the code between the epochs of
        ``learner.epochs`` is never skipped. A learner that has missed epochs runs through each of them with a single
        step, whose result is discarded.

        Parameters
        ----------
        alone
            Number or range of the epochs that the script makes when it runs alone.

        Yields
        ------
        int
            The epoch, from 0 or as the range counts.
        """
        return watch_for_break(self._iterate_epochs(alone), sys._getframe(1), self._stop_at_break)

    def _iterate_epochs(self, alone: int | range) -> Iterator[int]:
        """Yield the epochs of `epochs`. In a run, the session's count from 0 is turned into the script's numbers."""
        epochs = _as_range(alone)
        session = self._session
        self._loop_kind = EPOCHS
        if session is None:
            yield from self._count_alone(epochs)
            return

        _declare_loop(session, alone, EPOCHS)
        with session.exit_on_refusal():
            yield from map(session.progress.loop.to_script_number, session.iterate_epochs())

    def batches(self, loader: Iterable[Any], length: int | None = None) -> Any:
        """Return a loader of this learner's share of the batches; without a run, of all.

        Within `epochs`, a loop over it ends with the epoch. Within `steps`, and with ``next``, it goes through pass
        after pass. After a kill it goes on at the right place.

        Parameters
        ----------
        loader
            Any iterable of batches, the same in all learners. It may be sharded by rank, but not by learner.
        length
            Batches of the loader in an epoch, if it has no ``len`` or only its first ones count.

        Returns
        -------
        iterable
            The batches, for a ``for`` loop or for ``next``. Its ``len`` is the learner's batches in an epoch, and its
            other attributes are the loader's.

        Notes
        -----
        Whole batches are assigned to the learners in round-robin order. If they do not divide evenly, the first ones
        are repeated so that all learners get the same number. Within ``epochs`` or as the only loop, the position
        follows the global step. Within ``steps`` and with ``next``, it follows ``n``, so no batch is left out, and a
        script that has loaded a checkpoint begins at the first batch, as it does alone.

        - A ``DataLoader`` over a map-style dataset loads only the learner's own batches. With any other iterable, each
          learner reads all batches and discards those of the others, and a joining learner first reads up to its
          position.
        - All learners shuffle the data in the same order, even if the script shuffles between the calls of ``epochs``
          and ``batches``. With ``seed=0``, a ``DataLoader`` has the same order as when the seeded script runs alone. If
          it shares the global random generator with dropout or a validation loader, this holds only for the first
          epoch. Give it its own ``generator=`` to keep the order in all epochs. Under Lightning, later epochs may still
          be shuffled differently.
        - If a step with gradient accumulation needs more batches than the epoch has left, it takes the rest from the
          start of the epoch.
        - With a recurrent PyTorch model, each learner gets one contiguous range of batches, provided that the loader
          has a length. A model counts as recurrent if, during the trial, an output of the model or of a recurrent layer
          is passed back in as a positional input. In all other cases, under a Trainer, and in JAX, a learner's batches
          are not contiguous.
        - The position of a loader with a ``state_dict`` is restored by reading the earlier epochs again.
        - Each pair of runs in an effect reads a learner's batches in a different order. A stream is shuffled within
          windows of 512 steps, even if it is a curriculum.
        - A learner that is added during the run has no share of its own. It reads the same data as the others, in a
          different order if the data is shuffled with the global random generators.
        """
        if length is not None and operator.index(length) < 1:
            raise ValueError(f"batches needs a length of at least 1, and got {length}")
        if loader is self._batches:
            return loader
        if self._batches is None or not self._batches.is_made_from(loader, length):
            if length is not None:
                length = int(length)
            self._batches = ScriptBatches(
                loader, length, self._session, get_loop_kind=lambda: self._loop_kind, on_break=self._stop_at_break
            )
        return self._batches

    def step(self, loss: Any, tokens: Any, state: Any = None, batch: Any = None, **measures: Any) -> tuple[Any, Any]:
        """Report a step, and wait until the run orders the next. Call it after the optimiser's update.

        Parameters
        ----------
        loss
            Mean loss of the step [nat]: a number, or a tensor with one element. Ranks are averaged.
        tokens
            Tokens or examples that this rank read in the step. They weigh the learner in a merge.
        state
            With JAX pytrees, the new ``(params, opt_state)``.
        batch
            The step's input, from which the run sees whether two learners read the same data; by default that of
            `batches`.
        **measures
            Further numbers for the tape, such as ``grad_norm``; those of rank 0 count.

        Returns
        -------
        tuple
            `state`, which a loop over JAX pytrees must go on with.
        """
        session = self._session
        self._steps_made += 1
        if session is None:
            self.n += 1
            self.global_step += self._loop_start.stride
            self.seed += 1
            if state is not None:
                self._state_alone = state
            return self._state_alone

        with session.exit_on_refusal():
            self._require_valid_step(session.state, state)
            session.state.accept_state(state)
            metrics = {name: require_number(value, f"the measure {name}") for name, value in measures.items()}
            if session.catch_up_backup is not None:  # this step only led through an epoch that the learner had missed
                session.undo_catch_up_step()
            else:
                session.report_step(require_number(loss, "the loss"), _require_token_count(tokens), metrics, batch)
                self._wait_for_step(session)
        caller = sys._getframe(1)
        self._script_has_state = session.state.in_place or not is_result_ignored(caller.f_code, caller.f_lasti)
        return session.state.get_state()

    def stop(self) -> tuple[Any, Any]:
        """End the run early, and return `state` with the final weights, after a last merge.

        Call it where the script leaves its loop. A ``break`` out of a ``for`` over `steps` or `epochs` does so itself.

        Call ``step`` first, since an update that was not reported may be left out of the merges. A what-if in which the
        script stops at a different step is simulated from the start.

        If a script exits with code 0 without stopping the run, its learner is removed. The run ends with an error
        instead if that would leave fewer learners than ``quorum``, and always in virtual time.

        Returns
        -------
        tuple
            `state`, which a loop over JAX pytrees must go on with.
        """
        session = self._session
        caller = sys._getframe(1)
        if session is not None and not self.over:
            with session.exit_on_refusal():
                if not session.state.in_place and is_result_ignored(caller.f_code, caller.f_lasti):
                    raise LoopRefusal(
                        "state_ignored",
                        "the loop ends without the final weights; write params, opt_state = learner.stop() "
                        "before the break",
                    )
                session.stop_run()
        self.over = True
        return self.state

    def _stop_at_break(self) -> None:
        """End the run after a ``break`` out of the training loop; not under the first revision, which lacks `stop`."""
        if self._session is not None and self._session.plan.observes:
            self.stop()

    def indices(self, size: int, batch: int) -> np.ndarray:
        """Return this rank's examples for the next step, int64 (batch,), out of ``size``.

        Together the learners read each example once in an epoch, in a new order each time, also after a kill.

        Parameters
        ----------
        size
            Number of examples in the dataset.
        batch
            Number of examples that this rank reads in a step.

        Returns
        -------
        numpy.ndarray
            Indices from 0 to ``size - 1``, int64 (batch,).
        """
        size = operator.index(size)
        batch = operator.index(batch)
        if size < 1 or batch < 1:
            raise ValueError(f"indices needs a size and a batch of at least 1, and got {size} and {batch}")
        if self._session is not None:
            self._session.inputs.is_known = True
        rank, world_size = get_rank_and_world_size()
        all_indices = batch_indices(size, batch * world_size, self.n, self.index, self._learners, self._run_seed)
        return all_indices[rank * batch : (rank + 1) * batch]

    def _require_valid_step(self, adapter: ScriptState, state: Any) -> None:
        """Refuse a step after the run's end, one from outdated weights, and a ``state`` that is no pair."""
        if self.over:
            message = "the loop went on after the run's end; loop over learner.steps or epochs, or stop at learner.over"
            raise LoopRefusal("step_after_end", message)
        if not (adapter.in_place or self._script_has_state):
            source = "learner.step(...)" if self._steps_made > 1 else "learner.state, after join"
            message = f"the loop ignores the run's weights; write params, opt_state = {source}"
            raise LoopRefusal("state_ignored", message)
        is_pair = isinstance(state, (tuple, list)) and len(state) == 2
        if state is not None and not is_pair:
            raise LoopRefusal("bad_argument", f"state must be (params, opt_state), and is a {type(state).__name__}")

    def _wait_for_step(self, session: RunSession) -> None:
        """Wait for the run's message that asks for the next step, and set the attributes from it; or set ``over``."""
        order = session.wait_for_step()
        if order is None:
            self.over = True
            return
        self.index = order["learner"]
        self.n = order["n"]
        self.global_step = self._loop_start.to_script_number(session.progress.step)
        self.seed = order["seed"]
        self.rate_scale = order["rate_scale"]
        self._learners = order["learners"]
        self._run_seed = order["run_seed"]


def join(
    model: Any,
    optimizer: Any = None,
    evaluate: Callable[[Any], Any] | None = None,
    *,
    scheduler: Any = None,
    scaler: Any = None,
    carry: Sequence[Any] = (),
    statistics: Sequence[str] = (),
) -> Learner:
    """Take part in the run that started this script; return when weights and opt_state are ready for a step.

    Parameters
    ----------
    model
        A PyTorch or Flax NNX module, a Flax ``TrainState``, a JAX pytree of params, or a dict of numpy arrays.
    optimizer
        Its optimiser or a list of them; for a pytree or a dict, the opt_state. None if the loop updates by hand.
    evaluate
        Function of the model or params that returns the validation loss [nat], or a dict with ``loss`` and further
        numbers. A module comes in evaluation mode. One more copy of the script calls it, on merged weights.
    scheduler
        PyTorch scheduler, or a list of them, which follows the global step and is scaled by `Learner.rate_scale`.
    scaler
        PyTorch ``GradScaler``, whose state then travels with the optimiser's.
    carry
        Further state that a joiner takes from a peer and a checkpoint holds: objects with a ``state_dict``, such as an
        EMA, and dicts, such as one of counters. A stateful loader returns to this learner's own place, and must be
        read through `Learner.batches`.
    statistics
        Names of buffers to average at each merge, beside those that the first steps change.

    Returns
    -------
    Learner
        The object through which the loop takes its steps. The copy that computes the validation loss never gets it.

    Notes
    -----
    Tensors are written in place, and have the names of the unwrapped model. The syncer and exports hold float32 values,
    which are rounded for a script with 16-bit params.

    - Trainable parameters are merged, and so are the floating-point leaves of a JAX pytree of params.
    - Statistics are averaged, without an outer step. They are ``running_mean`` and ``running_var``, leaves under
      ``batch_stats``, buffers and frozen parameters that change during the trial, and tensors named in ``statistics``.
    - A learner that rejoins takes integer buffers that change during the trial from a peer. An export takes them from
      the copy that ran the code after the loop, or else from a learner in the checkpoint. Validation uses their initial
      values.
    - Buffers with ``persistent=False`` stay local. So do other frozen parameters and buffers, which must be equal in
      all copies. The script's log lists them.

    A script may step its scheduler a fixed number of times per update, or once per epoch of ``learner.epochs``. When a
    learner skips steps, the client advances the scheduler to match. Any other pattern of calls, or a call of
    ``scheduler.step`` with an argument, works only with a single learner that is never restarted. If a loop over
    ``steps`` never steps its scheduler, the run steps it once per update.

    Inside ``epochs``, a scheduler that is stepped at each update advances M times as fast, as it does under Accelerate.
    This is because the script computed the schedule from the length of the whole loader.

    The tape records the learning rate of the first param group. With optax, the learning rate is recorded only if you
    use ``inject_hyperparams``, or pass ``learning_rate=`` to ``learner.step``.

    The run sees an optimiser's ``state``, and that of the optimisers in its attributes. Put tensors that it keeps
    anywhere else into ``carry``. For an object that holds only numbers, you can write ``carry=[vars(stopper)]``.

    Each rank gets its own opt_state and ``carry`` objects back. An opt_state that differs between ranks, as with ZeRO,
    fits only a learner with as many ranks; one that FSDP2 shards fits any number. Params are those of rank 0.
    """
    if not is_in_run():
        return Learner((model, optimizer), session=None)
    session = get_session()
    with session.exit_on_refusal():
        if hasattr(session, "state"):  # `introduce_script` sets it
            raise LoopRefusal("joined_twice", "the script calls join twice; give the first call all that it trains")
        if evaluate is not None and not callable(evaluate):
            raise LoopRefusal("bad_argument", f"evaluate must be a function, and is a {type(evaluate).__name__}")
        plan = replace(session.plan, statistics=[*session.plan.statistics, *statistics])
        state = _build_adapter(model, optimizer, scheduler, scaler, plan)
        for name in statistics:
            if name not in state.listing.statistics:
                raise LoopRefusal("bad_argument", f"statistics= must list buffers of the model, which has no {name!r}")
        session.introduce_script(state, evaluate, has_scheduler=bool(scheduler), carry=as_list(carry))
        # The session has the state. A reference here to the first pytrees would keep them on the device.
        return Learner(state=(None, None), session=session)


def folder() -> Path:
    """Return the folder for this copy's own files, also before `join`; without a run, the working folder.

    ``RUN/script/final`` is the folder of the copy that ran the code after the loop. In a replay or a what-if, the log
    and the folder are temporary. A standalone learner keeps both below its ``--orphans`` folder, and prints the path.
    On Ray, the output goes to ``RUN/logs/L0.log``, and the folder on the node is deleted when the learner's process
    ends.

    Returns
    -------
    pathlib.Path
        In a run, ``RUN/script/L0`` for learner 0.
    """
    return Path(os.environ.get(wire.FOLDER_VARIABLE) or ".")


def _declare_loop(session: RunSession, alone: float | range, kind: str) -> None:
    """Tell the session the start and the length of the script's loop, and refuse an empty one.

    ``alone`` is the argument of `Learner.steps` or `Learner.epochs`, and ``kind`` is `STEPS` or `EPOCHS`. Only a count
    of steps may be 0 or infinite, for an unknown length.
    """
    session.begin_loop()
    if isinstance(alone, range):
        numbers = alone
    elif alone and 0 < alone < math.inf:
        numbers = range(int(alone))
    else:
        numbers = range(0)
    session.progress.declare_loop(LoopStart(first=numbers.start, stride=numbers.step), kind, len(numbers))

    with session.exit_on_refusal():
        session.start_check.check_loop_length(alone, kind)
        needs_length = kind == EPOCHS or isinstance(alone, range)
        if needs_length and not getattr(session.progress.shape, kind):
            raise empty_loop_refusal(f"learner.{kind}({alone})")


def _list_steps_alone(alone: float | range) -> Iterable[int]:
    """Return the steps of a script without a run. As in a run, their count may be a float, or infinite."""
    if isinstance(alone, range):
        return alone
    if alone == math.inf:
        return itertools.count()
    return range(math.floor(alone))


def _as_range(alone: int | range) -> range:
    if isinstance(alone, range):
        return alone
    return range(alone)


def _build_adapter(model: Any, optimizer: Any, scheduler: Any, scaler: Any, plan: CopyPlan) -> ScriptState:
    """Return the adapter of the model's framework. A framework is imported only if the script has done so."""
    if "torch" in sys.modules and isinstance(model, sys.modules["torch"].nn.Module):
        from workbench_loop.torch_state import TorchState

        return TorchState(model, optimizer, scheduler, scaler, plan)
    if scheduler is not None or scaler is not None:
        raise LoopRefusal("bad_argument", "scheduler= and scaler= are for a PyTorch module")
    if "flax.nnx" in sys.modules and isinstance(model, sys.modules["flax.nnx"].Module):
        from workbench_loop.nnx_state import NnxState

        return NnxState(model, optimizer, plan)
    if is_numpy_state(model, optimizer):
        return NumpyState(model, optimizer)
    if "jax" in sys.modules:
        from workbench_loop.jax_state import PytreeState, SplitTrainState, is_train_state

        # Runs of the first revision treat a TrainState as any other pytree of params.
        if plan.observes and is_train_state(model):
            return SplitTrainState(model, optimizer, plan)
        return PytreeState(model, optimizer, plan)
    raise LoopRefusal(
        "model_type",
        "join needs a PyTorch or NNX module, JAX pytrees, or flat dicts of numpy arrays; "
        f"it got a {type(model).__name__} and a {type(optimizer).__name__}",
    )


def _require_token_count(tokens: Any) -> int:
    count = require_number(tokens, "tokens")
    if count < 1 or not count.is_integer():
        raise LoopRefusal("bad_argument", f"tokens must be a whole number of at least 1, and is {count}")
    return int(count)
