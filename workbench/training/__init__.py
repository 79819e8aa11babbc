"""The inner step, evaluation, and the arithmetic of one learner.

- `step` is the jitted train step, with `optimizers` and `schedules`.
- `optax_optimizer` calls a custom optimiser as its `optimizer_traits` say.
- `program` holds what the learners of a process share, such as `run_tensors` and `validation`.
- `jax_trainer` holds one learner's params and opt_state.
- `learner_arithmetic` makes its steps, and joins the jobs of the subpackage `learner`, such as captures and folds.
- `mesh` and `multihost` shard a learner.
- `checks` and `memory` refuse a run before it starts.

The subpackage `devices` decides where work runs, `checkpoints` stores states, and `script` trains a user's script.
"""
