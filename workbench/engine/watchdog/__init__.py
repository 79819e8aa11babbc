"""Real processes that are alive but hung: `observer` looks at them, and `ending` has them write their stack and end.

The supervisor watches the processes of its host, a Ray actor its learner, and a `sidecar` a standalone learner.
"""
