"""Measures of what a browser has drawn: a figure can hold data of which no pixel is on the screen."""

import io

import numpy as np
from PIL import Image

COLOURED_FROM = 45
"""Least difference between a pixel's channels that makes it coloured; axes and text are grey, and bands are paler."""


def coloured_width(png: bytes) -> float:
    """Return the share of an image's columns that have a coloured pixel, from 0 to 1."""
    with Image.open(io.BytesIO(png)) as image:
        rgb = np.asarray(image.convert("RGB"))
    return float((np.ptp(rgb, axis=-1) >= COLOURED_FROM).any(axis=0).mean())
