"""Fashion-MNIST as a folder of images, which ``--data`` reads: ``python -m docs.make.findings.fashion_mnist``.

The dataset is by Han Xiao, Kashif Rasul and Roland Vollgraf (arXiv 1708.07747), under the MIT licence.
"""

import gzip
from pathlib import Path

import numpy as np
from PIL import Image

import workbench as wb

SOURCE = Path("/usr/share/datasets/fashion-mnist")
"""Folder of Debian's package dataset-fashion-mnist."""
FOLDER = Path("runs/fashion-mnist")
SPLITS = {"train": "train", "val": "t10k"}
"""Beginning of the source's file names, by split."""


def read_idx(path: Path) -> np.ndarray:
    """Return the uint8 array of a compressed IDX file, whose header has its rank and then its shape."""
    content = gzip.decompress(path.read_bytes())
    rank = content[3]
    shape = np.frombuffer(content, ">u4", count=rank, offset=4)
    return np.frombuffer(content, np.uint8, offset=4 + shape.nbytes).reshape(shape.tolist())


def write_images(source: Path = SOURCE, folder: Path = FOLDER) -> None:
    """Write each image as ``SPLIT/CLASS/NUMBER.pgm``, unless the folder exists. Raises ConfigError without a source."""
    if folder.exists():
        return
    if not source.is_dir():
        raise wb.ConfigError(
            f"{source} is missing; install it with: apt install dataset-fashion-mnist", key="data.path"
        )
    draft = folder.with_suffix(".draft")
    for split, prefix in SPLITS.items():
        images = read_idx(source / f"{prefix}-images-idx3-ubyte.gz")
        labels = read_idx(source / f"{prefix}-labels-idx1-ubyte.gz")
        for label in np.unique(labels):
            (draft / split / str(label)).mkdir(parents=True, exist_ok=True)
        for number, (image, label) in enumerate(zip(images, labels, strict=True)):
            Image.fromarray(image).save(draft / split / str(label) / f"{number:05}.pgm")
    draft.rename(folder)


if __name__ == "__main__":
    write_images()
