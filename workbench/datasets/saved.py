"""Folders that ``datasets.save_to_disk`` wrote, read as ``datasets.load_from_disk`` reads them.

Saving again leaves the shards and splits of the earlier dataset in the folder. Only its manifest tells them apart.
"""

import json
import os
import re
from collections import defaultdict
from collections.abc import Iterable
from typing import Any

from workbench.errors import ConfigError

STATE = "state.json"
"""Manifest of a ``Dataset``."""
DATASET_DICT = "dataset_dict.json"
"""Manifest of a ``DatasetDict``."""
METADATA_FILES = (STATE, DATASET_DICT, "dataset_info.json")
SHARD_NAME = re.compile(r"(?P<prefix>.*?)\d+-of-(?P<total>\d+)")


def without_stale_files(locations: dict[str, str], warnings: list[str]) -> dict[str, str]:
    """Return the files, by name, without those that the manifest of a saved dataset among them does not list."""
    manifests = sorted(name for name in locations if os.path.basename(name) in (STATE, DATASET_DICT))
    if not manifests or not any(name.endswith(".arrow") for name in locations):
        return locations
    kept = dict(locations)
    # Outer folders come first. In a folder with both manifests, load_from_disk takes the Dataset.
    for manifest in sorted(manifests, key=lambda name: (name.count("/"), not name.endswith(STATE))):
        entries = _listed_entries(locations[manifest]) if manifest in kept else None
        if entries is None:
            continue
        folder = manifest.removesuffix(os.path.basename(manifest))
        for name in [name for name in kept if name.startswith(folder)]:
            entry = name.removeprefix(folder).partition("/")[0]
            if entry not in entries:
                del kept[name]
                if entry not in METADATA_FILES:
                    warnings.append(f"{name} is not listed in {manifest}")
    return kept


def _listed_entries(manifest: str) -> set[str] | None:
    """Return the shards or splits that a manifest lists; None for another program's file of that name."""
    content = _read_manifest(manifest)
    key = "_data_files" if manifest.endswith(STATE) else "splits"
    if not isinstance(content, dict) or key not in content:
        return None
    if content.get("_indices_data_files"):
        raise ConfigError(f"{manifest} selects rows by an index, as datasets 1 did; save it after flatten_indices()")
    try:
        entries = [entry["filename"] if key == "_data_files" else entry for entry in content[key]]
        paths = [os.path.join(os.path.dirname(manifest), entry) for entry in entries]
    except (KeyError, TypeError) as error:
        raise ConfigError(f"{manifest} is damaged: its {key!r} is not a list of names; save it again") from error
    if missing := [path for path in paths if not os.path.exists(path)]:
        raise ConfigError(f"{missing[0]} is missing, but {manifest} lists it; copy or save the dataset again")
    return set(entries)


def _read_manifest(location: str) -> Any:
    try:
        with open(location, "rb") as file:
            return json.load(file)
    except (OSError, ValueError, RecursionError) as error:
        raise ConfigError(f"{location} is truncated or damaged: {error}; copy or save the dataset again") from error


def check_shard_totals(names: Iterable[str]) -> None:
    """Refuse a series of shards that has two totals, such as ``-of-00002`` and ``-of-00003``."""
    series = defaultdict[str, dict[int, str]](dict)
    for name in names:
        if "-of-" in name and (match := SHARD_NAME.match(name)):
            series[match["prefix"]].setdefault(int(match["total"]), name)
    for by_total in series.values():
        if len(by_total) > 1:
            first, second, *_ = by_total.values()
            digits = re.findall(r"-of-(\d+)", first)[-1]
            raise ConfigError(
                f"{first} and {second} are shards of two versions of a dataset; delete the older ones, or name one "
                f"version with a glob, as in --data 'FOLDER/*-of-{digits}*'",
                code="conflict",
                key="data.path",
            )
