"""The callback that `join_trainer` adds to a ``Trainer`` of Hugging Face.

It joins when the training begins, and reports each step. A callback alone gets neither loss nor tokens, and cannot
choose the batches, so four methods of the Trainer are wrapped too.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from transformers import EarlyStoppingCallback, TrainerCallback

from workbench_loop.batches import STEPS, LearnerLoader
from workbench_loop.carried_state import warn_unless_carried
from workbench_loop.learner import Learner, folder, join
from workbench_loop.plan import LoopStart, ceil_div, load_plan
from workbench_loop.session import get_session
from workbench_loop.start_check import empty_loop_refusal
from workbench_loop.state import LoopRefusal

REFUSED_ARGUMENTS = {
    "deepspeed": "its master copies would undo each merge",
    "auto_find_batch_size": "it starts the training again",
    "load_best_model_at_end": "it would replace the run's final weights",
    "push_to_hub": "every copy of the script would push; call trainer.push_to_hub() after train()",
}
TOKEN_MASKS = ("attention_mask", "prompt_mask", "completion_mask")
"""Endings of the names under which trainers for preferences and rewards mark their tokens."""


def attach_callback(trainer: Any, carry: list[Any], statistics: Sequence[str]) -> None:
    """Add a `LearnerCallback` to a Trainer.

    Parameters
    ----------
    trainer, carry, statistics
        The arguments of `join_trainer`.
    """
    _require_supported_trainer(trainer)
    callback = LearnerCallback(trainer, carry, statistics)
    trainer.compute_loss = callback.compute_loss
    trainer.training_step = callback.training_step
    trainer.get_train_dataloader = callback.get_train_dataloader
    trainer.set_initial_training_values = callback.set_initial_training_values
    trainer._load_rng_state = lambda checkpoint: None  # it would replace the seed of a copy's first step
    trainer.add_callback(callback)


def _require_supported_trainer(trainer: Any) -> None:
    if not hasattr(trainer, "set_initial_training_values"):
        raise LoopRefusal("other_version", "this version of transformers is too old for join_trainer")
    if any(isinstance(callback, LearnerCallback) for callback in trainer.callback_handler.callbacks):
        raise LoopRefusal("joined_twice", "the script calls join_trainer twice")
    for name, reason in REFUSED_ARGUMENTS.items():
        if getattr(trainer.args, name, None):
            raise LoopRefusal("trainer_argument", f"TrainingArguments.{name} cannot be used in a run: {reason}")


class LearnerCallback(TrainerCallback):
    """Joins when the training begins, and reports each step.

    The methods whose names begin with ``on_`` are hooks of ``TrainerCallback``, and get its ``TrainingArguments``,
    ``TrainerState`` and ``TrainerControl``. The other public methods wrap the Trainer's methods of the same name, with
    their arguments and results.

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
        self._plan = load_plan()
        # What the script has set, and the callback replaces
        self._compute_loss = trainer.compute_loss
        self._training_step = trainer.training_step
        self._get_train_dataloader = trainer.get_train_dataloader
        self._set_initial_training_values = trainer.set_initial_training_values
        self._output_dir = trainer.args.output_dir
        self._ignore_data_skip = bool(trainer.args.ignore_data_skip)
        # The present step
        self._loss: Any = 0.0
        self._tokens = 0
        self._masked_tokens = 0  # from `compute_loss`; if there are any, they replace `_tokens`
        self._main_input: Any = None

    def get_train_dataloader(self) -> Any:
        """Return this learner's share of the Trainer's loader; under the first revision, `SampledBatches` of it."""
        loader = self._get_train_dataloader()
        args = self._trainer.args
        if not self._plan.observes:
            return SampledBatches(loader, self, args)
        # The online trainers of TRL repeat a batch for as long as they train on its completions.
        steps_per_generation = getattr(args, "steps_per_generation", None) or 1
        block = steps_per_generation * getattr(args, "num_iterations", 1)
        self._loader = LearnerLoader(loader, length=None, learners=self._plan.learners, block=block)
        return self._loader

    def set_initial_training_values(self, *args: Any, **kwargs: Any) -> tuple[Any, ...]:
        """Return the Trainer's values without a limit on the epochs."""
        self._trainer.args.ignore_data_skip = True  # until the training begins: our loader finds its own position
        _epochs, *others = self._set_initial_training_values(*args, **kwargs)
        return (sys.maxsize, *others)

    def training_step(self, model: Any, inputs: Any, *args: Any, **kwargs: Any) -> Any:
        """Train on a micro-batch, and add its tokens and its loss to those of the step."""
        self._main_input = None
        if isinstance(inputs, Mapping):
            self._main_input = inputs.get(getattr(self._trainer.model, "main_input_name", "input_ids"))
        self._tokens += self._count_tokens(inputs)
        loss = self._training_step(model, inputs, *args, **kwargs)
        self._loss = self._loss + loss.detach()  # the Trainer has divided it by the number of micro-batches
        return loss

    def _count_tokens(self, inputs: Any) -> int:
        """Return the tokens of a micro-batch without padding.

        If its main input is missing or is not text, return the Trainer's batch size.
        """
        main_input = self._main_input
        if main_input is None or main_input.is_floating_point():
            return self._trainer.args.train_batch_size
        mask = inputs.get("attention_mask")
        if getattr(mask, "shape", None) == main_input.shape:
            return int(mask.count_nonzero())
        return main_input.numel()

    def compute_loss(self, model: Any, inputs: Any, *args: Any, **kwargs: Any) -> Any:
        """Return the loss, and count the tokens of a trainer that makes its inputs within the step."""
        if self._main_input is None and model.training and isinstance(inputs, Mapping) and self._plan.observes:
            for name in inputs:
                if name.endswith(TOKEN_MASKS):
                    self._masked_tokens += int(inputs[name].count_nonzero())
        return self._compute_loss(model, inputs, *args, **kwargs)

    def on_train_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        """Join the run, and wait for its first step."""
        trainer = self._trainer
        args.ignore_data_skip = self._ignore_data_skip
        args.output_dir = str(folder())
        if self._plan.observes:
            with get_session().exit_on_refusal():
                self._declare_loop(args, state)
        self.learner = join(
            trainer.model,
            trainer.optimizer,
            evaluate=None if trainer.eval_dataset is None else self._evaluate,
            scheduler=trainer.lr_scheduler,
            scaler=trainer.accelerator.scaler,
            carry=self._wrap_carried(state),
            statistics=self._statistics,
        )
        self._follow_global_step(state)
        control.should_training_stop = self.learner.over

    def _declare_loop(self, args: Any, state: Any) -> None:
        """Declare the Trainer's length. It begins at the step of the checkpoint from which it has resumed, if any."""
        progress = get_session().progress
        progress.declare_shape(
            batches=self._loader.length or 0,
            share=len(self._loader) if self._loader.length else 0,
            accumulation=args.gradient_accumulation_steps,
        )
        epoch_steps = progress.epoch_steps
        steps_done = state.global_step
        is_first_copy = self._plan.loop is None
        if steps_done and is_first_copy:
            # The length is given in epochs, and the checkpoint's epoch does not fit its step in this run.
            if args.max_steps <= 0 and abs(state.epoch * epoch_steps - steps_done) >= 1:
                saved_epoch_steps = round(steps_done / state.epoch)
                raise LoopRefusal(
                    "trainer_argument",
                    f"an epoch had {saved_epoch_steps} steps in the checkpoint and has {epoch_steps} in this run, "
                    f"so the schedule would jump; set max_steps={math.ceil(args.num_train_epochs * saved_epoch_steps)}",
                )
            if steps_done >= state.max_steps:
                raise empty_loop_refusal(f"the Trainer, at step {steps_done},")

        if not self._ignore_data_skip:
            steps_read = steps_done
        elif epoch_steps:  # the checkpoint's epoch begins anew
            steps_read = steps_done - steps_done % epoch_steps
        else:
            steps_read = 0
        progress.declare_loop(LoopStart(first=steps_done, steps_read=steps_read), STEPS, state.max_steps - steps_done)

    def _wrap_carried(self, state: Any) -> list[Any]:
        """Return the objects of ``carry=`` as `join` takes them, and warn of early stopping that is not among them."""
        for callback in self._trainer.callback_handler.callbacks:
            if isinstance(callback, EarlyStoppingCallback):
                warn_unless_carried(callback, self._carry)
        return [PatienceState(each, state) if isinstance(each, EarlyStoppingCallback) else each for each in self._carry]

    def on_step_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        """Report the step, wait for the next, and tell the Trainer whether its epoch or its training has ended."""
        self.learner.step(self._loss, self._masked_tokens or self._tokens, batch=self._main_input)
        if state.global_step < state.max_steps:  # else it is the Trainer's own limit, which the run may exceed
            self._stop_if_asked(state, control)
        self._loss = 0.0
        self._tokens = 0
        self._masked_tokens = 0

        self._follow_global_step(state)
        progress = get_session().progress
        control.should_epoch_stop |= progress.due_epoch != progress.epoch
        control.should_training_stop = self.learner.over
        is_last = self.learner.over and self._plan.observes
        if state.global_step >= state.max_steps and not is_last:  # the Trainer takes each further step for its last
            control.should_save &= _is_due(state.global_step, args.save_strategy, state.save_steps)
            control.should_evaluate &= _is_due(state.global_step, args.eval_strategy, state.eval_steps)

    def on_evaluate(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        """End the run if early stopping has just ended the training."""
        self._stop_if_asked(state, control)

    def on_train_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        """End the run if the training was stopped, and give the script its ``output_dir`` back."""
        self._stop_if_asked(state, control)
        if self.learner.over:  # only this copy goes on to the script's `save_model`
            args.output_dir = self._output_dir

    def _stop_if_asked(self, state: Any, control: Any) -> None:
        """End the run if another callback has stopped the training."""
        has_joined = hasattr(self, "learner")  # the copy that validates stays in `join`
        if control.should_training_stop and has_joined and not self.learner.over and self._plan.observes:
            self.learner.stop()
            self._follow_global_step(state)

    def _follow_global_step(self, state: Any) -> None:
        """Set the Trainer's step and epoch from the global step, since they would begin anew after a kill.

        Once the run is over, also give the script its ``output_dir`` back. Under the first revision it does nothing.
        """
        if not self._plan.observes:
            return
        progress = get_session().progress
        step = progress.global_step
        if self.learner.over:
            step = progress.final_step
            self._trainer.args.output_dir = self._output_dir  # the Trainer's last checkpoint holds the final weights
        trainer_step = progress.loop.to_script_number(step)
        # The logged loss is divided by the steps since the last log, of which the skipped ones have added nothing.
        self._trainer._globalstep_last_logged += trainer_step - state.global_step
        state.global_step = trainer_step
        if progress.epoch_steps:
            state.epoch = (progress.loop.steps_read + step) / progress.epoch_steps

    def _evaluate(self, model: Any) -> dict[str, float]:
        """Validate, and return the ``loss``, with the ``accuracy`` if ``compute_metrics`` gives one.

        With several validation sets, the loss is the mean of theirs.
        """
        metrics = self._trainer.evaluate()
        losses = [value for name, value in metrics.items() if name.endswith("_loss")]
        if not losses:
            raise LoopRefusal("no_evaluate", "trainer.evaluate() gives no loss; eval_dataset needs labels")
        scores = {"loss": metrics.get("eval_loss", sum(losses) / len(losses))}
        if "eval_accuracy" in metrics:
            scores["accuracy"] = metrics["eval_accuracy"]
        return scores


def _is_due(step: int, strategy: Any, interval_steps: int) -> bool:
    """Return whether a Trainer's ``save_strategy`` or ``eval_strategy`` goes by steps, and is due at this one."""
    return strategy == "steps" and step % interval_steps == 0


class PatienceState:
    """The counter of an ``EarlyStoppingCallback``, and the best metric, which is in the Trainer's ``state``."""

    def __init__(self, callback: Any, state: Any) -> None:
        self._callback = callback
        self._state = state

    def state_dict(self) -> dict[str, Any]:
        best_metric = self._state.best_metric
        if best_metric is not None:
            best_metric = float(best_metric)
        return {"counter": self._callback.early_stopping_patience_counter, "best_metric": best_metric}

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        self._callback.early_stopping_patience_counter = state_dict["counter"]
        self._state.best_metric = state_dict["best_metric"]


class SampledBatches:
    """The Trainer's loader in runs that began with the client's first revision, which chose the examples itself.

    It yields the micro-batches of the learner's present step, from the dataset and the collator of the Trainer's own
    ``loader``. The ``callback`` has the learner once the training has begun.
    """

    def __init__(self, loader: Any, callback: LearnerCallback, args: Any) -> None:
        self.dataset = loader.dataset
        self._loader = loader
        self._callback = callback
        self._batch_size = args.train_batch_size
        self._accumulation = args.gradient_accumulation_steps

    def __len__(self) -> int:
        """Return the loader's length in whole steps, so that the schedule is as long as it is alone."""
        return ceil_div(len(self._loader), self._accumulation) * self._accumulation

    def __iter__(self) -> Iterator[Any]:
        learner = self._callback.learner
        while not learner.over:
            indices = learner.indices(len(self.dataset), self._batch_size * self._accumulation)
            for micro_batch in indices.reshape(self._accumulation, self._batch_size).tolist():
                yield self._loader.collate_fn([self.dataset[index] for index in micro_batch])
