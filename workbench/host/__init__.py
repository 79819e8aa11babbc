"""Accelerators, cores and memory limits of this machine, and a pool of worker processes."""
