"""The tasks, groups and tags that come with lm-eval, by name. Their index is kept in the user's cache."""

import os
from collections.abc import KeysView, Mapping
from functools import cache
from pathlib import Path
from typing import TypedDict

import lm_eval.tasks
from lm_eval.tasks._index import Entry, Kind, TaskIndex
from lm_eval.tasks._yaml_loader import load_yaml

from workbench.datasets.cache import cached_until_changed

SHIPPED = Path(lm_eval.tasks.__file__).parent.resolve()
"""Folder of the tasks that come with lm-eval. Their code is installed software, and needs no trust."""


class _Listing(TypedDict):
    """An `Entry` as plain data, without the settings in its file. A tag has no file, and its members as ``tags``."""

    kind: str
    yaml_path: str | None
    tags: list[str]


def list_shipped_names() -> KeysView[str]:
    """Return the names of lm-eval's tasks, groups and tags."""
    return _load_index(SHIPPED).keys()


def read_shipped_entry(name: str) -> Entry:
    """Return the entry that lm-eval's own index has for one of `list_shipped_names`."""
    listing = _load_index(SHIPPED)[name]
    entry = Entry(name=name, kind=Kind[listing["kind"]], yaml_path=None, tags=set(listing["tags"]))
    if listing["yaml_path"] is not None:
        entry.yaml_path = Path(listing["yaml_path"])
        entry.cfg = load_yaml(entry.yaml_path, resolve_func=False)
    return entry


@cache
def _load_index(folder: Path) -> Mapping[str, _Listing]:
    """Return the index of a folder of tasks. That parses over 10,000 files, but only if one of them has changed."""
    paths = _list_files(folder)
    return cached_until_changed(paths, ["shipped tasks", paths], lambda: _build_index(folder))


def _list_files(folder: Path) -> list[str]:
    """Return the files that decide the index. An included one can have any suffix, and the indexer's code is here."""
    paths = []
    for parent, _, names in os.walk(folder):
        if os.path.basename(parent) != "__pycache__":  # loading a task can write there
            paths += [os.path.join(parent, name) for name in names]
    return sorted(paths)


def _build_index(folder: Path) -> dict[str, _Listing]:
    index = {}
    for name, entry in TaskIndex.build([folder]).items():
        yaml_path = None if entry.yaml_path is None else str(entry.yaml_path)
        index[name] = _Listing(kind=entry.kind.name, yaml_path=yaml_path, tags=sorted(entry.tags))
    return index
