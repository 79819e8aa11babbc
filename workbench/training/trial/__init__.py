"""The trial of a custom model before a new run: we measure that the run computes what the model's author would.

`verdict` makes all checks, on the inputs of `subject`. `plain_loop` compares two steps through the adapter with two
steps of a model from `plain_models`, by means of `equal_traces`. `plain_optimizer` does the same for two updates of
the optimiser. `split_batches` checks the weight of a batch.
"""
