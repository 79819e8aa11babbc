"""Imported by the fork server of a script's `multiprocessing`, so that it outlasts a notice of preemption too."""

from workbench_loop.preemption import install_signal_handlers

install_signal_handlers()
