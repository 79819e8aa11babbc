"""Text, its split into training and held-out files, and batches by index."""

from workbench.datasets.batches import ValidationSet, batch, check_text, heldout, yardstick_of
from workbench.datasets.corpus import Corpus, open_text
from workbench.datasets.loader import DataLoader

__all__ = ["Corpus", "DataLoader", "ValidationSet", "batch", "check_text", "heldout", "open_text", "yardstick_of"]
