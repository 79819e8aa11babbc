"""The inner step, evaluation, and the arithmetic of one learner.

The modules here are what a driver holds:

- `trainer` has the interfaces, and `programs` chooses their implementation for a run.
- `program` holds what the learners of a process share, such as compiled functions and `validation`.
- `jax_trainer` holds one learner's params and opt_state.
- `learner_arithmetic` makes its steps, and does the jobs between them.

Each subpackage has one job:

- `inner_step` is the jitted train step, and `optim` has its optimisers and schedules.
- `batches` draws custom data and counts tokens, and `tensors` decides which tensors a run has.
- `learner` captures, encodes and folds fragments.
- `devices` decides where work runs, and `checkpoints` stores states.
- `preflight` and `trial` refuse a run before it starts.
- `script` trains a user's script.
"""
