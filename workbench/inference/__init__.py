"""The model that a run has trained: its weights, and text sampled from it.

`source_settings` reads the generation and tokenizer settings of the published model that it was fine-tuned from.
"""
