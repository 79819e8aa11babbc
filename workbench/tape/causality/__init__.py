"""Causal order of a tape's events, and the state of the run at any of them."""
