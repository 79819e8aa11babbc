"""The callback that `join_trainer` adds to a ``Trainer`` of Lightning.

It joins when the training begins, and reports each update. It also moves Lightning's counters of batches, steps
and epochs with the global step, which jumps when a learner has missed steps.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, NoReturn

from workbench_loop.batches import STEPS, LearnerLoader
from workbench_loop.carried_state import warn_unless_carried
from workbench_loop.learner import Learner, folder, join
from workbench_loop.plan import LoopStart, load_plan
from workbench_loop.script_warnings import warn
from workbench_loop.session import get_session
from workbench_loop.start_check import empty_loop_refusal
from workbench_loop.state import LoopRefusal
from workbench_loop.torch_state import TorchState
from workbench_loop.torch_tensors import is_instance_named

REFUSED_CALLBACKS = {
    "GradientAccumulationScheduler": "epochs would differ in their steps; set accumulate_grad_batches",
    "StochasticWeightAveraging": "it would replace the run's final weights; remove it",
    "WeightAveraging": "it would replace the run's final weights; remove it",
    "Timer": "its clock begins anew in a joiner and in a replay; replace max_time by --until seconds=N",
}


def attach_callback(trainer: Any, carry: list[Any], statistics: Sequence[str]) -> None:
    """Add a callback with the `LightningHooks` to a Trainer.

    Parameters
    ----------
    trainer, carry, statistics
        The arguments of `join_trainer`.
    """
    if any(isinstance(callback, LightningHooks) for callback in trainer.callbacks):
        raise LoopRefusal("joined_twice", "the script calls join_trainer twice")
    # Lightning has two names, `lightning.pytorch` and `pytorch_lightning`, whose classes do not mix.
    package_name, _, _ = type(trainer.fit_loop).__module__.partition(".loops.")
    callback_class = type("LearnerCallback", (LightningHooks, sys.modules[package_name].Callback), {})
    callback = callback_class(trainer, carry, statistics)
    trainer.strategy.process_dataloader = callback.process_dataloader
    trainer.callbacks.insert(0, callback)


class LightningBatches:
    """A learner's ``share`` of the batches, which sets Lightning's ``batch_idx`` to their position in the epoch."""

    def __init__(self, share: LearnerLoader, trainer: Any) -> None:
        self._share = share
        self._trainer = trainer

    def __getattr__(self, name: str) -> Any:
        return getattr(vars(self).get("_share"), name)  # an object that is being copied has no attributes yet

    def __len__(self) -> int:
        """Return the batches of an epoch. A stream is one epoch, or else Lightning would read before ``join``."""
        if self._share.length is not None:
            return len(self._share)
        return self._trainer.max_steps * self._trainer.accumulate_grad_batches

    def __iter__(self) -> Iterator[Any]:
        progress = get_session().progress
        fit_loop = self._trainer.fit_loop
        for batch in self._share:
            step_in_epoch = progress.data_step % progress.epoch_steps
            position = step_in_epoch * progress.shape.accumulation + progress.batches_taken - 1
            fit_loop.epoch_loop.batch_progress.current.ready = position
            fit_loop._data_fetcher.fetched = position
            yield batch


class LightningHooks:
    """Joins when the training begins, and reports each update.

    The methods whose names begin with ``on_`` are hooks of Lightning's ``Callback``, and get its arguments.

    Parameters
    ----------
    trainer, carry, statistics
        The arguments of `join_trainer`.
    """

    learner: Learner

    def __init__(self, trainer: Any, carry: list[Any], statistics: Sequence[str]) -> None:
        self._trainer = trainer
        self._carry = carry
        self._statistics = statistics
        self._process_dataloader = trainer.strategy.process_dataloader
        self._checkpoint_folders: list[tuple[Any, Any]] = []  # each callback, with the folder that the script gave it
        self._loader_length = 0  # stays 0 for a stream
        # The present step
        self._loss: Any = 0.0
        self._examples = 0

    def process_dataloader(self, loader: Any) -> Any:
        """Return this learner's share of the training loader, and any other loader whole; wraps the strategy's."""
        trainer = self._trainer
        loader = self._process_dataloader(loader)
        if not trainer.training:
            return loader
        share = LearnerLoader(loader, length=None, learners=load_plan().learners)
        if share.length is None and (trainer.max_steps < 1 or trainer.max_epochs not in (None, -1)):
            _refuse_trainer("a train_dataloader without a length has no epochs; give the Trainer only max_steps")
        self._loader_length = share.length or 0
        return LightningBatches(share, trainer)

    def on_train_start(self, trainer: Any, module: Any) -> None:
        """Join the run, and wait for its first step."""
        _require_supported_trainer(trainer, module)
        for callback in trainer.checkpoint_callbacks:
            self._checkpoint_folders.append((callback, callback.dirpath))
            callback.dirpath = str(folder() / "checkpoints")
        for callback in trainer.early_stopping_callbacks:  # no hook lies between its decision and the last checkpoint
            warn_unless_carried(callback, self._carry)
            callback._run_early_stopping_check = partial(self._check_early_stopping, callback._run_early_stopping_check)

        session = get_session()
        session.progress.declare_shape(
            batches=self._loader_length,
            share=trainer.num_training_batches,
            accumulation=trainer.accumulate_grad_batches,
        )
        _declare_loop(trainer, module, has_epochs=self._loader_length > 0)
        self.learner = join(
            module,
            trainer.optimizers,
            evaluate=self._evaluate if trainer.enable_validation else None,
            scheduler=[config.scheduler for config in trainer.lr_scheduler_configs],
            scaler=getattr(trainer.precision_plugin, "scaler", None),
            carry=self._carry,
            statistics=self._statistics,
        )

        assert isinstance(session.state, TorchState)
        for config, schedule in zip(trainer.lr_scheduler_configs, session.state.schedules):
            if module.automatic_optimization and config.interval == "epoch":
                schedule.follow_epochs(config.frequency)
        session.state.move_schedules(session.progress)
        self._follow_global_step()
        self._follow_epoch()

    def on_train_epoch_start(self, trainer: Any, module: Any) -> None:
        """Move Lightning to the epoch of the global step."""
        epochs = trainer.fit_loop.epoch_progress.current
        epochs.completed = epochs.processed = get_session().progress.due_epoch
        iter(trainer.fit_loop._data_fetcher)  # Lightning would not, if the first epoch goes on during the last merge

    def on_train_batch_end(self, trainer: Any, module: Any, outputs: Any, batch: Any, batch_idx: int) -> None:
        """Add up the loss and the examples of a micro-batch. After an update, report it and wait for the next step."""
        loss = outputs.get("loss") if isinstance(outputs, Mapping) else outputs
        if loss is None:
            _refuse_trainer("training_step returned no loss; return it, also with manual optimisation")
        self._loss = self._loss + loss.detach()  # Lightning has divided it by the number of micro-batches
        self._examples += _count_examples(batch)
        if trainer.fit_loop._should_accumulate():
            return

        self.learner.step(self._loss, self._examples)
        self._loss = 0.0
        self._examples = 0
        self._follow_global_step()
        self._stop_if_asked()
        if get_session().progress.due_epoch != trainer.current_epoch:  # also after a jump, it ends with a validation
            batches = trainer.fit_loop.epoch_loop.batch_progress
            batches.current.ready = trainer.num_training_batches
            batches.is_last_batch = True

    def on_train_epoch_end(self, trainer: Any, module: Any) -> None:
        """Move Lightning's count of epochs with the global step."""
        if not self.learner.over:
            self._follow_epoch()

    def on_train_end(self, trainer: Any, module: Any) -> None:
        """End the run if the training was stopped."""
        self._stop_if_asked()

    def _check_early_stopping(self, check: Callable[[Any], None], trainer: Any) -> None:
        """Run the ``check`` of an early stopping callback, and end the run at once if it stops the training."""
        if hasattr(self, "learner"):  # the copy that validates stays in `join`
            check(trainer)
            self._stop_if_asked()

    def _stop_if_asked(self) -> None:
        """End the run if the module or another callback has stopped the training."""
        if self._trainer.should_stop and self._trainer.fit_loop._can_stop_early and not self.learner.over:
            self.learner.stop()
            self._follow_global_step()

    def _follow_global_step(self) -> None:
        """Set ``trainer.global_step``. It stays below ``max_steps`` until the run is over.

        Once the run is over, also make Lightning stop, and let its checkpoint callbacks save to the script's own
        folders.
        """
        trainer = self._trainer
        epoch_loop = trainer.fit_loop.epoch_loop
        progress = get_session().progress
        trainer.should_stop = trainer.should_stop or self.learner.over
        if self.learner.over:
            trainer.fit_loop.min_epochs = 0
            epoch_loop.min_steps = None
            for callback, dirpath in self._checkpoint_folders:  # only this copy saves where the script says
                callback.dirpath = dirpath
                callback._last_global_step_saved = 0  # it would not save twice at one step
            step = progress.loop.to_script_number(progress.final_step)
        else:
            step = _keep_below(progress.loop.to_script_number(progress.step), trainer.max_steps)
        epoch_loop.automatic_optimization.optim_progress.optimizer.step.total.completed = step
        epoch_loop.manual_optimization.optim_step_progress.total.completed = step * len(trainer.optimizers)

    def _follow_epoch(self) -> None:
        """Set ``trainer.current_epoch``. It stays below ``max_epochs``."""
        epoch = _keep_below(get_session().progress.due_epoch, self._trainer.max_epochs)
        self._trainer.fit_loop.epoch_progress.current.processed = epoch

    def _evaluate(self, module: Any) -> float:
        """Run the validation loop; of the logged metrics with ``loss`` in their name, return that with the shortest."""
        trainer = self._trainer
        trainer.validating = True
        trainer.fit_loop.epoch_loop.val_loop.run()
        names = [name for name in trainer.callback_metrics if "loss" in name.lower()]
        if not names:
            raise LoopRefusal("no_evaluate", 'validation_step logs no loss; add self.log("val_loss", loss)')
        return float(trainer.callback_metrics[min(names, key=len)])


def _declare_loop(trainer: Any, module: Any, has_epochs: bool) -> None:
    """Declare the Trainer's length. It begins at the step and in the epoch of the checkpoint that it has loaded."""
    progress = get_session().progress
    steps_done = trainer.global_step
    if not module.automatic_optimization:  # Lightning then counts the steps of each optimiser
        steps_done //= max(len(trainer.optimizers), 1)
    if not steps_done:
        steps = trainer.estimated_stepping_batches
        progress.declare_loop(LoopStart(), STEPS, steps if math.isfinite(steps) else 0)
        return

    # The Trainer has resumed. Only the plans of later copies have the start of the loop.
    is_first_copy = progress.plan.loop is None
    steps_read = 0  # a stream begins anew, as alone
    if has_epochs:
        steps_read = _count_steps_read(trainer, progress.epoch_steps)
    steps_left = []  # under each of the Trainer's limits
    if trainer.max_steps > 0:
        steps_left.append(trainer.max_steps - steps_done)
    if trainer.max_epochs > 0:
        steps_left.append(trainer.max_epochs * progress.epoch_steps - steps_read)
        has_step_schedule = any(config.interval == "step" for config in trainer.lr_scheduler_configs)
        if is_first_copy and has_step_schedule and steps_read != steps_done:
            _refuse_trainer(
                f"an epoch has {progress.epoch_steps} steps in this run and had another number in {trainer.ckpt_path}, "
                "so the schedule would not end with the last epoch; give the Trainer max_steps in place of max_epochs"
            )
    if is_first_copy and min(steps_left, default=1) < 1:
        get_session().refuse_and_exit(empty_loop_refusal(f"the Trainer, at step {steps_done},"))
    progress.declare_loop(LoopStart(first=steps_done, steps_read=steps_read), STEPS, min(steps_left, default=0))
    _leave_resumed_epoch(trainer.fit_loop)


def _leave_resumed_epoch(fit_loop: Any) -> None:
    """Clear Lightning's marks of a restart, so that a resumed Trainer enters its epoch as a joiner does.

    Lightning would otherwise first finish the epoch of the checkpoint.
    """
    epochs = fit_loop.epoch_progress.total
    epochs.ready = epochs.started = epochs.completed = epochs.processed
    for loop in (fit_loop, fit_loop.epoch_loop, fit_loop.epoch_loop.val_loop):
        loop._restarting = False
        if hasattr(loop, "on_iteration_done"):
            loop.on_iteration_done()


def _count_steps_read(trainer: Any, epoch_steps: int) -> int:
    """Return a resumed Trainer's position in its epochs, in steps of this run."""
    epochs = trainer.fit_loop.epoch_progress
    batches = trainer.fit_loop.epoch_loop.batch_progress
    epoch = epochs.current.processed
    # Whether the epoch of the last batch is counted depends on the hook that saved the checkpoint.
    if epochs.total.processed == epochs.total.started:
        epoch -= 1
    if batches.is_last_batch:
        return (epoch + 1) * epoch_steps
    steps_in_epoch = batches.current.ready // trainer.accumulate_grad_batches
    return epoch * epoch_steps + min(steps_in_epoch, epoch_steps)


def _require_supported_trainer(trainer: Any, module: Any) -> None:
    for name, reason in REFUSED_CALLBACKS.items():
        if any(is_instance_named(callback, name) for callback in trainer.callbacks):
            _refuse_trainer(f"the callback {name} cannot be used in a run: {reason}")
    if not module.automatic_optimization and trainer.max_steps > 0 and len(trainer.optimizers) > 1:
        _refuse_trainer("max_steps counts the steps of each optimiser; give the Trainer max_epochs instead")


def _refuse_trainer(message: str) -> NoReturn:
    get_session().refuse_and_exit(LoopRefusal("trainer_argument", message))


def _keep_below(count: int, limit: int) -> int:
    """Return ``count``, but at most ``limit - 1``, so that the Trainer does not stop. A limit of -1 is none."""
    if limit > 0:
        return min(count, limit - 1)
    return count


def _count_examples(batch: Any) -> int:
    """Return the rows of a batch's first tensor, 1 if it has none; warn if they look like sequences of tokens."""
    first = batch
    while isinstance(first, (Mapping, list, tuple)) and first:
        if isinstance(first, Mapping):
            first = first.values()
        first = next(iter(first))
    ndim = getattr(first, "ndim", 0)
    if not ndim:
        return 1
    if ndim == 2 and str(first.dtype) in ("torch.int32", "torch.int64"):
        warn(
            "sequences_as_tokens",
            "with Lightning, reported tokens and until.tokens count the sequences of a batch, not their tokens",
        )
    return first.shape[0]
