"""Helpers that know nothing of training: files, paths, environment variables, progress bars, number formats."""
