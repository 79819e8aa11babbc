"""Causal order of a tape's events, and the state of the run at any of them.

`queries` asks the `index` of vector clocks; `state_at` computes the states that `run_state` defines.
"""
