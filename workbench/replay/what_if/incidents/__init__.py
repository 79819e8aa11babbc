"""The incidents of a parent, which a question can leave out.

There are three sorts: injected `faults`, `outages` from outside, and `live_changes` of settings.
`selection` decides which of them an answer keeps. `check` holds a simulated run's own records against that decision.
"""
