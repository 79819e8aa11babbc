"""Files of the exports that are folders. Other programs use the same names, so the content has to tell."""

import json
import re
from functools import partial
from pathlib import Path

from workbench.config.hf.hub import WEIGHTS
from workbench.exporters.model import HF_FILES
from workbench.tape.schema import GROUPS, GroupSpec
from workbench.utils.files import read_small
from workbench.utils.ownership import FileLayout
from workbench.utils.run_layout import EVENTS_LAYOUT, ORBAX_LAYOUT

HEADER_MAX = 1 << 20
"""Longest first line of a CSV file that is read [characters]."""


def _has_columns_of(group: GroupSpec, path: Path) -> bool:
    """Return whether a CSV file has most columns of a table, since an older tape lacks some, and no others."""
    with path.open(encoding="utf-8") as file:
        columns = file.readline(HEADER_MAX).removesuffix("\n").split(",")
    plain = {variable.name for variable in group.variables if not variable.axis}
    prefixes = tuple(f"{variable.name}_" for variable in group.variables if variable.axis)
    known = plain | {"detail", "data_hex"}
    return 2 * len(columns) >= len(plain) and all(name in known or name.startswith(prefixes) for name in columns)


def _is_beside_our_weights(path: Path) -> bool:
    from safetensors import SafetensorError, safe_open

    try:
        with safe_open(path.with_name(WEIGHTS), "numpy") as weights:
            return {"run_id", "merges", "digest"} <= set(weights.metadata() or ())
    except SafetensorError:
        return False


def _has_our_metadata(path: Path) -> bool:
    match json.loads(read_small(path.with_name("_CHECKPOINT_METADATA"))):
        case {"custom_metadata": {"workbench_format": _}}:
            return True
    return False


FOLDER_LAYOUTS: dict[str, FileLayout] = {
    "csv": {rf"{group.name}\.csv": partial(_has_columns_of, group) for group in GROUPS.values()},
    "tensorboard": EVENTS_LAYOUT,
    "hf": {re.escape(name): _is_beside_our_weights for name in HF_FILES},
    "orbax": {"_CHECKPOINT_METADATA|_METADATA": _has_our_metadata, **ORBAX_LAYOUT},
}
