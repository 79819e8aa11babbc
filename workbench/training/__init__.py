"""The inner step, evaluation, and the arithmetic of one learner.

`step` is the jitted train step, with `optimizers` and `schedules`. `optax_optimizer` calls a custom optimiser as its
`optimizer_traits` say. `program` holds what a process's learners share, such as `run_tensors` and `validation`.
`jax_trainer` has one learner's params and opt_state, `learner_arithmetic` its fragments, `states`
serialises them, and `checkpoint_files` stores them. `mesh` and `multihost` shard a learner; `placement` and
`process_setup` give it devices. `checks` and `memory` refuse a run before it starts.
"""
