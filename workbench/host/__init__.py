"""Probing of this machine: accelerators, cores and memory limits."""
