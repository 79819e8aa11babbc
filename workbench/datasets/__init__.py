"""Text, its split into training and held-out files, and batches by index."""

from workbench.datasets.batches import Yardstick, batch, check_text, heldout, yardstick_of
from workbench.datasets.corpus import Text, open_text
from workbench.datasets.loader import DataLoader

__all__ = ["DataLoader", "Text", "Yardstick", "batch", "check_text", "heldout", "open_text", "yardstick_of"]
