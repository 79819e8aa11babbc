"""Fuzzing of the protocol: random schedules of faults in virtual time, with the invariants checked after every event.

- `random_schedules` draws a small run and its faults from a seed.
- `fuzzer` runs such schedules, shrinks those that fail, and prints their traces.
- `invariants` observes a run. It checks the machines' actions itself, and passes on what `journal_checks`, `liveness`,
  `checkpoint_age`, `transfer_limits`, `hung_steps` and `merge_gate` check.

The numbers of the invariants are those of docs/design/protocol.md. A failure's message begins with the number, if the
check has one.
"""
