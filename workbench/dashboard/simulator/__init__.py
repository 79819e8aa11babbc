"""Simulator page: how many learners for a cluster."""
