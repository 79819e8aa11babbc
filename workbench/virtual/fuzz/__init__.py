"""Fuzzing of the protocol: random fault schedules, with the invariants checked after every event."""
