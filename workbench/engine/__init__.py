"""Real processes: the state machines, driven by sockets, mapped files and clocks.

`launch` and `resume` start a run from Python, and return the handle of `run`, which has the `fault_actions`. `control`
carries its requests, and `telemetry` lets others watch it.

`supervisor`, `syncer` and `learner` each hold a process and the driver of its state machine. `processes` starts them
and holds the helper processes: preparation, recorder, evaluator, checkpoint writer. `transport` carries messages and
payloads between them. `remote` is for learners on other machines, `mirror` for the copy of a run in an object store.

`run_files` and `runtime_folder` know the files of a run; `microbenchmarks` measures a machine without one.
"""
