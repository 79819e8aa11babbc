"""Flax models that learners train, and their manifests.

`building` makes weights and loss from a configuration. Built in are `transformer` (Llama, ViT) and `gpt2`, made of
`layers` and `blocks`. `pretrained` loads published weights, and `freezing` keeps tensors out of training.
`numerics` has the flags of a stored revision.

A `custom` model gets the interface of `adapters` from `pure_adapter`, `linen_adapter` or `nnx_adapter`, or for a stored
run from `released_adapters`. `custom_manifest` lists its tensors, with the kinds of `recognition`, and `custom_loss`
calls it. `variables` holds its state as float32, `returned_state` finds that in the result of a loss, and
`logical_axes` gives it a mesh. `dataflow` reads its traces, as `batch_weights` does for the divisor of its loss.
"""
