"""Names of dataset splits, and the layout of a folder of images."""

import os
from collections.abc import Collection
from pathlib import Path

from workbench.config.data_paths import matches, split_paths

SPLITS = {
    "train": "train",
    "training": "train",
    "val": "validation",
    "valid": "validation",
    "validation": "validation",
    "dev": "validation",
    "eval": "validation",
    "test": "test",
    "testing": "test",
}
"""Splits by the word in a path that names them."""


def split_of_folder(name: str) -> str:
    """Return the split of a folder such as ``val``, ``seg_train`` or ``train2017``; empty for any other."""
    words = name.lower().rstrip("0123456789").replace("-", "_").split("_")
    return next((SPLITS[word] for word in words if word in SPLITS), "")


def are_splits(folders: Collection[str]) -> bool:
    """Return whether sibling folders are splits, not classes.

    >>> are_splits(["train", "val", "labels"]), are_splits(["bus", "car", "train"])
    (True, False)
    """
    splits = list(filter(None, map(split_of_folder, folders)))
    if "train" not in splits or 2 * len(splits) < len(folders):
        return False
    return len(set(splits)) > 1 or len(folders) == 1  # beside other folders, a lone "train" is a class


def count_classes(path: str) -> int:
    """Return the number of class folders in ``data.path``; at least 2, the fewest classes of a model."""
    folders = [Path(match) for entry in split_paths(path) for match in matches(entry) if os.path.isdir(match)]
    if len(folders) == 1:
        folders = _list_subfolders(folders[0])
    if are_splits([folder.name for folder in folders]):
        train_folders = [folder for folder in folders if split_of_folder(folder.name) == "train"]
        folders = [subfolder for folder in train_folders for subfolder in _list_subfolders(folder)]
    return max(2, len({folder.name for folder in folders}))


def _list_subfolders(folder: Path) -> list[Path]:
    try:
        return [path for path in folder.iterdir() if path.is_dir() and not path.name.startswith((".", "__MACOSX"))]
    except OSError:  # reported when the data is opened
        return []
