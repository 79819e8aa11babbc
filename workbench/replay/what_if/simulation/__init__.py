"""The simulated part of a what-if: a `workbench.virtual.world.World` that runs on the parent's durations.

- `world` makes a world that begins with the run, repeats the parent's commands and resumes, and runs it to its end.
- `outages` repeats the outages that came from outside.
- `from_branch` makes a world that begins in the middle of the run. It puts back all that was in progress there:
  `restore_learners`, `restore_faults` and `restore_syncer` each do their part, on one `branch_context`.
"""
