"""Flax models that learners train, and their manifests.

`building` makes weights and loss from a configuration. Built in are `transformer` (Llama, ViT) and `gpt2`, made of
`layers` and `blocks`. A `custom` model is wrapped by `adapters`, and `recognition` classifies its tensors. `pretrained`
loads published weights, and `freezing` keeps tensors out of training. `numerics` has the flags of a stored revision.
"""
