"""The codes of the client's refusals and warnings. ``make reference`` writes docs/reference/refusals.md from them."""

from __future__ import annotations

REFUSALS = {
    # The call of join
    "bad_argument": "An argument has the wrong type or value, or the range of steps or epochs is empty, as after a "
    "resume from the final checkpoint.",
    "joined_twice": "The script calls `join` or `join_trainer` twice.",
    "no_run": "The run's socket does not answer, for example because a second process tries to join.",
    "no_evaluate": "The run needs a validation loss, and `evaluate=` or the Trainer gives none.",
    "other_version": "The client, the run or `transformers` is too old for what the other side asks.",
    "trainer_argument": "A Trainer would decide the final weights, the checkpoints or the number of steps: Hugging "
    "Face's `deepspeed`, `load_best_model_at_end`, `push_to_hub` and `auto_find_batch_size`, or Lightning's "
    "`max_time`, weight averaging and `GradientAccumulationScheduler`. Or it reports no loss, or its length does not "
    "fit the run's epochs.",
    # The model
    "model_type": "The model is neither a PyTorch or NNX module, a JAX pytree, nor a flat dict of numpy arrays.",
    "no_params": "The model has no trainable tensor.",
    "not_initialized": "A tensor has no values yet at `join`.",
    "same_name": "Two leaves of the params have one name.",
    "not_float32": "Params are float64, or numpy params are not float32. A merge computes in float32.",
    "moments_in_params": "The params include optax states, which an outer step would corrupt.",
    "params_changed": "A tensor changes its name or shape, or is unfrozen after `join`. Fragments cannot change.",
    "other_tensors": "A copy has other tensor names or shapes than the run.",
    "buffer_changed": "A local tensor changes after the trial, and would not be merged; name it in `statistics=`. "
    "About its first 65,536 values are checked at steps 1, 2, 4, …, at every 1,024th step, and at the end.",
    # Ranks
    "no_process_group": "Under `torchrun`, the script joins before `init_process_group`.",
    "several_hosts": "The script spans several machines. The ranks of a learner must hold one model on one machine.",
    "pipeline_stages": "The ranks hold different parts of the model, as in pipeline parallelism.",
    "tensor_parallel": "A tensor is sharded for tensor parallelism.",
    "unequal_ranks": "The params differ between ranks, and merges would give all of them those of rank 0.",
    "fsdp1": "FSDP1 flattens its tensors; use FSDP2.",
    # The optimiser and its schedule
    "optimizer_type": "`join` did not get the model's optimiser. Or that makes an inner optimiser later, as ZeRO does "
    "with `overlap_with_ddp`, so that a new process could not take its state.",
    "master_copies": "The optimiser trains master copies, as in DeepSpeed and Megatron, which would undo each merge.",
    "weights_in_optimizer": "The opt_state has a copy of the weights, as in Schedule-Free and Lookahead, which would "
    "undo each merge.",
    "opt_state_type": "The opt_state holds an object that cannot be sent to a peer.",
    "carry_type": "An object in `carry=` is no dict and has no `state_dict`, or its state cannot be sent to a peer.",
    "other_optimizer": "The state of a peer or a checkpoint does not fit this copy's optimiser, `carry` or ranks.",
    "other_start": "A copy's schedule begins at another step than the first copy's. Or it has read another "
    "checkpoint, and has another length of loop, or would keep another opt_state or `carry`.",
    "scheduler_missing": "A scheduler was not passed to `join`, so a joiner would have the wrong learning rate.",
    "scheduler_type": "A scheduler follows the loss, as `ReduceLROnPlateau` does, is none of PyTorch's, or shares its "
    "optimiser with another.",
    "scheduler_cadence": "A scheduler is stepped irregularly, so its learning rate at a global step is unknown.",
    # The loop
    "counts_from_zero": "The script has resumed, but its loop counts from 0 again. Pass `range(done, total)`, or "
    "`range(0, total)` if you mean that.",
    "step_missing": "A pass of the loop does not call `learner.step`.",
    "step_after_end": "The loop goes on after the run has ended.",
    "second_loop": "The script has a second training loop, or `steps` inside `epochs`. The run has one length.",
    "state_missing": "A JAX loop does not pass `state=` to `learner.step`.",
    "donated": "A JAX loop passes arrays to `learner.step` that it has donated.",
    "state_ignored": "A JAX loop ignores the result of `learner.step` or `learner.stop`, or has a `break` without "
    "`learner.stop`. It would continue without the merged weights.",
    # Data
    "loader_length": "The length of an epoch is unknown or wrong, so the run would have the wrong length.",
    "epoch_left": "An epoch ends before its batches do, as by a `break` out of the inner loop.",
    "uneven_steps": "The steps of an epoch read varying numbers of batches.",
    "loader_exhausted": "A loader has no batch left and cannot be read again, or an iterator spans several epochs.",
    "carried_loader": "A loader in `carry=` is not read through `batches`, which alone restores its position.",
    "two_loaders": "A step reads two loaders through `batches`, which restores the position of only one.",
    "fixed_order": "An effect cannot reorder the batches, so its interval would be too narrow. They are those of a "
    "recurrent model or of GRPO, or a stream's batches cannot be copied or take over 1 GiB in 128 steps. For such a "
    "stream, give `batches` indices or file names, and load them in the loop.",
}
"""Meaning of each code of a `workbench_loop.state.LoopRefusal`."""

WARNINGS = {
    "lost_state": "Training depends on a number, an average or a patience that a restart sets back. Compute it from "
    "the step, or put it into `carry=`.",
    "lost_position": "After a restart the loop would read its data from the start. Read it through `batches`.",
    "changed_after_step": "The loop changes a learning rate or a `carry` object after `learner.step`. Move that line "
    "before the call.",
    "unjoined_optimizer": "The script trains with an optimiser that `join` did not get. Pass all optimisers, and "
    "change their `param_groups` instead of creating new ones.",
    "scheduler_never_stepped": "The script never steps its scheduler, so the run steps it once for each update.",
    "rate_beside_scheduler": "The script has a scheduler, and also sets the learning rate manually. Write the whole "
    "schedule as one `LambdaLR`.",
    "unseeded_opt_state": "The opt_state at `join` differs between copies that have read the same files. Seed it.",
    "over_not_read": "A loop calls `learner.stop`, and never reads `learner.over`. Write `while not learner.over`.",
    "stopped_in_missed_epoch": "The script stops in an epoch that its learner had missed. Use a longer patience, or "
    "`--until loss=X`.",
    "buffer_not_persistent": "A buffer with `persistent=False` changes. Make it persistent, unless it is a cache.",
    "sequences_as_tokens": "Under Lightning, the run counts the sequences of a batch in place of its tokens.",
    "reloads_checkpoint": "The code after the loop opens a checkpoint that one learner saved inside it. Skip that if "
    "`learner.over` is true. A read without Python's `open`, as by safetensors, is not detected.",
}
"""Meaning of each code of `workbench_loop.script_warnings.warn`."""
