"""The model that a run has trained: its weights, its export to other libraries, and text sampled from it."""
