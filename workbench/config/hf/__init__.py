"""Settings that follow from Hugging Face files: architecture, pretrained weights, tokenizer."""
