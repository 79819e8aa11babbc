"""The hooks of `join_trainer`. A callback alone gets neither loss nor tokens, and cannot choose the batches."""

from __future__ import annotations

import math
import sys
from collections.abc import Mapping
from typing import Any

from transformers import EarlyStoppingCallback, TrainerCallback

from workbench_loop.batches import DealtLoader
from workbench_loop.carried import warn_unless_carried
from workbench_loop.learner import Learner, folder, join, open_session
from workbench_loop.plan import LoopStart, given_plan
from workbench_loop.start_check import nothing_left
from workbench_loop.state import LoopRefusal
from workbench_loop.trainer_sampling import SampledBatches

REFUSED_ARGUMENTS = {
    "deepspeed": "its master copies would undo each merge",
    "auto_find_batch_size": "it starts the training again",
    "load_best_model_at_end": "it would replace the run's final weights",
    "push_to_hub": "every copy of the script would push; call trainer.push_to_hub() after train()",
}
TOKEN_MASKS = ("attention_mask", "prompt_mask", "completion_mask")
"""Endings of the names under which trainers for preferences and rewards mark their tokens."""


def attach(trainer: Any, options: dict[str, Any]) -> None:
    _check(trainer)
    callback = LearnerCallback(trainer, options)
    trainer.compute_loss = callback.compute_loss
    trainer.training_step = callback.training_step
    trainer.get_train_dataloader = callback.train_dataloader
    trainer.set_initial_training_values = callback.initial_training_values
    trainer._load_rng_state = lambda checkpoint: None  # it would replace the seed of a copy's first step
    trainer.add_callback(callback)


def _check(trainer: Any) -> None:
    if not hasattr(trainer, "set_initial_training_values"):
        raise LoopRefusal("other_version", "this version of transformers is too old for join_trainer")
    if any(isinstance(callback, LearnerCallback) for callback in trainer.callback_handler.callbacks):
        raise LoopRefusal("joined_twice", "the script calls join_trainer twice")
    for name, reason in REFUSED_ARGUMENTS.items():
        if getattr(trainer.args, name, None):
            raise LoopRefusal("trainer_argument", f"TrainingArguments.{name} cannot be used in a run: {reason}")


class PatienceState:
    """The counter of an ``EarlyStoppingCallback``, and the best metric, which is in the Trainer's ``state``."""

    def __init__(self, callback: Any, state: Any) -> None:
        self._callback = callback
        self._state = state

    def state_dict(self) -> dict[str, Any]:
        best_metric = None if self._state.best_metric is None else float(self._state.best_metric)
        return {"counter": self._callback.early_stopping_patience_counter, "best_metric": best_metric}

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        self._callback.early_stopping_patience_counter = state_dict["counter"]
        self._state.best_metric = state_dict["best_metric"]


class LearnerCallback(TrainerCallback):
    """Joins when the training begins and reports each step. Four of its methods wrap those of the Trainer."""

    learner: Learner

    def __init__(self, trainer: Any, options: dict[str, Any]) -> None:
        self._trainer = trainer
        self._options = options
        self._compute_loss = trainer.compute_loss
        self._training_step = trainer.training_step
        self._train_dataloader = trainer.get_train_dataloader
        self._initial_training_values = trainer.set_initial_training_values
        self._output_dir = trainer.args.output_dir
        self._skips_data = not trainer.args.ignore_data_skip
        self._loss: Any = 0.0
        self._tokens = self._masked_tokens = 0
        self._batch: Any = None

    def train_dataloader(self) -> Any:
        loader = self._train_dataloader()
        args = self._trainer.args
        plan = given_plan()
        if not plan.observes:
            return SampledBatches(loader, lambda: self.learner, args)
        # The online trainers of TRL repeat a batch for as long as they train on its completions.
        block = (getattr(args, "steps_per_generation", None) or 1) * getattr(args, "num_iterations", 1)
        self._loader = DealtLoader(loader, None, open_session, plan.learners, block)
        return self._loader

    def initial_training_values(self, *args: Any, **kwargs: Any) -> tuple[Any, ...]:
        """Return the Trainer's values without a limit on the epochs."""
        self._trainer.args.ignore_data_skip = True  # until the training begins: the dealt loader finds its own place
        _, *others = self._initial_training_values(*args, **kwargs)
        return (sys.maxsize, *others)

    def training_step(self, model: Any, inputs: Any, *args: Any, **kwargs: Any) -> Any:
        self._batch = _main_input(inputs, getattr(self._trainer.model, "main_input_name", "input_ids"))
        self._tokens += _tokens_of(inputs, self._batch, self._trainer.args.train_batch_size)
        loss = self._training_step(model, inputs, *args, **kwargs)
        self._loss = self._loss + loss.detach()  # the Trainer has divided it by the number of micro-batches
        return loss

    def compute_loss(self, model: Any, inputs: Any, *args: Any, **kwargs: Any) -> Any:
        """Count the tokens of a trainer that makes its inputs within the step."""
        if self._batch is None and model.training and isinstance(inputs, Mapping) and given_plan().observes:
            self._masked_tokens += sum(
                int(inputs[name].count_nonzero()) for name in inputs if name.endswith(TOKEN_MASKS)
            )
        return self._compute_loss(model, inputs, *args, **kwargs)

    def on_train_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        trainer = self._trainer
        args.ignore_data_skip = not self._skips_data
        args.output_dir = str(folder())
        if given_plan().observes:
            open_session().progress.declare(
                batches=self._loader.length or 0,
                share=len(self._loader) if self._loader.length else 0,
                accumulation=args.gradient_accumulation_steps,
            )
            with open_session().refusing():
                self._declare_loop(args, state)
        self.learner = join(
            trainer.model,
            trainer.optimizer,
            None if trainer.eval_dataset is None else self._evaluate,
            scheduler=trainer.lr_scheduler,
            scaler=trainer.accelerator.scaler,
            carry=self._carried(state),
            statistics=self._options["statistics"],
        )
        self._follow_global_step(state)
        control.should_training_stop = self.learner.over

    def _declare_loop(self, args: Any, state: Any) -> None:
        """Begin at the step of the checkpoint from which the Trainer has resumed, if any."""
        progress = open_session().progress
        done = steps_read = state.global_step
        if done and progress.plan.loop is None:
            if args.max_steps <= 0 and abs(state.epoch * progress.epoch_steps - done) >= 1:
                epoch_steps = round(done / state.epoch)
                raise LoopRefusal(
                    "trainer_argument",
                    f"an epoch had {epoch_steps} steps in the checkpoint and has {progress.epoch_steps} in this run, "
                    f"so the schedule would jump; set max_steps={math.ceil(args.num_train_epochs * epoch_steps)}",
                )
            if done >= state.max_steps:
                raise nothing_left(f"the Trainer, at step {done},")
        if not self._skips_data:
            steps_read = done - done % progress.epoch_steps if progress.epoch_steps else 0
        progress.declare_loop(LoopStart(done, steps_read=steps_read), steps=state.max_steps - done)

    def _carried(self, state: Any) -> list[Any]:
        """Return the objects of ``carry=`` as `join` takes them."""
        carry = self._options["carry"]
        for callback in self._trainer.callback_handler.callbacks:
            if isinstance(callback, EarlyStoppingCallback):
                warn_unless_carried(callback, carry)
        return [PatienceState(each, state) if isinstance(each, EarlyStoppingCallback) else each for each in carry]

    def on_step_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self.learner.step(self._loss, self._masked_tokens or self._tokens, batch=self._batch)
        if state.global_step < state.max_steps:  # else it is the Trainer's own limit, which the run may exceed
            self._stop_if_asked(state, control)
        self._loss = 0.0
        self._tokens = 0
        self._masked_tokens = 0
        self._follow_global_step(state)
        progress = open_session().progress
        control.should_epoch_stop |= progress.due_epoch != progress.epoch
        control.should_training_stop = self.learner.over
        is_last = self.learner.over and given_plan().observes
        if state.global_step >= state.max_steps and not is_last:  # the Trainer takes each further step for its last
            control.should_save &= _is_due(state.global_step, args.save_strategy, state.save_steps)
            control.should_evaluate &= _is_due(state.global_step, args.eval_strategy, state.eval_steps)

    def on_evaluate(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self._stop_if_asked(state, control)

    def _stop_if_asked(self, state: Any, control: Any) -> None:
        """End the run if another callback has stopped the training."""
        has_joined = hasattr(self, "learner")  # the copy that validates stays in `join`
        if control.should_training_stop and has_joined and not self.learner.over and given_plan().observes:
            self.learner.stop()
            self._follow_global_step(state)

    def _follow_global_step(self, state: Any) -> None:
        """Set the Trainer's counters, which would begin anew after a kill."""
        if not given_plan().observes:
            return
        progress = open_session().progress
        if self.learner.over:  # the Trainer's last checkpoint holds the final weights
            self._trainer.args.output_dir = self._output_dir
        step = progress.final_step if self.learner.over else progress.global_step
        # The logged loss is divided by the steps since the last log, of which the skipped ones have added nothing.
        self._trainer._globalstep_last_logged += progress.loop.number(step) - state.global_step
        state.global_step = progress.loop.number(step)
        if progress.epoch_steps:
            state.epoch = (progress.loop.steps_read + step) / progress.epoch_steps

    def on_train_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self._stop_if_asked(state, control)
        if self.learner.over:  # only this copy goes on to the script's `save_model`
            args.output_dir = self._output_dir

    def _evaluate(self, model: Any) -> dict[str, float]:
        """Return the mean loss over the validation sets, and the accuracy if ``compute_metrics`` gives one."""
        metrics = self._trainer.evaluate()
        losses = [value for name, value in metrics.items() if name.endswith("_loss")]
        if not losses:
            raise LoopRefusal("no_evaluate", "trainer.evaluate() gives no loss; eval_dataset needs labels")
        scores = {"loss": metrics.get("eval_loss", sum(losses) / len(losses))}
        if "eval_accuracy" in metrics:
            scores["accuracy"] = metrics["eval_accuracy"]
        return scores


def _main_input(inputs: Any, name: str) -> Any:
    return inputs.get(name) if isinstance(inputs, Mapping) else None


def _tokens_of(inputs: Any, main_input: Any, examples: int) -> int:
    """Return the tokens of a micro-batch without padding; its examples if the input is not text."""
    if main_input is None or main_input.is_floating_point():
        return examples
    mask = inputs.get("attention_mask")
    return int(mask.count_nonzero()) if getattr(mask, "shape", None) == main_input.shape else main_input.numel()


def _is_due(step: int, strategy: Any, every: int) -> bool:
    return strategy == "steps" and step % every == 0
