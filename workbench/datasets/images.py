"""Images with their classes: the digits in this repository, or a folder with a subfolder for each class."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from workbench.config import DataConfig
from workbench.config.derived import DIGITS_SIDE
from workbench.config.splits import are_splits, split_of_folder
from workbench.datasets.corpus import Corpus, split_files
from workbench.datasets.discovery import list_files
from workbench.datasets.sources import path_files, probe
from workbench.datasets.streams import FileSet, TextFile, TokenStream
from workbench.errors import ConfigError

DIGITS = Path(__file__).with_name("digits.bin")
"""Records of `DIGITS_SIDE` x `DIGITS_SIDE` grey values and a class, one byte each (``data/make_digits.py``)."""
RECORD = DIGITS_SIDE**2 + 1
CLASSES_SHOWN = 10


class Images(Corpus):
    """Images instead of text: each is a row of bytes with its pixels (y, x, colour) and its class (2 bytes).

    ``rows`` are the images of each file, uint8 (image, side * side * 3 + 2), by its name and first byte.
    ``classes`` are names by number.
    """

    def __init__(
        self,
        train: FileSet,
        heldout: FileSet,
        rows: Mapping[tuple[str, int], np.ndarray],
        classes: tuple[str, ...],
        warnings: Sequence[str] = (),
    ) -> None:
        self._rows = rows
        self.classes = classes
        super().__init__(train, heldout, warnings)

    def describe(self) -> str:
        rows = [self._rows[file.name, file.start] for file in self.train.files]
        labels = np.concatenate([row[:, -2:] for row in rows]).view("<u2").ravel()
        counts = np.bincount(labels, minlength=len(self.classes))
        shown = ", ".join(f"{name} {counts[number]:,}" for number, name in enumerate(self.classes[:CLASSES_SHOWN]))
        more = ", …" if len(self.classes) > CLASSES_SHOWN else ""
        return (
            f"training set: {len(labels):,} images of {len(self.classes):,} classes ({shown}{more}); "
            f"validation set: {self.heldout.choices(0):,} images"
        )

    def stream(self, files: FileSet) -> TokenStream:
        rows = [self._rows[file.name, file.start] for file in files]
        return ImageStream(files, np.concatenate(rows) if rows else np.empty((0, 0), np.uint8))


class ImageStream(TokenStream):
    """Images by number."""

    def __init__(self, files: FileSet, rows: np.ndarray) -> None:
        super().__init__(files)
        self._images = rows

    def choices(self, context: int) -> int:
        return len(self._images)

    def stride(self, context: int) -> int:
        return 1

    def windows(self, positions: np.ndarray, length: int) -> np.ndarray:
        return self._images[positions]


def open_images(config: DataConfig) -> Images:
    """Open the images of a configuration, scaled to ``pixels`` x ``pixels``; they must be of two classes or more.

    Without a validation folder one in ``holdout_every`` is held out: the last digits, or files by their names' hashes.
    """
    return _digits(config.holdout_every) if config.source == "digits" else _folder(config)


def _digits(holdout_every: int) -> Images:
    records = np.fromfile(DIGITS, np.uint8).reshape(-1, RECORD)
    grey = np.repeat(records[:, :-1], 3, axis=1)
    labels = records[:, -1:]
    rows = np.concatenate([grey, labels, np.zeros_like(labels)], axis=1)
    first = len(rows) - len(rows) // holdout_every
    train, heldout = (
        FileSet.of([TextFile(DIGITS.name, str(DIGITS), begin * RECORD, (end - begin) * RECORD)])
        for begin, end in ((0, first), (first, len(rows)))
    )
    known = {(DIGITS.name, 0): rows[:first], (DIGITS.name, first * RECORD): rows[first:]}
    return Images(train, heldout, known, tuple("0123456789"))


class ImageLabel(NamedTuple):
    """Split and class of an image; the class is empty if no folder names one."""

    split: str
    label: str


def _folder(config: DataConfig) -> Images:
    from workbench.datasets.image_files import DECODE_ERRORS, decode, to_uint8

    raw = config.format == "raw"
    files, warnings = path_files(config.path) if raw else _readable_files(config.path)
    placements = _placements(files.names, by_split=not raw)
    has_validation = any(split == "validation" and label for split, label in placements.values())
    validation_split = "validation" if has_validation else "test"
    images = dict[str, np.ndarray]()
    for file in files:
        split, label = placements[file.name]
        if not label:
            warnings.append(f"{file.name} lies in no folder of a class")
        elif split not in ("train", validation_split):
            warnings.append(f"{file.name} is neither in the training set nor in the validation set")
        else:
            try:
                images[file.name] = decode(b"".join(map(bytes, files.reader.chunks(file))), config.image_size, raw)
            except DECODE_ERRORS as error:
                warnings.append(f"{file.name} is not an image, or it is damaged ({' '.join(str(error).split()):.80})")
    classes = _classes({name: placements[name] for name in images}, config.path, warnings)
    train, validation = (
        files.chosen([i for i, name in enumerate(files.names) if name in images and placements[name].split == split])
        for split in ("train", validation_split)
    )
    if not len(validation):
        train, validation = split_files(train, config.holdout_every)
    labels = {label: np.array([number], "<u2").view(np.uint8) for number, label in enumerate(classes)}
    rows = {
        (name, 0): np.concatenate([pixels.reshape(-1), labels[placements[name].label]])[None]
        for name, pixels in to_uint8(images).items()
    }
    return Images(train, validation, rows, classes, warnings)


def _readable_files(path: str) -> tuple[FileSet, list[str]]:
    files = []
    warnings = list[str]()
    for name, location in list_files(path, warnings).items():
        problem, size, _ = probe(location, "/")
        if problem:
            warnings.append(f"{name} {problem}")
        else:
            files.append(TextFile(name, location, 0, size))
    if not files:
        raise _too_few_classes(path, "no images", warnings)
    return FileSet.of(files), warnings


def _placements(names: Sequence[str], by_split: bool) -> dict[str, ImageLabel]:
    """Place files that are named ``CLASS/…``, ``SPLIT/CLASS/…`` or ``CLASS/SPLIT/…``."""
    folders = {name: [*name.split("/")[:-1], "", ""][:2] for name in names}
    for level in (0, 1) if by_split else ():
        if are_splits({pair[level] for pair in folders.values()} - {""}):
            return {name: ImageLabel(split_of_folder(pair[level]), pair[1 - level]) for name, pair in folders.items()}
    return {name: ImageLabel("train", pair[0]) for name, pair in folders.items()}


def _classes(placements: Mapping[str, ImageLabel], path: str, warnings: Sequence[str]) -> tuple[str, ...]:
    """Return the classes of the training images; refuse fewer than two, and validation images of another."""
    classes = {label for split, label in placements.values() if split == "train"}
    if len(classes) < 2:
        raise _too_few_classes(path, f"images of one class, {classes.pop()}" if classes else "no images", warnings)
    for name, (_, label) in placements.items():
        if label not in classes:
            raise ConfigError(
                f"{name} is of the class {label!r}, which has no training images; sort the validation images into "
                "folders by class, or give the training folder alone (--data FOLDER)"
            )
    return tuple(sorted(classes))


def _too_few_classes(path: str, content: str, warnings: Sequence[str]) -> ConfigError:
    reasons = f" ({'; '.join(warnings[:3])})" if warnings else ""
    return ConfigError(
        f"data.path = {path!r:.300} holds {content}{reasons}; expected a folder of images for each of two classes or "
        "more"
    )
