"""Faults that are injected into a run, with real processes or in virtual time.

- `kinds` has the table of all kinds, and the record `Fault`.
- `tables` reads one fault from the keys that a user gives. `scenario` reads files and lists of such tables, and `chaos`
  draws faults at random. The result is a `FaultPlan`.
- `plan` stores that plan on the tape, and finds what is left of it after a resume.
- `injector` is the part of the supervisor that injects each fault when it is due, and ends it.
- `active` computes what the faults in progress do to messages, steps and numbers.
"""
