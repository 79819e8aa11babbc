"""Inner optimisers and their learning rate schedules.

- `optimizers` builds the optimiser of a run, and `optimizer_context` has what it is told of that run.
- `optax_optimizer` calls an optimiser of optax, or a custom one, as its `optimizer_traits` say.
- `unsupported_optimizers` and `optimizer_warnings` name those that cannot train, or will surprise their user.
- `schedules` has the built-in schedules, and `run_schedules` makes those inside an optimiser follow the run.
"""
