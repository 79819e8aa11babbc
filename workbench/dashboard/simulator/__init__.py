"""Simulator page: how many learners for a cluster.

`choice` turns the fields into a cluster, and the simulation into tables.
"""
