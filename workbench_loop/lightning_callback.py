"""The hooks of `join_trainer` for Lightning. They move its counters of steps and epochs with the global step."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, NoReturn

from workbench_loop.batches import DealtLoader
from workbench_loop.carried import warn_unless_carried
from workbench_loop.learner import Learner, folder, join, open_session
from workbench_loop.notices import warn
from workbench_loop.plan import LoopStart, given_plan
from workbench_loop.start_check import nothing_left
from workbench_loop.state import LoopRefusal
from workbench_loop.torch_state import TorchState
from workbench_loop.torch_tensors import is_instance_of

REFUSED_CALLBACKS = {
    "GradientAccumulationScheduler": "epochs would differ in their steps; set accumulate_grad_batches",
    "StochasticWeightAveraging": "it would replace the run's final weights; remove it",
    "WeightAveraging": "it would replace the run's final weights; remove it",
    "Timer": "its clock begins anew in a joiner and in a replay; replace max_time by --until seconds=N",
}


def attach(trainer: Any, options: dict[str, Any]) -> None:
    if any(isinstance(callback, LightningHooks) for callback in trainer.callbacks):
        raise LoopRefusal("joined_twice", "the script calls join_trainer twice")
    # Lightning has two names, `lightning.pytorch` and `pytorch_lightning`, whose classes do not mix.
    package = sys.modules[type(trainer.fit_loop).__module__.partition(".loops.")[0]]
    callback = type("LearnerCallback", (LightningHooks, package.Callback), {})(trainer, options)
    trainer.strategy.process_dataloader = callback.process_dataloader
    trainer.callbacks.insert(0, callback)


class LightningBatches:
    """A learner's batches, which set Lightning's ``batch_idx`` to their place in the epoch."""

    def __init__(self, dealt: DealtLoader, trainer: Any) -> None:
        self.dealt = dealt
        self._trainer = trainer

    def __getattr__(self, name: str) -> Any:
        return getattr(vars(self).get("dealt"), name)

    def __len__(self) -> int:
        """Return the batches of an epoch. A stream is one epoch, or else Lightning would read before ``join``."""
        if self.dealt.length is not None:
            return len(self.dealt)
        return self._trainer.max_steps * self._trainer.accumulate_grad_batches

    def __iter__(self) -> Iterator[Any]:
        progress = open_session().progress
        fit_loop = self._trainer.fit_loop
        for batch in self.dealt:
            first = progress.data_step % progress.epoch_steps * progress.shape.accumulation
            position = first + progress.batches_taken - 1
            fit_loop.epoch_loop.batch_progress.current.ready = fit_loop._data_fetcher.fetched = position
            yield batch


class LightningHooks:
    """Joins when the training begins and reports each update; ``options`` are further arguments of `join`."""

    learner: Learner

    def __init__(self, trainer: Any, options: dict[str, Any]) -> None:
        self._trainer = trainer
        self._options = options
        self._process_dataloader = trainer.strategy.process_dataloader
        self._checkpoint_folders: list[tuple[Any, Any]] = []
        self._loss: Any = 0.0
        self._examples = 0
        self._loader_length = 0

    def process_dataloader(self, loader: Any) -> Any:
        loader = self._process_dataloader(loader)
        if not self._trainer.training:
            return loader
        dealt = DealtLoader(loader, None, open_session, given_plan().learners)
        if dealt.length is None and (self._trainer.max_steps < 1 or self._trainer.max_epochs not in (None, -1)):
            _refuse("a train_dataloader without a length has no epochs; give the Trainer only max_steps")
        self._loader_length = dealt.length or 0
        return LightningBatches(dealt, self._trainer)

    def on_train_start(self, trainer: Any, module: Any) -> None:
        _check(trainer, module)
        for callback in trainer.checkpoint_callbacks:
            self._checkpoint_folders.append((callback, callback.dirpath))
            callback.dirpath = str(folder() / "checkpoints")
        for callback in trainer.early_stopping_callbacks:  # no hook lies between its decision and the last checkpoint
            warn_unless_carried(callback, self._options["carry"])
            callback._run_early_stopping_check = partial(self._check_early_stopping, callback._run_early_stopping_check)
        session = open_session()
        session.progress.declare(
            batches=self._loader_length,
            share=trainer.num_training_batches,
            accumulation=trainer.accumulate_grad_batches,
        )
        _declare_loop(trainer, module, has_epochs=self._loader_length > 0)
        self.learner = join(
            module,
            trainer.optimizers,
            self._evaluate if trainer.enable_validation else None,
            scheduler=[config.scheduler for config in trainer.lr_scheduler_configs],
            scaler=getattr(trainer.precision_plugin, "scaler", None),
            **self._options,
        )
        assert isinstance(session.state, TorchState)
        for config, schedule in zip(trainer.lr_scheduler_configs, session.state.schedules):
            if module.automatic_optimization and config.interval == "epoch":
                schedule.follow_epochs(config.frequency)
        session.state.move_schedules(session.progress)
        self._set_step()
        self._set_epoch()

    def on_train_epoch_start(self, trainer: Any, module: Any) -> None:
        epochs = trainer.fit_loop.epoch_progress.current
        epochs.completed = epochs.processed = open_session().progress.due_epoch
        iter(trainer.fit_loop._data_fetcher)  # Lightning would not, if the first epoch goes on during the last merge

    def on_train_batch_end(self, trainer: Any, module: Any, outputs: Any, batch: Any, batch_idx: int) -> None:
        loss = outputs.get("loss") if isinstance(outputs, Mapping) else outputs
        if loss is None:
            _refuse("training_step returned no loss; return it, also with manual optimisation")
        self._loss = self._loss + loss.detach()  # Lightning has divided it by the number of micro-batches
        self._examples += _examples_in(batch)
        if trainer.fit_loop._should_accumulate():
            return
        self.learner.step(self._loss, self._examples)
        self._loss = 0.0
        self._examples = 0
        self._set_step()
        self._stop_if_asked()
        if open_session().progress.due_epoch != trainer.current_epoch:  # also after a jump, it ends with a validation
            batches = trainer.fit_loop.epoch_loop.batch_progress
            batches.current.ready = trainer.num_training_batches
            batches.is_last_batch = True

    def on_train_epoch_end(self, trainer: Any, module: Any) -> None:
        if not self.learner.over:
            self._set_epoch()

    def on_train_end(self, trainer: Any, module: Any) -> None:
        self._stop_if_asked()

    def _check_early_stopping(self, check: Callable[[Any], None], trainer: Any) -> None:
        if hasattr(self, "learner"):  # the copy that validates stays in `join`
            check(trainer)
            self._stop_if_asked()

    def _stop_if_asked(self) -> None:
        """End the run if the module or another callback has stopped the training."""
        if self._trainer.should_stop and self._trainer.fit_loop._can_stop_early and not self.learner.over:
            self.learner.stop()
            self._set_step()

    def _set_step(self) -> None:
        """Set ``trainer.global_step``. It stays below ``max_steps`` until the run is over."""
        trainer = self._trainer
        loop = self._trainer.fit_loop.epoch_loop
        progress = open_session().progress
        trainer.should_stop = trainer.should_stop or self.learner.over
        if self.learner.over:  # only this copy saves where the script says
            trainer.fit_loop.min_epochs = 0
            loop.min_steps = None
            for callback, dirpath in self._checkpoint_folders:
                callback.dirpath = dirpath
                callback._last_global_step_saved = 0
            step = progress.loop.number(progress.final_step)
        else:
            step = _below(progress.loop.number(progress.step), trainer.max_steps)
        loop.automatic_optimization.optim_progress.optimizer.step.total.completed = step
        loop.manual_optimization.optim_step_progress.total.completed = step * len(trainer.optimizers)

    def _set_epoch(self) -> None:
        epoch = _below(open_session().progress.due_epoch, self._trainer.max_epochs)
        self._trainer.fit_loop.epoch_progress.current.processed = epoch

    def _evaluate(self, module: Any) -> float:
        trainer = self._trainer
        trainer.validating = True
        trainer.fit_loop.epoch_loop.val_loop.run()
        names = sorted((name for name in trainer.callback_metrics if "loss" in name.lower()), key=len)
        if not names:
            raise LoopRefusal("no_evaluate", 'validation_step logs no loss; add self.log("val_loss", loss)')
        return float(trainer.callback_metrics[names[0]])


def _declare_loop(trainer: Any, module: Any, has_epochs: bool) -> None:
    """Begin at the step and in the epoch of the checkpoint from which the Trainer has resumed, if any."""
    progress = open_session().progress
    done = trainer.global_step // (1 if module.automatic_optimization else max(len(trainer.optimizers), 1))
    if not done:
        steps = trainer.estimated_stepping_batches
        progress.declare_loop(LoopStart(), steps=steps if math.isfinite(steps) else 0)
        return
    steps_read = _steps_read(trainer, progress.epoch_steps) if has_epochs else 0  # a stream begins anew, as alone
    steps_left = [trainer.max_steps - done] if trainer.max_steps > 0 else []
    if trainer.max_epochs > 0:
        steps_left.append(trainer.max_epochs * progress.epoch_steps - steps_read)
        has_step_schedule = any(config.interval == "step" for config in trainer.lr_scheduler_configs)
        if has_step_schedule and steps_read != done and progress.plan.loop is None:
            _refuse(
                f"an epoch has {progress.epoch_steps} steps in this run and had another number in {trainer.ckpt_path}, "
                "so the schedule would not end with the last epoch; give the Trainer max_steps in place of max_epochs"
            )
    if min(steps_left, default=1) < 1 and progress.plan.loop is None:
        open_session().refuse(nothing_left(f"the Trainer, at step {done},"))
    progress.declare_loop(LoopStart(done, steps_read=steps_read), steps=min(steps_left, default=0))
    # Each copy enters its epoch as a joiner does. Lightning would first finish that of the checkpoint.
    epochs = trainer.fit_loop.epoch_progress.total
    epochs.ready = epochs.started = epochs.completed = epochs.processed
    epoch_loop = trainer.fit_loop.epoch_loop
    for loop in (trainer.fit_loop, epoch_loop, epoch_loop.val_loop):
        loop._restarting = False
        if hasattr(loop, "on_iteration_done"):
            loop.on_iteration_done()


def _steps_read(trainer: Any, epoch_steps: int) -> int:
    """Return a resumed Trainer's place in its epochs, in steps of this run."""
    epochs = trainer.fit_loop.epoch_progress
    batches = trainer.fit_loop.epoch_loop.batch_progress
    # Whether the epoch of the last batch is counted depends on the hook that saved the checkpoint.
    epoch = epochs.current.processed - (epochs.total.processed == epochs.total.started)
    steps = epoch_steps if batches.is_last_batch else batches.current.ready // trainer.accumulate_grad_batches
    return epoch * epoch_steps + min(steps, epoch_steps)


def _check(trainer: Any, module: Any) -> None:
    for name, reason in REFUSED_CALLBACKS.items():
        if any(is_instance_of(callback, name) for callback in trainer.callbacks):
            _refuse(f"the callback {name} cannot be used in a run: {reason}")
    if not module.automatic_optimization and trainer.max_steps > 0 and len(trainer.optimizers) > 1:
        _refuse("max_steps counts the steps of each optimiser; give the Trainer max_epochs instead")


def _refuse(message: str) -> NoReturn:
    open_session().refuse(LoopRefusal("trainer_argument", message))


def _below(count: int, limit: int) -> int:
    """Return a count that has not reached a limit of the Trainer, where -1 is none."""
    return min(count, limit - 1) if limit > 0 else count


def _examples_in(batch: Any) -> int:
    """Return the rows of a batch's first tensor, 1 if it has none; warn if they look like sequences of tokens."""
    while isinstance(batch, (Mapping, list, tuple)) and batch:
        batch = next(iter(batch.values() if isinstance(batch, Mapping) else batch))
    if getattr(batch, "ndim", 0) == 2 and str(batch.dtype) in ("torch.int32", "torch.int64"):
        warn(
            "sequences_as_tokens",
            "with Lightning, reported tokens and until.tokens count the sequences of a batch, not their tokens",
        )
    return batch.shape[0] if getattr(batch, "ndim", 0) else 1
