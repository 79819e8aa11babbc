"""Stored weights of a run, and the checkpoint from which it resumes or another run starts."""
