"""Names about files and folders that releases up to ``5bbe941`` had, and that the workbench no longer uses."""

import argparse
import os
from pathlib import Path

from workbench.config import RunConfig
from workbench.exporters.model import HF_FILES
from workbench.tape.run_folder import check_free, folder_for

ORBAX_FILES = (
    "_*METADATA",
    "_sharding",
    "commit_success.txt",
    "manifest.ocdbt",
    "d/",
    "ocdbt.process_*/",
    "array_metadatas/",
)
FOLDERS = {"csv": ("*.csv",), "tensorboard": ("events.out.tfevents.*",), "hf": HF_FILES, "orbax": ORBAX_FILES}
SECRET_NAME = r"(?:token|key|secret|passw(?:or)?d|credentials?|auth|signature)"


def out_of(arguments: argparse.Namespace, config: RunConfig) -> Path:
    """Return the folder of the new run: --out, which must be free, else the next free number under ``runs``."""
    if arguments.out is None:
        return folder_for(config)
    check_free(arguments.out)
    return Path(arguments.out)


def python_path() -> str:
    """Return a ``PYTHONPATH`` with which a new interpreter imports this very package, even if it is not installed."""
    package_root = str(Path(__file__).resolve().parents[2])
    paths = [package_root, *filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))]
    return os.pathsep.join(dict.fromkeys(paths))
