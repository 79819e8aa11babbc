"""Faults: their kinds, scenario files, the plan of a run, and their injection, for real and virtual time."""
