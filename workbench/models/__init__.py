"""Flax models that learners train, and their manifests.

`building` makes weights and loss from a configuration. Built in are `transformer` (Llama, ViT) and `gpt2`, made of
`layers` and `blocks`. `pretrained` loads published weights, and `freezing` keeps tensors out of training.
`numerics` has the flags of a stored revision.

A `custom` model is wrapped by `adapters`, `nnx_adapter` or `linen_adapter`. `recognition` classifies its tensors,
`variables` holds its state as float32, and `logical_axes` gives it a mesh. `dataflow` reads its traces, as
`batch_weights` does for the count that divides its loss.
"""
