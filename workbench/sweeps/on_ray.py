"""Runs of a sweep on a Ray cluster: each trains on some machine, which returns the run's folder.

Each run reserves its threads and accelerators as a learner does. If a machine has another version of the workbench or
another corpus, the sweep stops and names that machine.
"""

from __future__ import annotations

import io
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from workbench.config import from_toml
from workbench.errors import ConfigError
from workbench.sweeps.inputs import data_digest
from workbench.sweeps.training import RunSpec, train
from workbench.training.validity import DATA, Inputs, changed_inputs, inputs_text


def unpack_run(order: RunSpec, result: tuple[dict[str, Any], bytes]) -> dict[str, Any]:
    """Store the folder in a result of `train_on_node`, and return the run's numbers."""
    metrics, folder = result
    Path(order.folder).mkdir(parents=True, exist_ok=True)
    with tarfile.open(fileobj=io.BytesIO(folder)) as archive:
        archive.extractall(order.folder, filter="data")
    return metrics


def require_inputs(asked: Inputs, here: Inputs) -> None:
    """Refuse a task unless this node has the caller's inputs; ``here`` are its own beside the software."""
    if changed := changed_inputs(asked, here):
        raise ConfigError(f"a machine of the Ray cluster differs from this one in {inputs_text(changed)}")


def train_on_node(order: RunSpec) -> tuple[dict[str, Any], bytes]:
    """Train a run in a folder of this machine; return its numbers, and the folder as a tar archive."""
    require_inputs(order.inputs, {DATA: data_digest(from_toml(order.toml))})
    with TemporaryDirectory() as place:
        metrics = train(order._replace(folder=f"{place}/run"))
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w") as archive:
            archive.add(f"{place}/run", ".")
    return metrics, packed.getvalue()
