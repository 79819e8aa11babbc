"""The model of time of a what-if: durations that are measured on the parent's tape, and used again in a simulation.

docs/results/what-if-errors.md describes the model, and how far its answers are from real runs.

- `measuring` reads a tape into the plain numbers of `measured`. It first times the `messages`, from which `links`
  estimates latencies and bandwidths and `transfers` keeps the rest. Then `operations` times the work of processes.
- `fault_spans` says when faults acted, so that their delays stay out of those numbers.
- `durations` gives a simulated world the measured numbers, and draws those that are missing.
"""
