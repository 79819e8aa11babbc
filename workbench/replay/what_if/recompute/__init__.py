"""The recomputation of a tape on its own schedule, with other settings or without some faults.

It is the whole of the route ``recompute``, and the way to the branch on the route ``branch``.

- `schedule` feeds the recorded inputs to the syncer's state machine, with new values in them.
- `learners` executes each learner's recorded steps, captures and folds, which give those values.
- `stores` keeps what is passed on meanwhile: merged versions, and copies of learners' states.
- `renumbering` takes the records of removed faults out of the journal, and puts those of a new change in.
- `from_checkpoint` lets the arithmetic begin at a checkpoint of the parent.
- `past` compares all that the change leaves alone with the tape.
- `branch_point` brings the learners' state machines to a branch, and `backend_copies` copies the arrays there.
"""
