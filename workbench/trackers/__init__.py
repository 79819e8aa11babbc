"""Metrics for experiment trackers, written during a run or afterwards."""
