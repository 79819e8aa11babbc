"""Simulated clusters of up to a billion chips: failures, repairs and the remaining training time."""
