"""Batches of custom data, and the tokens in batches.

- `custom_data` calls a user's function, and `example_batches` draws from arrays in memory.
- `batch_tokens` counts the tokens of real batches, and `token_counts` those of a step or an epoch before a run starts.
- `batch_splits` measures the weight of a batch.
"""
