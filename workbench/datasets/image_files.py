"""Image files of any mode as the RGB pixels that a viewer shows.

Images are rotated by their EXIF tag before they are cropped. 16-bit images are scaled to 8 bits, and 32-bit images are
scaled by the range of values over all of them. Transparent pixels become grey.
"""

import io
import warnings

import numpy as np
from PIL import Image, ImageOps

DECODE_ERRORS = (OSError, SyntaxError, ValueError, Image.DecompressionBombError, Image.DecompressionBombWarning)
BACKGROUND = (128, 128, 128, 255)
"""Colour behind transparent pixels. On grey, black drawings and white ones both stay visible."""


def decode(content: bytes, side: int, raw: bool = False) -> np.ndarray:
    """Return the central square of an image, upright and scaled: uint8 (side, side, 3).

    32-bit images have no white level, so they come as float32 (side, side), for `to_uint8`. ``raw`` clips deep images
    and drops transparency, as runs with ``data.format = raw`` did.
    """
    with warnings.catch_warnings():
        warnings.simplefilter("error", Image.DecompressionBombWarning)
        with Image.open(io.BytesIO(content)) as opened:
            opened.draft("RGB", (side, side))
            image = ImageOps.exif_transpose(opened)
            image = image.convert("RGB") if raw else _as_viewed(image, opened.format)
            return np.asarray(ImageOps.fit(image, (side, side)))


def _as_viewed(image: Image.Image, format: str | None) -> Image.Image:
    if image.mode.startswith("I;16") or (image.mode == "I" and format in ("PNG", "PPM")):
        return Image.fromarray(np.round(np.asarray(image) / 257).astype(np.uint8)).convert("RGB")
    if image.mode in ("I", "F"):
        return Image.fromarray(np.nan_to_num(np.asarray(image, np.float32), posinf=0, neginf=0))
    if image.has_transparency_data:
        image = Image.alpha_composite(Image.new("RGBA", image.size, BACKGROUND), image.convert("RGBA"))
    return image.convert("RGB")


def to_uint8(images: dict[str, np.ndarray]) -> dict[str, np.ndarray]:
    """Scale the 32-bit images to uint8 (side, side, 3), all by one range so that their brightness stays comparable."""
    deep = {name: pixels for name, pixels in images.items() if pixels.dtype != np.uint8}
    low = min([0.0, *(float(pixels.min()) for pixels in deep.values())])
    high = max([1.0, *(float(pixels.max()) for pixels in deep.values())])
    grey = {name: np.round((pixels - low) / (high - low) * 255).astype(np.uint8) for name, pixels in deep.items()}
    return images | {name: np.repeat(pixels[..., None], 3, axis=-1) for name, pixels in grey.items()}
