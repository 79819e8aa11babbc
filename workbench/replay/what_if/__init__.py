"""Counterfactuals: a recorded run with one thing changed."""
