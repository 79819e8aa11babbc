"""The tensors of a run, and their places in fragments.

- `run_tensors` separates trained from frozen tensors, and `initial_weights` gives them their first values.
- `written_tensors` finds those that a forward pass writes, and `coupled_statistics` those that must merge together.
- `default_fragments` fits the number of fragments to a model.
"""
