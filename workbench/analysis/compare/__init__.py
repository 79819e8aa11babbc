"""Comparison of several runs: differing settings, first divergence, final figures, curves on one axis."""
